"""Decide whether the log can be trusted for a table's past values.

An adopted file that is not current matters too: the log may lack its writes, and a revert cannot reach it.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property
from pathlib import PurePath
from typing import Final

from meshnode.api.times import local_iso
from meshnode.model.event import Event
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.membership import Membership
from meshnode.model.record import READER
from meshnode.model.schema_records import TableDefinition
from meshnode.model.site import short_text
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.log import history_gaps, removed_ranges, watermarks
from meshnode.store.log.event_counts import CHUNK_BITS
from meshnode.store.log.history_gaps import Gap
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile, Wait

_NOT_SYNCED: Final = "not synced"
_JOINED_AS_READER: Final = "joined as reader"
_CAUSES: Final = {
    _JOINED_AS_READER: "a reader does not get the values that were deleted before it joined",
    removed_ranges.COMPACTED: "the log was compacted",
    removed_ranges.EVICTED: "old changes were evicted",
    history_gaps.EVICTED_ALL: "old changes were evicted",
    removed_ranges.LOST: "changes were lost to damage",
    history_gaps.OPTED_IN: "this device opted into the table later",
    history_gaps.ARRIVING: "the current rows came first, and older changes have not all arrived",
    _NOT_SYNCED: "the table was not synced yet",
}
_PEER_CAUSES: Final = {
    history_gaps.NOT_SENT: "{} compacted, evicted or left out changes before they reached this device",
    history_gaps.EVICTED_ALL: "{} evicted or lost changes before they reached this device",
    history_gaps.OLD_PEER: "{} ran an older release, which does not report the changes that it compacts or evicts",
}


class Completeness:
    def __init__(
        self, tx: Tx, table: TableEntry, membership: Membership, definitions: Iterable[TableDefinition]
    ) -> None:
        self._tx = tx
        self._table = table
        self._membership = membership
        self._definitions = definitions
        later = sorted(membership.members(), key=lambda each: each.admitted_at)[1:]  # the first created the mesh
        self._joined_at = {member.site: member.admitted_at for member in later}
        self._own = meta.read_bytes(tx, meta.SITE)

    def is_last_write(self, written_ms: int, at_ms: int, next_ms: int) -> bool:
        """Return whether no missing event can lie between a logged write and the time `at_ms`.

        `next_ms` is the time of the row's next logged event. A dropped event was superseded by a logged one, so a gap
        that ends before `next_ms` has not affected the row.
        """
        latest_ms = max(written_ms, at_ms)
        # A definition usually decides this, which saves the search for the table's first event.
        is_defined = any(each.issued.physical <= latest_ms for each in self._definitions)
        is_synced = is_defined or latest_ms >= self._not_synced.exact_from_ms
        return is_synced and self.is_gap_free(written_ms, max(at_ms + 1, next_ms))

    def is_gap_free(self, written_ms: int, event_ms: int) -> bool:
        """Return whether the values that an event replaced are certain, despite any gaps in the log.

        `event_ms` dates the event, and `written_ms` the logged write of those values (-1 if there is none). A gap
        that ends before that write lacks only older events. If replayed rows are exact again before the event, logged
        events have superseded the missing ones by then, so that gap is harmless too.
        """
        return all(written_ms > gap.until_ms or event_ms > gap.exact_from_ms for gap in self._log_gaps)

    def doubt_about(self, event: Event, at_ms: int) -> str:
        """Return why the author's earlier events, up to the time `at_ms`, may be missing, or an empty string."""
        if event.hlc < self._joined_at.get(event.site, ZERO):
            return f"{self._name(event.site)} brought rows along when it joined, without their history"
        # The author's events are complete only up to `reached`. Any between that and `at_ms` may still be on their way.
        reached = self._arrived_up_to.get(event.site, ZERO)
        if event.site != self._own and reached < event.hlc and reached.physical <= at_ms:
            return f"earlier changes by {self._name(event.site)} have not all arrived yet"
        return ""

    def warnings(self, at_ms: int = -1) -> list[str]:
        """Describe the gaps that can affect the rows as of `at_ms`. By default, describe every gap in the log."""
        gaps = self._log_gaps if at_ms < 0 else [*self._log_gaps, self._not_synced]
        return self._describe(gap for gap in gaps if at_ms < gap.exact_from_ms)

    def old_peer_warnings(self, at_ms: int = -1) -> list[str]:
        """Name the members that may have dropped events after this time without reporting it."""
        old = (gap for gap in self._recorded_gaps if gap.reason == history_gaps.OLD_PEER)
        return self._describe(gap for gap in old if at_ms < gap.exact_from_ms)

    @cached_property
    def _recorded_gaps(self) -> Sequence[Gap]:
        gaps = history_gaps.of_table(self._tx, self._table)
        own = self._membership.by_site.get(self._own)
        if own is not None and own.initial_role == READER:
            gaps.append(Gap(_JOINED_AS_READER, own.admitted_at.physical, own.admitted_at.physical))
        return gaps

    @cached_property
    def _log_gaps(self) -> Sequence[Gap]:
        """The recorded gaps that still exist. Those that are merely suspected, from an older release, are left out."""
        gaps = (gap for gap in self._recorded_gaps if gap.reason != history_gaps.OLD_PEER)
        return [gap for gap in gaps if not history_gaps.is_closed(self._tx, self._table, gap)]

    @cached_property
    def _not_synced(self) -> Gap:
        """The time before the table was synced. Its rows look like later inserts, although no event is missing."""
        starts = [each.issued.physical for each in self._definitions] + _first_event_ms(self._tx, self._table.no)
        begin_ms = min(starts, default=0)
        return Gap(_NOT_SYNCED, begin_ms - 1, begin_ms)

    @cached_property
    def _arrived_up_to(self) -> dict[bytes, Hlc]:
        """The clock up to which each author's events have arrived in order."""
        sites = dict(self._tx.execute("SELECT no, site FROM meshnode_sites").fetchall())
        groups = (group for group in watermarks.read_all(self._tx) if group.table_no == self._table.no)
        # While a rejected event is outstanding, a group is complete only up to that event.
        return {sites[group.site_no]: group.applied if group.has_rejections else group.reached for group in groups}

    @cached_property
    def _names(self) -> dict[bytes, str]:
        return {each.site: each.name for each in named_sites(self._tx, self._membership.members())}

    def _name(self, site: bytes) -> str:
        return self._names.get(site) or short_text(site)

    def _describe(self, gaps: Iterable[Gap]) -> list[str]:
        """Return one warning per cause, with the latest time that it affects. A gap with a `site` arose on a peer."""
        ends: dict[str, int] = {}
        for gap in gaps:
            cause = (_PEER_CAUSES if gap.site else _CAUSES).get(gap.reason, "changes are missing")
            cause = cause.format(self._name(gap.site)) if gap.site else cause
            # If the replayed rows never become exact, the warning names the time of the last missing event instead.
            end_ms = gap.until_ms if gap.exact_from_ms == history_gaps.NEVER else gap.exact_from_ms
            ends[cause] = max(ends.get(cause, 0), end_ms)
        return [f"history before {local_iso(end_ms)} may be incomplete: {cause}" for cause, end_ms in ends.items()]


