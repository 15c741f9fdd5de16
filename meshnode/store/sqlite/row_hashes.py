"""The index of the log by row, `meshnode_log_rows`.

Entries are grouped by ranges of log positions, so that an append changes only the newest few pages however long the log
is. A lookup takes one seek per range. Hashes can collide, so callers compare the keys of the events that they find.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Final

from meshnode.errors import EnvelopeError
from meshnode.model.event import key_bytes_untrusted
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.storage")
BUILD_STEP: Final = 100_000  # log positions between progress reports
RANGE_BITS: Final = 14  # 16,384 positions; part of the stored format

_CANDIDATES: Final = """
    WITH RECURSIVE ranges(no) AS (
        SELECT (SELECT min(range_no) FROM meshnode_log_rows)
        UNION ALL SELECT no + 1 FROM ranges WHERE no < (SELECT max(range_no) FROM meshnode_log_rows))
    SELECT log.position, event FROM ranges
    CROSS JOIN meshnode_log_rows AS entry ON range_no = ranges.no AND row_hash = ?
    CROSS JOIN meshnode_log AS log ON log.position = entry.position AND table_no = ?"""


def entry(position: int, table_no: int, key_bytes: bytes) -> tuple[int, int, int]:
    return position >> RANGE_BITS, _hash(table_no, key_bytes), position


def add(tx: Tx, entries: Iterable[tuple[int, int, int]]) -> None:
    tx.executemany("INSERT OR IGNORE INTO meshnode_log_rows VALUES (?, ?, ?)", entries)


def has(tx: Tx, wanted: tuple[int, int, int]) -> bool:
    sql = "SELECT 1 FROM meshnode_log_rows WHERE range_no = ? AND row_hash = ? AND position = ?"
    return tx.execute(sql, wanted).fetchone() is not None


def remove(tx: Tx, positions: Iterable[int]) -> None:
    """Delete the entries of events that are still in the log. That of a damaged event stays, which is harmless."""
    sql = "SELECT position, table_no, event FROM meshnode_log WHERE position = ?"
    entries = list(_entries(row for position in positions for row in tx.execute(sql, (position,)).fetchall()))
    tx.executemany("DELETE FROM meshnode_log_rows WHERE range_no = ? AND row_hash = ? AND position = ?", entries)


def build(tx: Tx) -> None:
    """Index the whole log, and report the progress if it is long."""
    (last,) = tx.execute("SELECT coalesce(max(position), 0) FROM meshnode_log").fetchone()
    for after in range(0, last, BUILD_STEP):
        if last > BUILD_STEP:
            log_event(LOG, logging.WARNING, LogEvent.UPGRADING, work="indexing the log", percent=100 * after // last)
        sql = "SELECT position, table_no, event FROM meshnode_log WHERE position > ? AND position <= ?"
        add(tx, _entries(tx.execute(sql, (after, after + BUILD_STEP))))


def candidates(tx: Tx, table_no: int, key_bytes: bytes) -> list[tuple[int, bytes]]:
    """Return the position and bytes of a row's events, and of any whose hash is the same."""
    rows = tx.execute(_CANDIDATES, (_hash(table_no, key_bytes), table_no))
    return [(position, stored_events.unpack(stored)) for position, stored in rows]


def candidates_within(
    tx: Tx, table_no: int, key_bytes: bytes, from_ms: int | bytes, before: int
) -> Iterator[tuple[int, bytes]]:
    """Yield those `candidates` that are dated from `from_ms` on and precede a log position."""
    sql = f"{_CANDIDATES} WHERE entry.position < ? AND physical >= ?"
    with closing(tx.execute(sql, (_hash(table_no, key_bytes), table_no, before, from_ms))) as rows:
        for position, stored in rows:
            yield position, stored_events.unpack(stored)


def _entries(rows: Iterable[tuple[int, object, object]]) -> Iterator[tuple[int, int, int]]:
    """Yield the index entry `(range, row hash, position)` of each log row, skipping damaged ones."""
    for position, table_no, data in rows:
        if type(table_no) is int and type(data) is bytes:
            try:
                yield entry(position, table_no, key_bytes_untrusted(stored_events.unpack(data)))
            except EnvelopeError:
                continue  # `check` reports damaged events


def _hash(table_no: int, key_bytes: bytes) -> int:
    return zlib.crc32(key_bytes, table_no & 0xFFFFFFFF) - 2**31  # SQLite stores a signed 32-bit value in 4 bytes
