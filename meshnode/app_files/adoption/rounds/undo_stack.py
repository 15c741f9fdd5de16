"""Remember which events each of the application's commits became, so that it can undo them.

A commit becomes a *step* only if its own connection has announced it, and it was then captured alone and signed whole.
Any other write is a *barrier*: it empties the stack, because undoing an earlier step would skip the user's last action.
"""

import threading
from collections import deque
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


class UndoStep(NamedTuple):
    span: Span  # of the events to revert
    can_redo: bool


class _Commit(NamedTuple):
    after: int  # the number of the note before its first
    last: NoteId
    can_redo: bool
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

    def announce(self, after: int, last: NoteId, *, can_redo: bool) -> None:
        """Note that one commit has left the notes in this range."""
        with self._lock:
            self._announced[last] = _Commit(after, last, can_redo)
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
                self._undo.append(UndoStep(span, commit.can_redo))
                self._redo.clear()
            elif span and (self._undo or self._redo):  # writes that left no note, or were found late
                self.bar(Barrier.SIGNED_IN_PARTS)
            self.is_signing = False

    def _take_captured(self) -> _Commit | None:
        commit, self._captured = self._captured, None
        return commit and self._announced.pop(commit.last, commit)

    # --- Undoing and redoing

    def expects_step(self, last: NoteId) -> bool:
        """Return whether the commit with this last note has yet to be signed, and may then be a step."""
        with self._lock:
            return last in self._announced and self._announced[last].barrier is None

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
                target.append(step._replace(span=written))
