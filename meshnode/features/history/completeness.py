"""Decide whether the log can be trusted for a table's past values."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Final

from meshnode.model.event import Event
from meshnode.model.formatting import time_text
from meshnode.model.hlc import ZERO
from meshnode.model.membership import Membership
from meshnode.model.schema_records import TableDefinition
from meshnode.store.log import history_gaps, removed_ranges
from meshnode.store.log.event_counts import CHUNK_BITS
from meshnode.store.log.history_gaps import Gap
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_JOINED: Final = "joined"
_NOT_SYNCED: Final = "not synced"
_CAUSES: Final = {
    removed_ranges.COMPACTED: "the log was compacted",
    removed_ranges.EVICTED: "old events were evicted",
    history_gaps.EVICTED_ALL: "old events were evicted",
    removed_ranges.LOST: "events were lost to damage",
    history_gaps.OPTED_IN: "this device opted into the table later",
    history_gaps.ARRIVING: "the current rows came first, and older events have not all arrived",
    history_gaps.LEFT_OUT: "this device caught up without the full history",
    _JOINED: "this device joined later, and cannot tell whether the others had compacted their logs",
    _NOT_SYNCED: "the table was not synced yet",
}


class Completeness:
    """The gaps in one table's history."""

    def __init__(self, tx: Tx, table_no: int, membership: Membership, definitions: Iterable[TableDefinition]) -> None:
        self._log_gaps = history_gaps.of_table(tx, table_no)
        self._tx, self._table_no, self._definitions = tx, table_no, definitions
        later = sorted(membership.members(), key=lambda each: each.admitted_at)[1:]  # the first created the mesh
        self._joined = {member.site: member.admitted_at for member in later}
        if joined := self._joined.get(meta.read_bytes(tx, meta.SITE)):
            self._log_gaps.append(Gap(_JOINED, joined.physical, joined.physical))

    @cached_property
    def _gaps(self) -> list[Gap]:
        """The log's gaps, and the time before the table was synced, whose rows look like later inserts."""
        starts = [each.issued.physical for each in self._definitions] + _first_event_ms(self._tx, self._table_no)
        begin_ms = min(starts, default=0)
        return [*self._log_gaps, Gap(_NOT_SYNCED, begin_ms - 1, begin_ms)]

    def is_last_write(self, written_ms: int, at_ms: int) -> bool:
        """Return whether no missing event can lie between a logged write and the time `at_ms`."""
        return all(written_ms > gap.until_ms or at_ms >= gap.exact_from_ms for gap in self._gaps)

    def is_from_elsewhere(self, event: Event) -> bool:
        """Return whether a device brought the event along when it joined, which leaves the row's history behind."""
        return event.hlc < self._joined.get(event.site, ZERO)

    def has_preceding(self, written_ms: int, event_ms: int) -> bool:
        """Return whether no missing event can lie between two logged ones."""
        return all(written_ms > gap.until_ms or event_ms > gap.exact_from_ms for gap in self._log_gaps)

    def warnings(self, at_ms: int) -> list[str]:
        """Describe the gaps that can affect the rows of this time."""
        return _describe(gap for gap in self._gaps if at_ms < gap.exact_from_ms)

    def log_warnings(self) -> list[str]:
        """Describe the gaps that can hide events."""
        return _describe(self._log_gaps)


def _describe(gaps: Iterable[Gap]) -> list[str]:
    ends: dict[str, int] = {}
    for gap in gaps:
        cause = _CAUSES.get(gap.reason, gap.reason)
        end_ms = gap.until_ms if gap.exact_from_ms == history_gaps.NEVER else gap.exact_from_ms
        ends[cause] = max(ends.get(cause, 0), end_ms)
    return [f"history before {time_text(end_ms)} may be incomplete: {cause}" for cause, end_ms in ends.items()]


def _first_event_ms(tx: Tx, table_no: int) -> list[int]:
    """Return the earliest time among the table's first logged events, if there are any."""
    sql = "SELECT min(chunk) FROM meshnode_log_counts WHERE table_no = ? AND events > 0"
    (chunk,) = tx.execute(sql, (table_no,)).fetchone()
    if chunk is None:
        return []
    (first_ms,) = tx.execute(
        "SELECT min(physical) FROM meshnode_log WHERE position >= ? AND position < ? AND table_no = ?",
        (chunk << CHUNK_BITS, chunk + 1 << CHUNK_BITS, table_no),
    ).fetchone()
    return [first_ms] if type(first_ms) is int else []
