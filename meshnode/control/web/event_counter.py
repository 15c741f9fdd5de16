"""Counts events that arrive between refreshes of the Events page, which shows only the newest."""

from __future__ import annotations

from typing import Final

SAMPLE_S: Final = 0.4  # minimum time between compared samples
STALE_S: Final = 3.0  # older samples are stale


class EventCounter:
    """Samples the newest log position. Shared by all open pages."""

    def __init__(self) -> None:
        self._sampled_s = float("-inf")
        self._newest = 0
        self._arrived = 0

    def look(self, newest: int, now_s: float) -> int:
        """Record the newest position and return how many events arrived between the last two samples."""
        apart_s = now_s - self._sampled_s
        if apart_s >= SAMPLE_S:
            self._arrived = max(newest - self._newest, 0) if apart_s <= STALE_S else 0
            self._sampled_s, self._newest = now_s, newest
        return self._arrived
