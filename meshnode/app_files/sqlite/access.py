"""Stay out of the way of an application that caches its rows, or that fails if it finds its file locked.

Such a file is used only while no other program has it open. Even a read takes a lock, so capture waits too.
"""

import math
import sqlite3
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.kept_connections import KeptConnections
from meshnode.errors import BusyError
from meshnode.model.profiles import Access
from meshnode.store.tables.adopted_files import AdoptedFile, Wait
from meshnode.util import file_use
from meshnode.util.file_watch import database_stamp

IN_USE: Final = "changes to and from it wait until the application has closed it"
EXCLUSIVE_S: Final = 300.0  # how long an exclusive lock is remembered, since it may have been one long transaction


class Timing(NamedTuple):
    quiet_s: float = 1.0  # an application often opens its file again right after closing it
    lease_s: float = 5.0  # the longest that the node delays an application which opens the file


class InUseError(BusyError):
    """Another program has the file open, or had it a moment ago."""

    def __init__(self) -> None:
        super().__init__(IN_USE)


@contextmanager
def open_if_closed(path: Path, lease_s: float) -> Iterator[sqlite3.Connection]:
    """Open a file that no other connection has open. Otherwise raise InUseError, without having taken a lock.

    On Linux, a file lease then delays other programs that open it, for at most `lease_s`.
    """
    if file_use.is_open(path):
        raise InUseError
    with app_file.open_file(path) as db, file_use.lease(path, lease_s) as is_alone:
        if not is_alone:
            raise InUseError
        yield db


def must_be_closed(file: AdoptedFile) -> bool:
    """Return whether the file's profile allows use only while it is closed, or its sync is waiting for that."""
    return file.options.profile.access is Access.WHEN_CLOSED or file.state.wait is Wait.CLOSE


def open_adopted(path: Path, file: AdoptedFile) -> AbstractContextManager[sqlite3.Connection]:
    """Open a file outside a round. Raises InUseError."""
    return open_if_closed(path, Timing().lease_s) if must_be_closed(file) else app_file.open_file(path)


class FileAccess:
    """Decides when the rounds of one file may open it."""

    def __init__(self, path: Path, timing: Timing) -> None:
        self.is_alone = False  # the latest round needed the file closed
        self.kept = KeptConnections(path)
        self._path = path
        self._timing = timing
        self._exclusive_until = -math.inf
        self._is_open = False
        self._stamp: object = None  # the file's inode, size and mtime when last seen, to notice writes
        self._since = -math.inf  # when the file was first seen open, or closed with this stamp

    @property
    def quiet_in_s(self) -> float | None:
        """How much longer the file must stay closed and unchanged, or None if it is open."""
        return None if self._is_open else max(0.0, self._since + self._timing.quiet_s - time.monotonic())

    def open(self, access: Access) -> AbstractContextManager[sqlite3.Connection]:
        """Open the file for one sync round. `LIVE` access may share it with the application. Raises InUseError."""
        # If the application locks it exclusively, even a `LIVE` file must wait. Check whether it still does.
        if access is Access.LIVE and self._is_open and time.monotonic() >= self._since + self._timing.quiet_s:
            self._check_still_exclusive()
        self.is_alone = access is Access.WHEN_CLOSED or time.monotonic() < self._exclusive_until
        if self.is_alone:
            self.kept.close()
        return self._open_when_quiet() if self.is_alone else self._open_shared()

    @contextmanager
    def _open_shared(self) -> Iterator[sqlite3.Connection]:
        """Open the file alongside the application. If it is locked, check whether it must be closed from now on."""
        self._is_open, self._stamp, self._since = False, None, -math.inf
        try:
            with self.kept.open() as db:
                yield db
        except BusyError:
            self._check_lock()
            raise

    @contextmanager
    def _open_when_quiet(self) -> Iterator[sqlite3.Connection]:
        with ExitStack() as stack:
            stack.callback(self._remember_stamp)  # after closing, so that the node's own writes do not count
            try:
                db = stack.enter_context(open_if_closed(self._path, self._timing.lease_s))
            except InUseError:
                self._observe(is_open=True)
                raise
            self._observe(is_open=False)
            if self.quiet_in_s:
                raise InUseError
            yield db

    def _observe(self, *, is_open: bool) -> None:
        """Restart the quiet period if the file was opened or closed, or was written between two looks."""
        was_written = not is_open and self._stamp not in (None, database_stamp(self._path))
        if was_written or is_open != self._is_open:
            self._is_open, self._since = is_open, time.monotonic()

    def _remember_stamp(self) -> None:
        self._stamp = database_stamp(self._path)

    def _check_still_exclusive(self) -> None:
        """Test again whether the program that has the file open locks out readers, so that sync resumes if not."""
        try:
            with open_if_closed(self._path, 0):
                pass
        except InUseError:
            self._check_lock()

    def _check_lock(self) -> None:
        """Note whether the program that has the file open keeps out readers. In WAL mode, no transaction does."""
        try:
            with app_file.open_file(self._path, 0) as db:
                app_file.schema_version(db)
        except BusyError:
            self._exclusive_until = time.monotonic() + EXCLUSIVE_S
            self._observe(is_open=True)
        else:
            self._exclusive_until = -math.inf
