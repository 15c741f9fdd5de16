"""The connections of a file's rounds, which may stay open from one round to the next."""

import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from meshnode.app_files.sqlite import app_file
from meshnode.util.paths import inode


class KeptConnections:
    """They are closed after a round that fails, and before one that finds another file or schema."""

    def __init__(self, path: Path) -> None:
        self.may_keep: Callable[[], bool] | None = None  # asked at the end of each round
        self._path = path
        self._open: list[sqlite3.Connection] = []  # the round's own, and then the one for checkouts
        self._opened_with = (0, 0)  # the file's inode and schema version
        self._in_use = threading.Lock()
        self._must_close = False

    @contextmanager
    def open(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection for a round. Turns SQLite's errors into StoreError."""
        keeps = False
        try:
            with self._in_use, app_file.store_errors(self._path):
                yield self._connect()
                keeps = self.may_keep is not None and self.may_keep()
        finally:
            if self._must_close or not keeps:
                self.close()

    def for_checkout(self, db: sqlite3.Connection) -> sqlite3.Connection:
        """Return the connection for a checkout in the round that has `db`.

        A checkout changes its connection's schema, so that connection must not be kept for anything else.
        """
        if self._open == [db] and self.may_keep is not None:
            self._open.append(app_file.connect(self._path))
        return self._open[-1] if db in self._open else db

    def close(self) -> None:
        """Close the connections now, or at the end of the running round. Any thread may call this."""
        self._must_close = True
        if self._in_use.acquire(blocking=False):
            try:
                self._close()
            finally:
                self._in_use.release()

    def _connect(self) -> sqlite3.Connection:
        node = inode(self._path)  # first, since a connection to a file that was replaced must not be used at all
        if self._open and (
            node != self._opened_with[0] or app_file.schema_version(self._open[0]) != self._opened_with[1]
        ):
            self._close()
        if not self._open:
            self._open.append(app_file.connect(self._path))
            self._opened_with = node, app_file.schema_version(self._open[0])
        return self._open[0]

    def _close(self) -> None:
        self._must_close = False
        while self._open:
            self._open.pop().close()
