"""The index of the log by row, `meshnode_log_rows`.

Entries are grouped by ranges of log positions, so that an append changes only the newest few pages however long the log
is. A lookup takes one seek per range. Within a range, a row's entries are in clock order. Hashes can collide, so
callers compare the keys of the events that they find.
"""

import logging
import zlib
from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshnode.errors import EnvelopeError
from meshnode.model.event import key_bytes_untrusted
from meshnode.model.hlc import Hlc
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.storage")
BUILD_STEP: Final = 100_000  # log positions between progress reports
RANGE_BITS: Final = 14  # 16,384 positions; part of the stored format
_PAGE: Final = 16  # entries read at a time by `newest_first`
_ABOVE_POSITIONS: Final = 2**63 - 1

_LOG_ROWS: Final = "SELECT position, table_no, physical, logical, event FROM meshnode_log"
_IS_ENTRY: Final = "(range_no, row_hash, physical, logical, position) = (?, ?, ?, ?, ?)"
_RANGES: Final = """
    WITH RECURSIVE ranges(no) AS (
        SELECT (SELECT min(range_no) FROM meshnode_log_rows)
        UNION ALL SELECT no + 1 FROM ranges WHERE no < (SELECT max(range_no) FROM meshnode_log_rows))"""
_ROW_IN_LOG: Final = """ranges
    CROSS JOIN meshnode_log_rows AS entry ON range_no = ranges.no AND row_hash = ?
    CROSS JOIN meshnode_log AS log ON log.position = entry.position AND table_no = ?"""
# SQLite leaves a range at the first entry that misses the page. The newest range comes first, and mostly fills it.
_NEWEST: Final = """
    WITH RECURSIVE ranges(no) AS (
        SELECT (SELECT max(range_no) FROM meshnode_log_rows)
        UNION ALL SELECT no - 1 FROM ranges WHERE no > (SELECT min(range_no) FROM meshnode_log_rows))
    SELECT physical, logical, position FROM ranges CROSS JOIN meshnode_log_rows ON range_no = no AND row_hash = ?
    WHERE (physical, logical, position) < (?, ?, ?) ORDER BY physical DESC, logical DESC, position DESC LIMIT ?"""

type Entry = tuple[int, int, int | bytes, int | bytes, int]
"""The range, the row's hash, the two parts of the clock, and the log position."""


def entry(position: int, table_no: int, key_bytes: bytes, hlc: Hlc) -> Entry:
    return position >> RANGE_BITS, row_hash(table_no, key_bytes), to_sql(hlc.physical), to_sql(hlc.logical), position


def add(tx: Tx, entries: Iterable[Entry]) -> None:
    tx.executemany("INSERT OR IGNORE INTO meshnode_log_rows VALUES (?, ?, ?, ?, ?)", entries)


def has(tx: Tx, wanted: Entry) -> bool:
    return tx.execute(f"SELECT 1 FROM meshnode_log_rows WHERE {_IS_ENTRY}", wanted).fetchone() is not None  # noqa: S608


def repair(tx: Tx, correct: Entry) -> None:
    """Add an entry, in place of any that has a wrong clock for the same event."""
    sql = "DELETE FROM meshnode_log_rows WHERE range_no = ? AND row_hash = ? AND position = ?"
    tx.execute(sql, (*correct[:2], correct[-1]))
    add(tx, [correct])


def remove(tx: Tx, positions: Iterable[int]) -> None:
    """Delete the entries of events that are still in the log. That of a damaged event stays, which is harmless."""
    sql = f"{_LOG_ROWS} WHERE position = ?"
    entries = list(_entries(tx, (row for position in positions for row in tx.execute(sql, (position,)).fetchall())))
    tx.executemany(f"DELETE FROM meshnode_log_rows WHERE {_IS_ENTRY}", entries)  # noqa: S608


