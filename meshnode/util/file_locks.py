"""Locks on a database's files that survive when other code in this process opens and closes those files.

SQLite uses POSIX locks, and closing any descriptor of a file drops all of the process's POSIX locks on it
(sqlite.org/howtocorrupt.html §2.2). Linux's open file description (OFD) locks belong to one descriptor instead, and
other processes see them as ordinary locks.
"""

import os
import struct
import sys
import weakref
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

if sys.platform == "linux":
    import fcntl
    from os import pread
else:  # only code that requires OFD locks uses these
    fcntl: Any = None
    pread: Any = None

HAS_OFD_LOCKS: Final = hasattr(fcntl, "F_OFD_SETLK")

# SQLite's lock ranges as (offset, length): sqlite.org/walformat.html.
_DATABASE_IN_USE: Final = (0x40000002, 510)  # keeps a closing connection from deleting the WAL
_INDEX_IN_USE: Final = (128, 1)  # keeps an opening connection from resetting the WAL index
_WRITER: Final = (120, 1)
_WHOLE_FILE: Final = (0, 0)
_INDEX_HEADER_BYTES: Final = 48  # every commit changes them
_FLOCK: Final = struct.Struct("hhqqi0q")  # type, whence, start, length, pid

# Descriptors that cannot be closed yet without dropping another connection's locks. Finalizers use this, so it relies
# on atomic deque operations instead of a mutex.
_idle: Final[deque[int]] = deque()
_opened: Final[set[int]] = set()  # those, and the ones in use


class FileLocks:
    """OFD copies of the locks of one WAL connection. Raises OSError if the file system does not support them."""

    def __init__(self, database: Path) -> None:
        held: list[int] = []
        self._unlock = weakref.finalize(self, _release, held, os.getpid())
        self._unlock.atexit = False  # exit handlers may still write
        try:
            for path, span in ((database, _DATABASE_IN_USE), (Path(f"{database}-shm"), _INDEX_IN_USE)):
                held.append(_open(path))
                _fcntl(held[-1], fcntl.F_OFD_SETLK, fcntl.F_RDLCK, span)
        except OSError:
            self.release()
            raise
        self._index = held[-1]
        self._last_header = b""

    def lock_writer(self) -> bool:
        """Take over the lock that BEGIN IMMEDIATE just took. Return False if another writer may have got in first."""
        previous, self._last_header = self._last_header, self._read_index_header()
        # Every commit changes the header. If one has, SQLite's lock may have been lost and used by another process.
        if self._last_header != previous and _holder(self._index, _WRITER) != os.getpid():
            return False
        try:
            # An OFD lock conflicts with SQLite's exclusive lock, so downgrade that. Shared still excludes writers.
            _fcntl(self._index, fcntl.F_SETLK, fcntl.F_RDLCK, _WRITER)
            _fcntl(self._index, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, _WRITER)
        except BlockingIOError, PermissionError:
            return False
        return self._read_index_header() == self._last_header  # no commit happened during the takeover

    def unlock_writer(self) -> None:
        """Let other writers in after the transaction has ended."""
        _fcntl(self._index, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, _WRITER)

    def release(self) -> None:
        """Unlock. Call it again after closing the connection: only then can the descriptors be closed."""
        self._unlock()
        _close_idle()

    def _read_index_header(self) -> bytes:
        return bytes(pread(self._index, _INDEX_HEADER_BYTES, 0))


def lock_files(database: Path) -> FileLocks | None:
    """Lock an open database's files, or return None if the platform or file system cannot."""
    try:
        return FileLocks(database) if HAS_OFD_LOCKS else None
    except OSError:
        return None


def is_locked(path: Path) -> bool:
    """Return whether a connection holds a lock on this file. Without OFD locks, only other processes are seen."""
    if sys.platform == "win32":
        from meshnode.util.windows.sharing import is_open_for_writing

        return is_open_for_writing(path)
    if not path.is_file():
        return False
    if not HAS_OFD_LOCKS:
        with path.open("rb") as file:
            try:
                os.lockf(file.fileno(), os.F_TEST, 0)
            except BlockingIOError, PermissionError:
                return True
            return False
    descriptor = _open(path)
    try:
        return _holder(descriptor, _WHOLE_FILE) is not None
    finally:
        _idle.append(descriptor)  # closing it now could drop this process's locks
        _close_idle()


def is_being_written(descriptor: int, *, by_any_user: bool) -> bool:
    """Return whether a connection has a database's exclusive lock, or with `by_any_user` any lock. This takes none.

    macOS counts any lock, but only those of other processes. Windows counts only the exclusive one.
    """
    if HAS_OFD_LOCKS:
        wanted = fcntl.F_WRLCK if by_any_user else fcntl.F_RDLCK
        return bool(_FLOCK.unpack(_fcntl(descriptor, fcntl.F_OFD_GETLK, wanted, _DATABASE_IN_USE))[0] != fcntl.F_UNLCK)
    try:
        os.lseek(descriptor, _DATABASE_IN_USE[0], os.SEEK_SET)
        if sys.platform == "win32":
            os.read(descriptor, 1)  # its locks are mandatory
        else:
            os.lockf(descriptor, os.F_TEST, _DATABASE_IN_USE[1])
    except BlockingIOError, PermissionError:
        return True
    return False


def _close_idle() -> None:
    """Close the unused descriptors of files that are no longer locked. Closing others could drop SQLite's locks."""
    for descriptor in _take_idle():
        with suppress(OSError):
            if _holder(descriptor, _WHOLE_FILE) is not None:
                _idle.append(descriptor)
                continue
        _opened.discard(descriptor)
        os.close(descriptor)


def _open(path: Path) -> int:
    """Open a file, reusing an idle descriptor so that they do not pile up."""
    status, idle = path.stat(), _take_idle()
    found = next((each for each in idle if os.path.samestat(os.fstat(each), status)), None)
    _idle.extend(each for each in idle if each != found)
    descriptor = os.open(path, os.O_RDONLY) if found is None else found
    _opened.add(descriptor)
    return descriptor


def _take_idle() -> list[int]:
    taken = []
    with suppress(IndexError):
        while True:
            taken.append(_idle.popleft())
    return taken


def _release(descriptors: list[int], owner_pid: int) -> None:
    if os.getpid() != owner_pid:
        return  # a forked child has closed them already
    for descriptor in descriptors:
        with suppress(OSError):
            _fcntl(descriptor, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, _WHOLE_FILE)
    _idle.extend(descriptors)


def _holder(descriptor: int, span: tuple[int, int]) -> int | None:
    """Return the pid of a process that locks this range (-1 for an OFD lock), or None."""
    kind, *_, pid = _FLOCK.unpack(_fcntl(descriptor, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, span))
    return None if kind == fcntl.F_UNLCK else int(pid)


def _fcntl(descriptor: int, command: int, kind: int, span: tuple[int, int]) -> bytes:
    return bytes(fcntl.fcntl(descriptor, command, _FLOCK.pack(kind, os.SEEK_SET, *span, 0)))


def _close_inherited() -> None:
    """Close a forked child's descriptors. They share the parent's locks, and would keep them if it were killed."""
    _idle.clear()
    while _opened:
        os.close(_opened.pop())


if sys.platform == "linux":
    os.register_at_fork(after_in_child=_close_inherited)