def _first_event_ms(tx: Tx, table_no: int | None) -> list[int]:
    """Return the earliest time among the table's first logged events, as a list that is empty if there are none."""
    sql = "SELECT min(chunk) FROM meshnode_log_counts WHERE table_no = ? AND events > 0"
    (chunk,) = tx.execute(sql, (table_no,)).fetchone()
    if chunk is None:
        return []
    (first_ms,) = tx.execute(
        "SELECT min(physical) FROM meshnode_log WHERE position >= ? AND position < ? AND table_no = ?",
        (chunk << CHUNK_BITS, chunk + 1 << CHUNK_BITS, table_no),
    ).fetchone()
    return [first_ms] if type(first_ms) is int else []


def file_warnings(tx: Tx, table_nos: Collection[int]) -> list[str]:
    """Say why each file with one of these tables is not current."""
    return [
        f"{PurePath(each.path).name} is not current: {each.state.problem}"
        for each in _files_with_problems(tx, table_nos)
    ]


def awaits_close(tx: Tx, table_no: int) -> bool:
    """Return whether a table's file cannot be read until its application has closed it."""
    return any(each.state.wait is Wait.CLOSE for each in _files_with_problems(tx, [table_no]))


def tables_of(tx: Tx, file: AdoptedFile) -> set[int]:
    """Return the numbers of the tables that a file shows."""
    return {no for (no,) in tx.execute("SELECT table_no FROM meshnode_file_tables WHERE file_no = ?", (file.no,))}


def _files_with_problems(tx: Tx, table_nos: Collection[int]) -> Iterator[AdoptedFile]:
    files = (each for each in adopted_files.read_all(tx) if each.state.problem)
    return (each for each in files if not tables_of(tx, each).isdisjoint(table_nos))
