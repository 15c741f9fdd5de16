"""The times at which a device's edits may count as part of an undeclared migration (docs/reference/migrations.md).

That is so in the two seconds before it, and for the edits that a stopped node first reads together with it. Once a
member has upgraded, or if a file with a version gets an update of several rows, the node delays signing, and the two
seconds count from then.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

BEFORE_S: Final = 2
SIGNING_DELAY_S: Final = 1.75  # at most
BULK_DELAY_S: Final = 1.25
SET_BACK: Final = "a value that a user may have set back is replaced by an edit around a migration"


@dataclass
class _Window:
    start_s: float
    end_s: float
    version: int  # after the migration


class MigrationWindows:
    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._windows: list[_Window] = []
        self._bulk_updates_s: list[float] = []
        self._started_s = math.inf  # of the node, while it runs
        self._start_at_stop_s = 0.0  # where a window would have started when the node last stopped

    def node_starts(self) -> None:
        self._started_s = self._now_s()
        for each in self._windows:
            each.end_s = min(each.end_s, self._started_s)

    def node_stops(self) -> None:
        self._start_at_stop_s, self._started_s = self._start_s(), math.inf

    def updates(self, rows: int) -> None:
        if rows > 1:
            self._bulk_updates_s.append(self._now_s())

    def migrates(self, version: int, *, is_behind: bool) -> None:
        start_s = self._start_s()
        if is_behind and self._started_s <= start_s:
            start_s = max(start_s - SIGNING_DELAY_S, self._started_s)
        elif version > 1:
            earliest_s = max(start_s - BULK_DELAY_S, self._started_s)
            start_s = min([start_s, *(each for each in self._bulk_updates_s if each >= earliest_s)])
        self._windows.append(_Window(start_s, max(self._now_s(), self._started_s), version))

    def version_of(self, edited_s: float) -> int:
        """Return the version of the last migration that an edit may count as part of, or 0 if there is none."""
        return max((each.version for each in self._windows if each.start_s <= edited_s <= each.end_s), default=0)

    def _start_s(self) -> float:
        start_s = self._now_s() - BEFORE_S
        return start_s if self._started_s <= start_s else self._start_at_stop_s
