"""Counts events that arrive between refreshes of the Events page, which shows only the newest."""

from __future__ import annotations

from typing import Final

LOOK_S: Final = 0.4  # minimum time between compared samples
LATELY_S: Final = 3.0  # older samples are stale


class EventCounter:
    """Samples the newest log position. Shared by all open pages."""

    def __init__(self) -> None:
        self._looked_s = float("-inf")
        self._newest = 0
        self._came = 0

    def look(self, newest: int, now_s: float) -> int:
        """Record the newest position and return how many events arrived between the last two samples."""
        apart_s = now_s - self._looked_s
        if apart_s >= LOOK_S:
            self._came = max(newest - self._newest, 0) if apart_s <= LATELY_S else 0
            self._looked_s, self._newest = now_s, newest
        return self._came
