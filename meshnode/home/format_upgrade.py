"""Read a database of an older format without changing it.

A read-only command must not migrate the file: an older program may still be using it, and the disk may be read-only.
It reads a temporary copy instead, migrated by the same code that will later migrate the file.
"""

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

from meshnode.engine.conflicts import repeats
from meshnode.errors import StoreError
from meshnode.home.database_file import DatabaseFile
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.connection import connect
from meshnode.store.sqlite.database import Tx, no_fault, read_text
from meshnode.store.sqlite.reader import Reader

_REUSE_FACTOR: Final = 10  # a copy is kept this many times as long as it took, so a busy writer cannot stall reads


def in_current_format(file: DatabaseFile) -> DatabaseFile:
    """Return `file`, or if its format is older, a wrapper whose readers see the current format."""
    with closing(file.reader(immutable=file.is_immutable)) as reader, reader.snapshot() as tx:
        return _OlderFile(file.path, file.sqlite, file.key) if migrations.is_older(tx) else file


def is_older(file: DatabaseFile) -> bool:
    """Return whether `in_current_format` returned a wrapper."""
    return isinstance(file, _OlderFile)


class _OlderFile(DatabaseFile):
    def reader(self, *, immutable: bool = False, mode: str = "ro") -> Reader:
        return _MigratingReader(self, immutable=immutable or self.is_immutable)


class _MigratingReader(Reader):
    """Takes snapshots from a migrated copy, renewed when the file changes, until the file itself is migrated."""

    def __init__(self, file: DatabaseFile, *, immutable: bool) -> None:
        super().__init__(file.path, sqlite=file.sqlite, key=file.key, immutable=immutable)
        self._file = file
        self._copy: Any = None
        self._copied_version: int | None = None
        self._reuse_until = 0.0

    @contextmanager
    def snapshot(self) -> Iterator[Tx]:
        with super().snapshot() as tx:
            if not migrations.is_older(tx):
                self._discard_copy()
                yield tx
                return
            (version,) = tx.execute("PRAGMA data_version").fetchone()
            # Copying is slow, so a stale copy is reused for a multiple of the time that it took to make.
            if self._copy is None or (version != self._copied_version and time.monotonic() >= self._reuse_until):
                self._make_copy()
                self._copied_version = version
            yield Tx(self._copy, no_fault)

    def close(self) -> None:
        self._discard_copy()
        super().close()

    def _make_copy(self) -> None:
        self._discard_copy()
        file, started = self._file, time.monotonic()
        try:
            # An empty name gives a private database that disappears even if the process is killed.
            self._copy = connect(file.sqlite, "", file.key, isolation_level=None, check_same_thread=False)
            self._copy.text_factory = read_text
            self._connection.backup(self._copy)
            migrations.migrate(tx := Tx(self._copy, no_fault))
            repeats.join_all(tx)
            tx.execute("PRAGMA query_only = ON")
        except file.sqlite.Error as error:
            self._discard_copy()
            raise StoreError(
                f"the database {file.path} has an older format, and a temporary copy could not be upgraded ({error}): "
                "run `meshnode up` to upgrade it in place"
            ) from error
        finished = time.monotonic()
        self._reuse_until = finished + _REUSE_FACTOR * (finished - started)

    def _discard_copy(self) -> None:
        if self._copy is not None:
            self._copy.close()
            self._copy = None
