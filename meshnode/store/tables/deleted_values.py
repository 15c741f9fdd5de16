"""Decide whether the log has all the values that a delete took from a row (profile §5.6).

An insert may leave out its nulls, so a column without an event is either null or lost. Retention and catch-ups drop a
deleted row's last values all together or not at all. A write that the log had before the delete, and still has,
therefore shows that they are all here. That write is the row's *witness*.

A member that drops those values before it has passed them on leaves older ones here, which look just as complete. But
the deleter keeps them until every member has confirmed the delete. While another member's gap is open, a delete
therefore counts only if it arrived before the gap, or once the deleter itself has sent everything up to it.

A device that cannot tell whether it has the values asks the members, and `fetched_rows.py` has their answer.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Final

from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Hlc, Rank, clock_bytes, hlc_of_rank
from meshnode.store.log import erased_writes, event_log, history_gaps, watermarks
from meshnode.store.log.gaps import has_declined_history
from meshnode.store.log.history_gaps import Gap, LogSums
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry
from meshnode.store.tables import fetched_rows

_COMPLETE_TO: Final = "deletes_complete_to_{}_{}"  # meta key, per table number and deleter: a clock


class DeletedValues:
    """Judges rows of one table in one snapshot. Checking a gap may read the whole log, unless `sums` has done so."""

    def __init__(self, tx: Tx, entry: TableEntry, sums: LogSums) -> None:
        assert entry.no is not None
        self._tx = tx
        self._entry = entry
        self._table_no = entry.no
        self._gaps = history_gaps.of_table(tx, entry)
        self._is_open = cache(lambda gap: not history_gaps.is_closed(tx, entry, gap, sums))

    def may_have_erased(self, key: bytes) -> bool:
        """Return whether this device may have evicted values that a row had when it was deleted."""
        gaps = [gap for gap in self._gaps_of(key) if erased_writes.is_own_eviction(gap)]
        events = event_log.of_row(self._tx, self._table_no, key) if gaps else []
        # A row that was deleted and inserted again has no values from before that delete.
        former_row = events[: len(events) - len(_since_insert(events))]
        start_ms = max((event.hlc.physical for _, event in former_row if event.columns is None), default=0)
        return any(start_ms <= gap.until_ms and self._is_open(gap) for gap in gaps)

    def are_known(self, key: bytes, tombstone: Rank, *, lacks_columns: bool) -> bool:
        """Return whether a deleted row can be restored whole.

        `lacks_columns` says that some column has no logged value, and so is either null or lost.
        """
        tx = self._tx
        fetched = fetched_rows.read(tx, tombstone)
        if fetched is not None and fetched.whole:  # a member has supplied its last values
            return True
        events = _since_insert(event_log.of_row(tx, self._table_no, key))
        # Take the first of the row's deletes, and the gaps in history that can affect the row as it was then.
        delete = min((event.rank for _, event in events if event.columns is None), default=tombstone)
        gaps = [gap for gap in self._gaps_of(key) if hlc_of_rank(delete).physical <= gap.exact_from_ms]
        catch_up_reasons = [history_gaps.ARRIVING]
        if has_declined_history(tx):
            catch_up_reasons.append(history_gaps.NOT_SENT)
        if any(gap.reason in catch_up_reasons and self._is_open(gap) for gap in gaps):
            return False  # an event that a catch-up skipped may have overwritten the values that are here
        if self._may_be_outdated(gaps, events, delete):
            return False
        if not lacks_columns and not (fetched and fetched.doubtful):
            return True
        # A column without an event is null only if nothing can be missing from the log.
        if _witness(events) is not None:
            gaps = [gap for gap in gaps if gap.exact_from_ms == history_gaps.NEVER]  # these took current values too
        # Nothing shows that the row's writes ever arrived.
        elif not any(event.rank < delete for _, event in events) or not _arrived_in_order(tx, self._table_no, delete):
            return False
        return not any(map(self._is_open, gaps))

    def _gaps_of(self, key: bytes) -> list[Gap]:
        """Return the table's gaps. One from this device's `evict --all` counts only if the row may lack a write."""
        return [
            gap
            for gap in self._gaps
            if not erased_writes.is_own_eviction(gap) or erased_writes.may_lack(self._tx, self._table_no, key)
        ]

    def _may_be_outdated(self, gaps: Sequence[Gap], events: Sequence[tuple[int, Event]], delete: Rank) -> bool:
        """Return whether a member may have dropped a write that came between the row's logged writes and its delete."""
        deleter = delete[SITE_OF_RANK]
        # This device's own delete took the values that it had itself, so no relay can have dropped them.
        if deleter == meta.read_bytes(self._tx, meta.SITE):
            return False
        if clock_bytes(hlc_of_rank(delete), deleter) <= _complete_to(self._tx, self._entry, deleter):
            return False  # it arrived before the gaps, or from the deleter itself
        first_ms = events[0][1].hlc.physical if events else 0
        for gap in gaps:
            is_from_member = gap.site and gap.reason != history_gaps.OLD_PEER  # OLD_PEER is only a suspected gap
            # The deleter keeps the row's last values, unless it has evicted everything.
            may_drop_values = gap.site != deleter or gap.reason == history_gaps.EVICTED_ALL
            if is_from_member and may_drop_values and first_ms <= gap.until_ms and self._is_open(gap):
                return True
        return False


