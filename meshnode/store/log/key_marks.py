"""Read from the log whether a delete was part of a key change (protocol §4.7)."""

from typing import NamedTuple

from meshnode.model.changeset import mark_of
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers


class KeyMark(NamedTuple):
    written: bytes | None  # the key that the event just before the delete wrote, in the same table and changeset
    is_marked: bool  # the event before that deleted the same key, which proves a key change
    is_logged: bool  # otherwise one of the two events is gone, so a missing mark proves nothing


def read(tx: Tx, sites: SiteNumbers, table: tuple[str, str], key: bytes, delete: Rank) -> KeyMark:
    """Return what precedes a delete of `key`. `table` is the schema and name."""
    before = _events_before(tx, sites, delete, 2)
    found = _events_before(tx, sites, delete, 1) if before is None else before  # compaction takes the first delete
    if not found or found[0].columns is None or any((each.schema, each.table) != table for each in found):
        return KeyMark(None, is_marked=False, is_logged=before is not None)
    write, *first = found
    is_marked = any(each.columns is None and each.key_bytes == key for each in first)
    return KeyMark(write.key_bytes, is_marked, is_logged=before is not None)


def is_new_key(tx: Tx, sites: SiteNumbers, table_no: int, key: bytes) -> bool:
    """Return whether a row's first logged write is marked as a key change."""
    write = next((each for _, each in event_log.of_row(tx, table_no, key) if each.columns is not None), None)
    before = write and _events_before(tx, sites, write.rank, 1)
    if not (write and before):
        return False
    old_key, table = before[0].key_bytes, (write.schema, write.table)
    deletes = (each.rank for _, each in event_log.of_row(tx, table_no, old_key) if each.columns is None)
    marks = (read(tx, sites, table, old_key, rank) for rank in deletes)
    return any(each.is_marked and each.written == key for each in marks)


def _events_before(tx: Tx, sites: SiteNumbers, rank: Rank, count: int) -> list[Event] | None:
    """Return the events just before one in its changeset, latest first; [] if it has fewer, None if one is gone."""
    site, hlc = rank[SITE_OF_RANK], hlc_of_rank(rank)
    own = mark_of(site, hlc)  # the event's changeset and its place in that, or None
    if own is None or own.place < count:
        return []
    site_no = sites.find(tx, site)
    events = [] if site_no is None else event_log.latest_below(tx, site_no, hlc, count)
    places = [mark and (mark.changeset, mark.place) for mark in (mark_of(site, each.hlc) for each in events)]
    return events if places == [(own.changeset, own.place - 1 - step) for step in range(count)] else None
