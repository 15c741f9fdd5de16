"""Detects that a database, its WAL or its WAL index was deleted or replaced under the writing connection.

SQLite keeps committing to an unlinked WAL without an error, and those commits vanish with the process.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol
from weakref import WeakValueDictionary

SUFFIXES: Final = ("", "-wal", "-shm", "-journal")
"""Appended to a database's name, these give all of its files."""

_FileId = tuple[int, int]

_open_files: Final[WeakValueDictionary[_FileId, FileGuard]] = WeakValueDictionary()


class Locks(Protocol):
    """Locks that outlast SQLite's own (`util.file_locks`)."""

    def lock_writer(self) -> bool:
        """Secure the write lock, or return False if it was lost."""

    def unlock_writer(self) -> None:
        """Release the write lock."""

    def release(self) -> None:
        """Release every lock. Called both before and after the connection closes."""


LockFiles = Callable[[Path], Locks | None]


def no_locks(_database: Path) -> None:
    """Rely on SQLite's locks alone."""


class FileGuard:
    """The files that one connection has open, and the locks on them."""

    def __init__(self, database: Path, lock_files: LockFiles = no_locks) -> None:
        self._database = database.resolve()  # as SQLite does to name the WAL
        self._wal = Path(f"{self._database}-wal")
        paths = (self._database, self._wal, Path(f"{self._database}-shm"))
        self.database_bytes = 0  # the size of the database file at the last check
        self._files = {path: file_id for path in paths if (file_id := self._check(path))}
        self._locks = lock_files(self._database)
        self._closed = False
        for file_id in self._files.values():
            _open_files.setdefault(file_id, self)

    def displaced(self) -> Path | None:
        """Return a path that no longer names the file that the connection has open, or None."""
        return next((name for name, opened in self._files.items() if self._check(name) != opened), None)

    def _check(self, path: Path) -> _FileId | None:
        file_id, size = _id_and_size(path)
        if path is self._database:
            self.database_bytes = size
        return file_id

    def has_orphaned_wal(self) -> bool:
        """Return whether the WAL was separated from its database and no other writer has started a new one."""
        displaced = self.displaced()
        if displaced == self._wal:  # a reader recreates it empty, and only a writer fills it
            with suppress(OSError):
                return self._wal.stat().st_size == 0
        return displaced in (self._database, self._wal)

    def lock_writer(self) -> bool:
        """Secure the write lock of a transaction that has just begun. Return False if it must begin again."""
        return self._locks is None or self._closed or self._locks.lock_writer()

    def unlock_writer(self) -> None:
        if self._locks is not None and not self._closed:
            self._locks.unlock_writer()

    def close(self) -> None:
        """Release the locks and stop watching. Idempotent."""
        if self._locks is not None:
            self._locks.release()
        for file_id in self._files.values():
            if _open_files.get(file_id) is self:  # another connection may have registered the file first
                del _open_files[file_id]
        self._files, self._closed = {}, True


def is_open_database(path: Path) -> bool:
    """Return whether `path` leads to a file of a database that this process is writing, without opening it."""
    return _id_and_size(path)[0] in _open_files


def _id_and_size(path: Path) -> tuple[_FileId | None, int]:
    try:
        status = path.stat()
    except OSError:
        return None, 0
    return (status.st_dev, status.st_ino), status.st_size
