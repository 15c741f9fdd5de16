"""Detects that a database, its WAL or its WAL index was deleted or replaced under the writing connection.

SQLite keeps committing to an unlinked WAL without an error, and those commits vanish with the process.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from meshnode.store import filelocks

SUFFIXES: Final = ("", "-wal", "-shm", "-journal")
"""Appended to a database's name, these give all of its files."""

_FileId = tuple[int, int]

_open_files: Final[WeakValueDictionary[_FileId, FileGuard]] = WeakValueDictionary()


class FileGuard:
    """The files that one connection has open, locked where the platform allows. `database` is empty if in memory."""

    def __init__(self, database: str) -> None:
        self._database, self._wal = database, f"{database}-wal"
        names = (self._database, self._wal, f"{database}-shm") if database else ()
        self._files = {name: found for name in names if (found := _file_id(name))}
        self._locks: filelocks.FileLocks | None = None
        if database and filelocks.HAS_OFD_LOCKS:
            with suppress(OSError):  # `displaced` works without them
                self._locks = filelocks.FileLocks(Path(database))
        for found in self._files.values():
            _open_files.setdefault(found, self)

    def displaced(self) -> str | None:
        """Return a path that no longer names the file that the connection has open, or None."""
        return next((name for name, opened in self._files.items() if _file_id(name) != opened), None)

    def has_orphaned_wal(self) -> bool:
        """Return whether the WAL was separated from its database and no other writer has started a new one."""
        displaced = self.displaced()
        if displaced == self._wal:
            with suppress(OSError):
                return os.path.getsize(self._wal) == 0
        return displaced in (self._database, self._wal)

    def lock_writer(self) -> bool:
        """Secure the write lock of a transaction that has just begun. Return False if it must begin again."""
        return self._locks is None or self._locks.lock_writer()

    def unlock_writer(self) -> None:
        """Undo `lock_writer`."""
        if self._locks is not None:
            self._locks.unlock_writer()

    def close(self) -> None:
        """Release the locks and stop watching. Idempotent."""
        if self._locks is not None:
            self._locks.release()
        for found in self._files.values():
            if _open_files.get(found) is self:
                del _open_files[found]
        self._files, self._locks = {}, None
        filelocks.close_idle()


def is_open_database(path: Path) -> bool:
    """Return whether `path` leads to a file of a database that this process is writing, without opening it."""
    return _file_id(str(path)) in _open_files


def _file_id(name: str) -> _FileId | None:
    try:
        status = os.stat(name)
    except OSError:
        return None
    return status.st_dev, status.st_ino
