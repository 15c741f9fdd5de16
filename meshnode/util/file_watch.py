"""Detect changes to files: writes to a SQLite database, with inotify if available, and saves of a text file.

watchfiles polls its queue of events, so matching this latency would triple an idle node's CPU time for one file.
"""

import asyncio
import ctypes
import os
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, Self

from blake3 import blake3

from meshnode.limits import CAPTURE_POLL_S, CAPTURE_RETRY_S, CONFIG_BYTES
from meshnode.util.private_files import open_file

_EVENTS: Final = 0x2 | 0x40 | 0x80 | 0x200  # IN_MODIFY, IN_MOVED_FROM, IN_MOVED_TO and IN_DELETE of <sys/inotify.h>
_FLAGS: Final = getattr(os, "O_NONBLOCK", 0) | getattr(os, "O_CLOEXEC", 0)  # IN_NONBLOCK, IN_CLOEXEC
_READ_BYTES: Final = 64 * 1024
_DEBOUNCE_S: Final = 0.002  # one commit writes the WAL many times, and other files in the folder may be busy
LOOK_S = 2.0  # polling interval


class DatabaseWatch:
    """Watches a database and its WAL without opening them. Use on one event loop.

    `on_activity` is called soon after a write to one of them. Compare `stamp` then, and at least every `poll_s`.
    """

    def __init__(self, path: Path, on_activity: Callable[[], None]) -> None:
        self._path = path.resolve()
        self._wal = self._path.with_name(self._path.name + "-wal")
        self._on_activity = on_activity
        self._descriptor = -1
        self._resume: asyncio.TimerHandle | None = None

    def __enter__(self) -> Self:
        self._descriptor = _inotify(self._path.parent)
        if self._descriptor >= 0:  # inotify is available
            asyncio.get_running_loop().add_reader(self._descriptor, self._debounce)
        return self

    def __exit__(self, *_exc_info: object) -> None:
        if self._resume is not None:
            self._resume.cancel()
        if self._descriptor >= 0:
            asyncio.get_running_loop().remove_reader(self._descriptor)
            os.close(self._descriptor)

    @property
    def poll_s(self) -> float:
        """The polling interval. With inotify, polling is only a fallback."""
        return CAPTURE_RETRY_S if self._descriptor >= 0 else CAPTURE_POLL_S

    def stamp(self) -> tuple[object, object]:
        return _stamp(self._path), _stamp(self._wal)

    def has_wal(self) -> bool:
        """Return whether the WAL has content, as it does while a program that has written keeps the database open."""
        return _stamp(self._wal) is not None

    def _debounce(self) -> None:
        """Stop watching for a moment after an inotify event, so that a burst of writes is reported once."""
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._descriptor)
        self._resume = loop.call_later(_DEBOUNCE_S, self._report_activity)

    def _report_activity(self) -> None:
        asyncio.get_running_loop().add_reader(self._descriptor, self._debounce)  # first, in case reading fails
        events = os.read(self._descriptor, _READ_BYTES)
        if os.fsencode(self._path.name) in events:  # each names its file, and the WAL's name starts with this one
            self._on_activity()


def database_stamp(path: Path) -> tuple[object, object]:
    """Return a value that changes when a database or its WAL is written or replaced."""
    path = path.resolve()
    return _stamp(path), _stamp(path.with_name(path.name + "-wal"))


def _stamp(path: Path) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return (found.st_ino, found.st_size, found.st_mtime_ns) if found.st_size else None


def _inotify(folder: Path) -> int:
    """Return a descriptor that becomes readable on a write, or -1 if inotify or the folder is unavailable."""
    if sys.platform != "linux":
        return -1
    library = ctypes.CDLL(None, use_errno=True)
    descriptor = int(library.inotify_init1(_FLAGS))
    if descriptor >= 0 and library.inotify_add_watch(descriptor, os.fsencode(folder), _EVENTS) < 0:
        os.close(descriptor)
        return -1
    return descriptor


def stamp_of(path: Path) -> tuple[int, int, int, bytes] | str:
    """Return a value that every save changes, even within one timestamp tick, or why the file cannot be read."""
    try:
        with open_file(path) as file:
            status = os.fstat(file.fileno())
            return status.st_dev, status.st_ino, status.st_size, blake3(file.read(CONFIG_BYTES + 1)).digest()
    except OSError as error:
        return str(error)


async def watch_file(path: Path, settled: Callable[[], Awaitable[None]], *, look_s: float = LOOK_S) -> None:
    """Call `settled` at the start and after every save, until cancelled.

    The file is read in a thread, so a hung disk does not block the event loop.
    """
    previous = reported = None
    while True:
        stamp = await asyncio.to_thread(stamp_of, path)
        if stamp == previous and stamp != reported:  # each version once, after it has stopped changing
            await settled()
            reported = stamp
        previous = stamp
        await asyncio.sleep(look_s)
