"""Finds repeated keys in a file of any size."""

from __future__ import annotations

import hashlib
import sqlite3

from meshnode.api.views.common import Values


class SeenKeys:
    """Keeps key digests in a temporary database, which SQLite moves to disk when it grows. Not thread-safe."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.execute("PRAGMA cache_size = -32768")
        self._database.execute("CREATE TABLE seen (digest BLOB PRIMARY KEY, line INTEGER) WITHOUT ROWID")

    def add(self, key: Values, line: int) -> int | None:
        """Record a key. Return the line on which it first appeared, or None if it is new."""
        digest = hashlib.blake2b(repr(list(key.values())).encode(), digest_size=12).digest()
        if self._database.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (digest, line)).rowcount:
            return None
        return int(self._database.execute("SELECT line FROM seen WHERE digest = ?", (digest,)).fetchone()[0])

    def close(self) -> None:
        self._database.close()
