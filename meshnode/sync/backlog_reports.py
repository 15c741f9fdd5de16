"""Decide when to tell a peer how many events it has yet to receive (feature `backlog`). Pure."""

from __future__ import annotations

from typing import Final

from meshnode.limits import BATCH_EVENTS

INTERVAL_MS: Final = 1000


class BacklogReports:
    """Reports only transfers of several frames, so that ordinary writes cost no query and no frame."""

    def __init__(self) -> None:
        self._reported = 0
        self._counted_ms: int | None = None

    def should_count(self, in_flight: int, now_ms: int) -> bool:
        """Return whether to count the backlog now. The end of a reported transfer is not delayed."""
        is_recent = self._counted_ms is not None and 0 <= now_ms - self._counted_ms < INTERVAL_MS
        if not (self._reported or in_flight > 1) or (in_flight and is_recent):
            return False
        self._counted_ms = now_ms
        return True

    def should_report(self, events: int) -> bool:
        """Return whether to send this count."""
        if events == self._reported or (not self._reported and events <= BATCH_EVENTS):
            return False
        self._reported = events
        return True
