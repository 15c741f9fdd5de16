"""Remember which events each of the application's recent commits became, so that it can undo them."""

from __future__ import annotations

from collections import deque
from typing import Final, TypeAlias

from meshnode.model.hlc import Hlc

Span: TypeAlias = tuple[Hlc, Hlc]
"""This device's clock before and after it signed a commit."""

_KEPT: Final = 100


class RecentCommits:
    """The commits since the last capture that was not exactly one: a migration, a scan, or several commits at once."""

    def __init__(self) -> None:
        self.spans: deque[Span] = deque(maxlen=_KEPT)  # oldest first
        self._may_be_several = False  # the next capture may have more than one commit
        self._is_one = False  # the last capture has one, which is not signed yet

    def overtaken(self) -> None:
        """Note that a transaction is starting although the commit before it has not been captured."""
        self._may_be_several = True

    def captured(self, *, is_ordinary: bool) -> None:
        """Note a capture. An ordinary one has read only noted rows, in a file whose schema has not changed."""
        self._is_one, self._may_be_several = is_ordinary and not self._may_be_several, False
        if not self._is_one:
            self.spans.clear()

    def signed(self, span: Span) -> None:
        """Note that the captured writes have been signed."""
        if self._is_one:
            self.spans.append(span)
        self._is_one = False
