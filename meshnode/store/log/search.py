"""Search the log by metadata, without reading event bytes."""

from typing import Any, Final, NamedTuple

import msgspec

from meshnode.model.hlc import Hlc
from meshnode.store.log import large_events
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql

SCAN_ROWS: Final = 16_384  # rows scanned per snapshot, because a long snapshot lets the WAL grow
_ENTRIES: Final = (
    f"SELECT position, site_no, physical, logical, table_no, state, {large_events.SIZE_SQL}"  # noqa: S608
    " FROM meshnode_log"
)


class LogFilter(msgspec.Struct, frozen=True):
    """Search criteria. None matches anything."""

    table_no: int | None = None
    site_no: int | None = None
    since_ms: int | None = None  # by the event's clock; both bounds are inclusive
    until_ms: int | None = None
    state: int | None = None  # event_log.APPLIED, HELD or UNRESOLVED


class Entry(NamedTuple):
    """One row of the log, without its event."""

    position: int
    site_no: int
    hlc: Hlc
    table_no: int
    state: int
    size: int


class Found(NamedTuple):
    entries: list[Entry]
    position: int  # the last position scanned
    more: bool  # whether there may be rows beyond it


def entries_after(tx: Tx, position: int, wanted: LogFilter, limit: int, size: int) -> Found:
    """Return the matches after `position`, stopping at `limit` entries or `size` bytes of events."""
    rows = tx.execute(f"{_ENTRIES} WHERE position > ? ORDER BY position LIMIT ?", (position, SCAN_ROWS))
    return _scan(rows, position, wanted, limit, size)


def entries_before(tx: Tx, position: int, wanted: LogFilter, limit: int, size: int) -> Found:
    """Search like `entries_after`, but backwards from `position`."""
    rows = tx.execute(f"{_ENTRIES} WHERE position < ? ORDER BY position DESC LIMIT ?", (position, SCAN_ROWS))
    return _scan(rows, position, wanted, limit, size)


def _scan(rows: Any, position: int, wanted: LogFilter, limit: int, size: int) -> Found:
    """Collect matching rows up to `limit` entries or `size` bytes, with the position from which to continue."""
    found: list[Entry] = []
    seen = 0
    for position, site_no, physical, logical, table_no, state, event_size in rows:
        seen += 1
        entry = Entry(position, site_no, Hlc(from_sql(physical), from_sql(logical)), table_no, state, event_size)
        if _matches(entry, wanted):
            found.append(entry)
            size -= entry.size
            if len(found) >= limit or size <= 0:
                return Found(found, position, more=True)
    return Found(found, position, seen >= SCAN_ROWS)  # more may follow if the query reached its limit


def _matches(entry: Entry, wanted: LogFilter) -> bool:
    return (
        wanted.table_no in (None, entry.table_no)
        and wanted.site_no in (None, entry.site_no)
        and (wanted.since_ms is None or entry.hlc.physical >= wanted.since_ms)
        and (wanted.until_ms is None or entry.hlc.physical <= wanted.until_ms)
        and wanted.state in (None, entry.state)
    )


def event_at(tx: Tx, position: int) -> tuple[int, bytes]:
    """Return the id prefix and bytes of the event at a position that exists in this snapshot."""
    row = tx.execute(
        "SELECT id_prefix, CAST(event AS BLOB) FROM meshnode_log WHERE position = ?", (position,)
    ).fetchone()
    return row[0], stored_events.load(tx, bytes(row[1] or b""))