def note_sent_by_deleter(tx: Tx, entry: TableEntry, site: bytes, hlc: Hlc) -> None:
    """Record that a site has itself sent all that it has of a table, including its own events up to this clock.

    Its deletes up to there have thus come with their rows' last values. To save a write per batch, this is stored only
    until the clock has passed the gaps that other members left.
    """
    gaps = (gap for gap in history_gaps.of_table(tx, entry) if gap.reason == history_gaps.NOT_SENT and gap.site != site)
    if any(_complete_to(tx, entry, site) <= clock_bytes(Hlc(gap.exact_from_ms, 2**64 - 1), site) for gap in gaps):
        _raise_complete_to(tx, entry, site, hlc)


def note_coming_gap(tx: Tx, entry: TableEntry) -> None:
    """Record that the deletes which have arrived so far are not affected by a member's new gap.

    Does nothing while an earlier gap by a member is open, since that one may already affect them.
    """
    if entry.no is not None and not history_gaps.left_by_members(tx, entry):
        for each in watermarks.all_watermarks(tx):
            if (each.schema, each.table) == (entry.schema, entry.name):
                _raise_complete_to(tx, entry, each.site, each.hlc)


def _complete_to(tx: Tx, entry: TableEntry, site: bytes) -> bytes:
    """Return the clock up to which a site's deletes are unaffected by other members' history gaps."""
    stored = meta.read(tx, _COMPLETE_TO.format(entry.no, site.hex()))
    return stored if isinstance(stored, bytes) else b""


def _raise_complete_to(tx: Tx, entry: TableEntry, site: bytes, hlc: Hlc) -> None:
    if (clock := clock_bytes(hlc, site)) > _complete_to(tx, entry, site):
        meta.write(tx, _COMPLETE_TO.format(entry.no, site.hex()), clock)


def witness(tx: Tx, table_no: int, key: bytes) -> Rank | None:
    """Return the rank of a deleted row's witness, or None if it has none."""
    return _witness(_since_insert(event_log.of_row(tx, table_no, key)))


def _witness(events: Sequence[tuple[int, Event]]) -> Rank | None:
    """Return the latest write that precedes all of the row's deletes, both in rank and in order of arrival.

    `events` are one row's, with their log positions, in rank order. A delete has no columns.
    """
    deletes = [(position, event.rank) for position, event in events if event.columns is None]
    if not deletes:
        return None
    first_position = min(position for position, _ in deletes)
    _, lowest_rank = deletes[0]
    earlier = (event.rank for position, event in events if position < first_position and event.rank < lowest_rank)
    return max(earlier, default=None)


def _since_insert(events: Sequence[tuple[int, Event]]) -> Sequence[tuple[int, Event]]:
    """Return the events from the last time that a site wrote a key again after deleting it."""
    start, deleter = 0, None
    for index, (_, event) in enumerate(events):
        if event.columns is None:  # a delete
            deleter = event.site
        elif event.site == deleter:
            start, deleter = index, None
    return events[start:]


def _arrived_in_order(tx: Tx, table_no: int, delete: Rank) -> bool:
    """Return whether the deleter's earlier events are here. A delete can overtake them."""
    site = delete[SITE_OF_RANK]
    site_no = SiteNumbers().find(tx, site)
    group = None if site_no is None else watermarks.load(tx, site_no, table_no)
    # This device's own events are logged in order. For another's, its progress in this table must reach the delete.
    return site == meta.read_bytes(tx, meta.SITE) or (group is not None and group.reached >= hlc_of_rank(delete))
