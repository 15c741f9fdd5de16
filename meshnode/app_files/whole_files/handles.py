"""Open an application's files, without taking a lock on them.

Only SQLite opens and closes them, and its descriptors are borrowed. The application may run in this process, and
closing any other descriptor of a file would drop its POSIX locks.
"""

import os
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from meshnode.app_files.sqlite import access, app_file
from meshnode.app_files.whole_files import pages
from meshnode.errors import BusyError
from meshnode.util import file_use


class ChangedError(BusyError):
    """The files must be read again."""

    def __init__(self) -> None:
        super().__init__("it has changed since it was last read")


class Handle(NamedTuple):
    """An open file, which need not be a database."""

    path: Path  # without symbolic links, as SQLite uses it to name the journal
    db: sqlite3.Connection
    descriptors: list[int]  # that of `db`, and those of other connections in this process; for writing, only one
    status: os.stat_result  # when it was opened
    is_alone: bool = False  # no other program had any file of the unit open

    def read(self, offset: int, size: int) -> bytes:
        if sys.platform == "win32":
            os.lseek(self.descriptors[0], offset, os.SEEK_SET)
            return os.read(self.descriptors[0], size)
        return self.query(lambda descriptor: os.pread(descriptor, size, offset))

    def query[T](self, function: Callable[[int], T]) -> T:
        """Call a function that changes nothing, with a descriptor that stays open meanwhile.

        Nothing tells which one belongs to `db`. Any other may be closed at any time, and its number be used again.
        """
        failure: Exception = ChangedError()
        for descriptor in filter(self._refers_to_file, self.descriptors):
            try:
                result = function(descriptor)
            except OSError as error:
                failure = error
                continue
            if self._refers_to_file(descriptor):
                return result
        raise failure

    def _refers_to_file(self, descriptor: int) -> bool:
        return file_use.is_descriptor_of(descriptor, self.status)

    def header(self) -> bytes:
        return self.read(0, pages.HEADER_BYTES)

    def beside(self, suffix: str) -> Path:
        return Path(f"{self.path}{suffix}")


@contextmanager
def open_all(paths: Iterable[Path], lease_s: float = 0, *, write: bool = False) -> Iterator[dict[Path, Handle]]:
    """Open those of the files that exist. With `write`, raise InUseError if another program has one open.

    If none has, Linux delays any that tries, for at most `lease_s`.
    """
    existing = [each for each in paths if each.exists()]
    is_alone = not any(map(file_use.is_open, existing))
    with ExitStack() as stack:
        handles = {}
        for path in existing:
            db = stack.enter_context(app_file.open_file(path))
            status, descriptors = stack.enter_context(file_use.borrow_descriptors(path, write=write))
            if write and len(descriptors) != 1:  # writing to a number that is used again would damage another file
                raise access.InUseError
            if not descriptors:
                raise ChangedError
            handles[path] = Handle(path.resolve(), db, descriptors, status)
        for seconds in sorted({0, lease_s}):  # first only test them all, so that a running application is not delayed
            is_alone = is_alone and all(stack.enter_context(file_use.lease(each, seconds)) for each in existing)
        if write and not is_alone:
            raise access.InUseError
        yield {path: each._replace(is_alone=is_alone) for path, each in handles.items()}


def is_open(paths: Iterable[Path]) -> bool:
    with open_all(paths) as handles:
        return not all(each.is_alone for each in handles.values())
