"""A temporary index of the log by row, so that a check holds one event in memory at a time.

The store's own index cannot serve, because it is one of the things being checked.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from types import ModuleType
from typing import Final

from meshnode.model.event import Event, key_bytes_untrusted, reparse_event
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx

CACHE_KIB: Final = 48 * 1024  # over a million events; SQLite moves the rest to a temporary file
_BATCH: Final = 1000


class RowEvents:
    """Finds the events of a row within one snapshot. Keys are stored as salted digests, which reveal nothing."""

    def __init__(self, tx: Tx, sqlite: ModuleType) -> None:
        self._tx = tx
        self._added: list[tuple[int, bytes, int]] = []
        self._index = sqlite.connect(":memory:")
        self._index.execute("PRAGMA temp_store = FILE")
        self._index.execute(f"PRAGMA temp.cache_size = -{CACHE_KIB}")
        self._index.execute(
            "CREATE TEMP TABLE events (table_no, digest, position, PRIMARY KEY (table_no, digest, position))"
            " WITHOUT ROWID"
        )
        self._salt: bytes = self._index.execute("SELECT randomblob(16)").fetchone()[0]

    def add(self, table_no: int, key_bytes: bytes, position: int) -> None:
        """Index an event that was parsed without errors. Call `flush` after the last one."""
        self._added.append((table_no, self._digest(key_bytes), position))
        if len(self._added) == _BATCH:
            self.flush()

    def flush(self) -> None:
        """Make the added events visible."""
        self._index.executemany("INSERT OR IGNORE INTO events VALUES (?, ?, ?)", self._added)
        self._added.clear()

    def of_row(self, table_no: int, key_bytes: bytes) -> Iterator[Event]:
        """Yield a row's events in log order."""
        sql = "SELECT position FROM events WHERE table_no = ? AND digest = ? ORDER BY position"
        for (position,) in self._index.execute(sql, (table_no, self._digest(key_bytes))):
            if data := self._read(position):
                yield reparse_event(data, key_bytes)

    def row_count(self, table_no: int) -> int:
        """Count the rows that have events."""
        sql = "SELECT count(DISTINCT digest) FROM events WHERE table_no = ?"
        return int(self._index.execute(sql, (table_no,)).fetchone()[0])

    def row_keys(self, table_no: int) -> Iterator[bytes]:
        """Yield the keys of the rows that have events, in log order."""
        sql = "SELECT min(position) FROM events WHERE table_no = ? GROUP BY digest ORDER BY 1"
        for (position,) in self._index.execute(sql, (table_no,)):
            if data := self._read(position):
                yield key_bytes_untrusted(data)

    def close(self) -> None:
        self._index.close()

    def _digest(self, key_bytes: bytes) -> bytes:
        return blake2b(key_bytes, digest_size=16, salt=self._salt).digest()

    def _read(self, position: int) -> bytes | None:
        """Return an event's bytes. In a damaged file, a lookup can miss an event that a scan found."""
        sql = "SELECT CAST(event AS BLOB) FROM meshnode_log WHERE position = ?"
        found = self._tx.execute(sql, (position,)).fetchone()
        return None if found is None else stored_events.load(self._tx, bytes(found[0]))
