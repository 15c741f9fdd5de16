"""Remember which events each of the application's commits became, so that it can undo them.

A commit becomes a *step* only if its own connection has announced it, and it was then captured alone and signed whole.
Any other write is a *barrier*: it empties the stack, because undoing an earlier step would skip the user's last action.
Consecutive commits of one *group* share a step.
"""

import threading
from collections import deque
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from meshnode.app_files.sqlite.app_file import NoteId
from meshnode.model.hlc import Span

_STEPS: Final = 100


class Barrier(StrEnum):
    """Why undo goes no further back."""

    MIGRATION = "the last start or schema change"
    UNKNOWN_COMMIT = "one that another connection made, or that could not be read apart from others"
    LOCAL_DATA = "one that changed data that stays on this device"
    SIGNED_IN_PARTS = "one that could not be signed at once"
    NODE_WRITE = "a conflict was decided, or rows were written through the node"


@dataclass(frozen=True, eq=False)
class UndoGroup:
    """One action of the user. Two with the same name are still separate."""

    name: str
    is_block: bool = False  # a `with` block, which the blocks inside it join


class UndoStep(NamedTuple):
    spans: tuple[Span, ...]  # of the events to revert, one for each commit
    can_redo: bool
    group: UndoGroup | None


class _Commit(NamedTuple):
    after: int  # the number of the note before its first
    last: NoteId
    can_redo: bool
    group: UndoGroup | None
    barrier: Barrier | None = None  # one that it is, or that follows it


class UndoStack:
    """The steps since the last barrier, oldest first. A step to redo has its undo's events. Any thread may use it."""

    def __init__(self) -> None:
        self.barrier: Barrier | None = None  # the last one
        self.refused: tuple[UndoStep, int] | None = None  # a step that could not be reverted, and the log's end then
        self.is_signing = False  # an ordinary commit has been captured
        self._lock = threading.RLock()
        self._undo: deque[UndoStep] = deque(maxlen=_STEPS)
        self._redo: deque[UndoStep] = deque()
        self._announced: dict[NoteId, _Commit] = {}  # by their last note, until they are signed
        self._captured: _Commit | None = None  # becomes a step if it has changed anything

    # --- The application's connections

    def announce(self, after: int, last: NoteId, group: UndoGroup | None, *, can_redo: bool) -> None:
        """Note that one commit has left the notes in this range."""
        with self._lock:
            self._announced[last] = _Commit(after, last, can_redo, group)
            if len(self._announced) > _STEPS:
                del self._announced[next(iter(self._announced))]

    def bar_all(self, barrier: Barrier) -> None:
        """Put a barrier after every commit so far, including those that have yet to be signed."""
        with self._lock:
            self._announced = {last: each._replace(barrier=barrier) for last, each in self._announced.items()}
            self.bar(barrier)

    # --- Rounds

    def bar(self, barrier: Barrier) -> None:
        """Put a barrier after the commits that have been captured."""
        with self._lock:
            self.barrier = barrier
            self._take_captured()
            self._undo.clear()
            self._redo.clear()

    def captured(self, after: int, last: NoteId | None, *, barrier: Barrier | None) -> None:
        """Note that a range of notes has been captured. `barrier` is what capture has found against undoing it."""
        with self._lock:
            commit = self._announced.get(last) if last else None
            is_alone = commit is not None and commit.after == after and not self.is_signing
            self.is_signing, self._captured = barrier is not Barrier.MIGRATION, commit
            if commit is None or not is_alone:
                self.bar(barrier or Barrier.UNKNOWN_COMMIT)
            elif barrier := barrier or commit.barrier:
                self.bar(barrier)

    def signed(self, span: Span | None, *, has_deferred: bool) -> None:
        """Note that the captured rows are signed, except any deferred ones. `span` is None if they needed no event."""
        with self._lock:
            commit = self._take_captured()
            if has_deferred:
                self.bar(Barrier.SIGNED_IN_PARTS)
            elif span and commit:
                self._add(UndoStep((span,), commit.can_redo, commit.group))
            elif span and (self._undo or self._redo):  # writes that left no note, or were found late
                self.bar(Barrier.SIGNED_IN_PARTS)
            self.is_signing = False

    def _add(self, step: UndoStep) -> None:
        if step.group and self._undo and self._undo[-1].group is step.group:
            earlier = self._undo.pop()
            step = UndoStep(earlier.spans + step.spans, earlier.can_redo and step.can_redo, step.group)
        self._undo.append(step)
        self._redo.clear()

    def _take_captured(self) -> _Commit | None:
        commit, self._captured = self._captured, None
        return commit and self._announced.pop(commit.last, commit)

    # --- Undoing and redoing

    def expected_step(self, last: NoteId) -> UndoStep | None:
        """Return the step, without events, that the commit with this last note may become once it is signed."""
        with self._lock:
            commit = self._announced.get(last)
            return UndoStep((), commit.can_redo, commit.group) if commit and not commit.barrier else None

    def newest(self, *, redo: bool) -> UndoStep | None:
        with self._lock:
            steps = self._redo if redo else self._undo
            return steps[-1] if steps else None

    def reverted(self, step: UndoStep, written: Span | None, *, redo: bool) -> None:
        """Take a step off its stack, and put the events that have reverted it, if any, on the other."""
        with self._lock:
            source, target = (self._redo, self._undo) if redo else (self._undo, self._redo)
            if step not in source:  # a barrier or a commit has come meanwhile
                return
            source.remove(step)
            if not step.can_redo:
                self._redo.clear()
            elif written:
                target.append(step._replace(spans=(written,)))