def build(tx: Tx) -> None:
    """Index the whole log, and report the progress if it is long."""
    (last,) = tx.execute("SELECT coalesce(max(position), 0) FROM meshnode_log").fetchone()
    for after in range(0, last, BUILD_STEP):
        if last > BUILD_STEP:
            log_event(LOG, logging.WARNING, LogEvent.UPGRADING, work="indexing the log", percent=100 * after // last)
        sql = f"{_LOG_ROWS} WHERE position > ? AND position <= ?"
        add(tx, _entries(tx, tx.execute(sql, (after, after + BUILD_STEP))))


def candidates(tx: Tx, table_no: int, key_bytes: bytes) -> list[tuple[int, bytes]]:
    """Return the position and bytes of a row's events, and of any whose hash is the same."""
    sql = f"{_RANGES} SELECT log.position, event FROM {_ROW_IN_LOG}"  # noqa: S608
    rows = tx.execute(sql, (row_hash(table_no, key_bytes), table_no))
    return [(position, stored_events.load(tx, stored)) for position, stored in rows]


def clocks(tx: Tx, table_no: int, key_bytes: bytes) -> list[tuple[bytes, Hlc]]:
    """Return the author and clock of the `candidates`, without reading the events."""
    of_row = f"{_ROW_IN_LOG} CROSS JOIN meshnode_sites AS sites ON sites.no = site_no"
    sql = f"{_RANGES} SELECT site, entry.physical, entry.logical FROM {of_row}"  # noqa: S608
    rows = tx.execute(sql, (row_hash(table_no, key_bytes), table_no))
    return [(site, Hlc(from_sql(physical), from_sql(logical))) for site, physical, logical in rows]


def newest_first(tx: Tx, table_no: int, key_bytes: bytes, up_to: Hlc) -> Iterator[tuple[Hlc, int]]:
    """Yield the clock and position of the `candidates` up to a clock, newest first, without reading the events."""
    hashed, below = row_hash(table_no, key_bytes), (*map(to_sql, up_to), _ABOVE_POSITIONS)
    while True:
        # Pages are read whole, because a cursor that the caller leaves open would pin the snapshot.
        page = tx.execute(_NEWEST, (hashed, *below, _PAGE)).fetchall()
        for physical, logical, position in page:
            yield Hlc(from_sql(physical), from_sql(logical)), position
        if len(page) < _PAGE:
            return
        below = page[-1]


def oldest(tx: Tx, table_no: int, key_bytes: bytes) -> int | None:
    """Return the position of the candidate with the lowest clock, or None."""
    sql = f"{_RANGES} SELECT entry.position FROM {_ROW_IN_LOG} ORDER BY entry.physical, entry.logical LIMIT 1"  # noqa: S608
    found = tx.execute(sql, (row_hash(table_no, key_bytes), table_no)).fetchone()
    return None if found is None else int(found[0])


def clock_of(tx: Tx, table_no: int, key_bytes: bytes, event_id: bytes) -> Hlc | None:
    sql = f"{_RANGES} SELECT entry.physical, entry.logical FROM {_ROW_IN_LOG} WHERE id_prefix = ? LIMIT 1"  # noqa: S608
    found = tx.execute(sql, (row_hash(table_no, key_bytes), table_no, stored_events.id_prefix(event_id))).fetchone()
    return None if found is None else Hlc(*map(from_sql, found))


def row_hash(table_no: int, key_bytes: bytes) -> int:
    return zlib.crc32(key_bytes, table_no & 0xFFFFFFFF) - 2**31  # SQLite stores a signed 32-bit value in 4 bytes


def _entries(tx: Tx, rows: Iterable[tuple[Any, ...]]) -> Iterator[Entry]:
    """Yield the index entry of each of these `_LOG_ROWS`, skipping damaged ones."""
    for position, table_no, physical, logical, stored in rows:
        if type(table_no) is int and type(stored) is bytes:
            try:
                key_bytes = key_bytes_untrusted(stored_events.load(tx, stored))
            except EnvelopeError:
                continue  # `check` reports damaged events
            yield position >> RANGE_BITS, row_hash(table_no, key_bytes), physical, logical, position
