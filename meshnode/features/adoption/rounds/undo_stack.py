"""Remember which events each of the application's commits became, so that it can undo them."""

from __future__ import annotations

from collections import deque
from typing import Final

from meshnode.model.hlc import Span

_STEPS: Final = 100


class UndoStack:
    """The steps since the last migration, scan or partial commit, oldest first. A step to redo has its undo's events.

    A commit is *partial* if it has written a row that events cannot wholly describe, before or afterwards.
    """

    def __init__(self) -> None:
        self.undo: deque[Span] = deque(maxlen=_STEPS)
        self.redo: deque[Span] = deque()
        self.refused: Span | None = None  # the last step that could not be reverted
        self.is_signing = False  # a commit has been captured, and becomes a step if it has changed anything
        self._is_partial = False  # that commit

    def captured(self, *, is_ordinary: bool, is_partial: bool) -> None:
        """Note a capture. An ordinary one has read only noted rows, in a file whose schema has not changed."""
        self.is_signing = is_ordinary
        self._is_partial |= is_partial
        if is_partial or not is_ordinary:
            self.undo.clear()
            self.redo.clear()

    def signed(self, span: Span | None) -> None:
        """Note that all captured rows are signed. `span` is None if they needed no event."""
        if self.is_signing and span and not self._is_partial:
            self.undo.append(span)
            self.redo.clear()
        self.is_signing = self._is_partial = False
