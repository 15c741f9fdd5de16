"""Decide whether the log has all the values that a delete took from a row (protocol §5.6).

An insert may leave out its nulls, so a column without an event is either null or lost. Retention and catch-ups drop a
deleted row's last values all together or not at all. A write that the log had before the delete, and still has,
therefore shows that they are all here. That write is the row's *witness*.

A member that drops those values before it has passed them on leaves older ones here, which look just as complete. But
the deleter keeps them until every member has confirmed the delete. While another member's gap is open, a delete
therefore counts only if it arrived before the gap, or once the deleter itself has sent everything up to it.

A device that cannot tell whether it has the values asks the members, and stores their answer as a `FetchedRow`.

The writes that `evict --all` erases are remembered by *fingerprint*, so that it casts no doubt on other rows. An insert
that leaves out its nulls could otherwise not be told from an edit of a row whose insert was erased.
"""

import re
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Hlc, Rank, clock_bytes, hlc_of_rank
from meshnode.store.log import event_log, history_gaps, watermarks
from meshnode.store.log.gaps import has_declined_history
from meshnode.store.log.history_gaps import Gap, LogSums
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry

_COMPLETE_TO: Final = "deletes_complete_to_{}_{}"  # meta key, per table number and deleter: a clock

# Names in `meshnode_meta`, per table number.
_ERASED_IS_COMPLETE: Final = "erased_writes_{}"  # absent if the gap predates the list, as after an upgrade or a rebuild
_ERASED_BATCH: Final = "erased_writes_{}_{}"  # per log position: a batch's fingerprints, concatenated
_HASH_BYTES: Final = 6

_FETCHED: Final = "fetched_row_"  # in `meshnode_meta`; the rank of the delete follows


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
        gaps = [gap for gap in self._gaps_of(key) if is_own_eviction(gap)]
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
        fetched = read_fetched(tx, tombstone)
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
            gap for gap in self._gaps if not is_own_eviction(gap) or _may_lack_erased(self._tx, self._table_no, key)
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


def is_own_eviction(gap: Gap) -> bool:
    """Return whether a gap was left by `evict --all` on this device."""
    return gap.reason == history_gaps.EVICTED_ALL and not gap.site


def fingerprint(event: Event) -> bytes:
    """Return a hash of an event's key, followed by one of its rank. It is empty for an event without values."""
    return _hash(event.key_bytes) + _hash(event.rank) if event.columns else b""


def record_erased(tx: Tx, entry: TableEntry, fingerprints: Mapping[int, bytes]) -> None:
    """Add the fingerprints of erased events, given by log position. Call this before recording their gap."""
    if not any(map(is_own_eviction, history_gaps.of_table(tx, entry))):  # no earlier write is missing
        tx.execute("DELETE FROM meshnode_meta WHERE name GLOB ?", (_ERASED_BATCH.format(entry.no, "*"),))
        meta.write(tx, _ERASED_IS_COMPLETE.format(entry.no), 1)
    # A list that lacks earlier erasures proves nothing, so it is not extended.
    if meta.read(tx, _ERASED_IS_COMPLETE.format(entry.no)):
        meta.write(tx, _ERASED_BATCH.format(entry.no, min(fingerprints)), b"".join(fingerprints.values()))


def _may_lack_erased(tx: Tx, table_no: int, key: bytes) -> bool:
    """Return whether a row may have an erased write that has not been fetched again."""
    # Without a complete list, any row may be affected.
    if not meta.read(tx, _ERASED_IS_COMPLETE.format(table_no)):
        return True
    row = _hash(key)
    sql = "SELECT CAST(value AS BLOB) FROM meshnode_meta WHERE name GLOB ? AND instr(value, ?)"
    batches = b"".join(each for (each,) in tx.execute(sql, (_ERASED_BATCH.format(table_no, "*"), row)))
    # A fingerprint starts with its row's hash, so each match is one of this row's erased writes.
    erased = {batches[each.start() : each.end() + _HASH_BYTES] for each in re.finditer(re.escape(row), batches)}
    return not erased <= {fingerprint(event) for _, event in event_log.of_row(tx, table_no, key, annotations=True)}


def _hash(data: bytes) -> bytes:
    return blake3_256(data)[:_HASH_BYTES]


class FetchedRow(msgspec.Struct, frozen=True, array_like=True):
    ranks: tuple[Rank, ...] = ()  # the events that the record is about; it counts while the log has all (protocol §28)
    whole: bool = False  # a member has supplied all of the row's last values
    sources: tuple[bytes, ...] = ()  # the members that have nothing to add
    doubtful: bool = False  # some events came from a member that may lack later ones


def read_fetched(tx: Tx, tombstone: Rank) -> FetchedRow | None:
    return _decode_if_current(tx, meta.read(tx, _FETCHED + tombstone.hex()))


def write_fetched(tx: Tx, tombstone: Rank, record: FetchedRow) -> None:
    meta.write(tx, _FETCHED + tombstone.hex(), msgspec.msgpack.encode(record))


def remove_outdated_fetched(tx: Tx) -> None:
    """Delete the records that are unreadable, name no event, or name one that has left the log."""
    sql = "SELECT name, value FROM meshnode_meta WHERE name GLOB ?"
    for name, stored in tx.execute(sql, (f"{_FETCHED}*",)).fetchall():
        if (record := _decode_if_current(tx, stored)) is None or not record.ranks:
            meta.remove(tx, name)


def _decode_if_current(tx: Tx, stored: object) -> FetchedRow | None:
    """Decode a record. Return None if it is unreadable, or one of its events has left the log."""
    try:
        record = msgspec.msgpack.decode(stored, type=FetchedRow) if isinstance(stored, bytes) else None
    except msgspec.DecodeError:
        return None  # the row is fetched again
    return record if record and all(list(event_log.positions_of(tx, [rank])) for rank in record.ranks) else None
