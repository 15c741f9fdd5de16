"""The results of a check. All differences are counted, and the first few are listed."""

from typing import Final

import msgspec

from meshnode.api.views.common import DifferenceView
from meshnode.model.blobs import Blob

DIFFERENCES_NAMED: Final = 100  # further ones are only counted
REPAIRED_AT_ONCE: Final = 10_000  # limit per kind of damage in one round of repair


class Repairable(msgspec.Struct):
    """Damage that can be recomputed from the log or refetched from peers. Each list is bounded."""

    rows: list[tuple[int, bytes]] = []  # by table and key bytes
    gaps: list[tuple[int, int]] = []  # inclusive ranges of lost log positions
    damaged: list[int] = []  # positions of unreadable or wrongly signed events
    mislabelled: list[int] = []  # positions whose columns do not match the event
    watermarks: list[tuple[int, int]] = []  # too high; by site and table
    last_position: int = 0  # the last log position, if the next position is not above it
    clock_behind: bool = False  # the clock is behind the log
    log_counts_wrong: bool = False
    held_counts_wrong: bool = False  # those of the events that wait for their table
    streams: int = 0  # damaged delivery streams and requests
    files: set[int] = set()  # adopted files whose rows differ from their base
    blobs: list[Blob] = []  # those with damaged chunks

    def __bool__(self) -> bool:
        return any(msgspec.structs.astuple(self))

    def text(self) -> str:
        """Summarize the damage for a notice."""
        lost = len(self.damaged) + sum(last - first + 1 for first, last in self.gaps)
        parts = (
            (len(self.rows), "rows"),
            (lost, "lost events (requested from peers)"),
            (len(self.mislabelled), "log entries"),
            (len(self.watermarks), "watermarks"),
            (self.streams, "streams"),
            (len(self.blobs), "blobs"),
            (len(self.files), "adopted files"),
            (self.clock_behind + bool(self.last_position) + self.log_counts_wrong + self.held_counts_wrong, "counters"),
        )
        return ", ".join(f"{count} {what}" for count, what in parts if count)


class Findings(msgspec.Struct):
    events: int = 0
    tables: int = 0
    rows: int = 0
    assumed: int = 0  # clocks, values and watermarks whose events are no longer retained
    count: int = 0  # all differences, including unlisted ones
    differences: list[DifferenceView] = []
    repairable: Repairable = msgspec.field(default_factory=Repairable)
    needs_rebuild: bool = False
    rebuild_reason: str = ""  # the first such damage
    damaged_files: bool = False  # an adopted file needs a rebuild

    def require_rebuild(self, where: str, what: str) -> None:
        """Note damage that only a rebuild of the database repairs."""
        self.needs_rebuild = True
        self.rebuild_reason = self.rebuild_reason or what
        self.add_difference("", where, what)

    def add_difference(self, table: str, where: str, what: str) -> None:
        """Count a difference, and list it if there is room. `table` is "" if it concerns no single table."""
        self.count += 1
        if len(self.differences) < DIFFERENCES_NAMED:
            self.differences.append(DifferenceView(table=table, where=where[:200], what=what[:300]))


def append_bounded[T](items: list[T], item: T) -> None:
    if len(items) < REPAIRED_AT_ONCE:
        items.append(item)
