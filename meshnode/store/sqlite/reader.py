"""Read-only connections for other threads and processes. They do not block the writer."""

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from types import ModuleType
from typing import Any, Literal

from meshnode.errors import NoRoomError, NotAllowedError, NotFoundError, StoreError
from meshnode.model.collations import Collation, define_collations
from meshnode.store.sqlite.connection import copy_pages, map_sqlite_error, unreadable_error
from meshnode.store.sqlite.database import Tx, no_fault, open_connection
from meshnode.util.sqlite_uri import sqlite_uri

# Authorizer return codes and action codes (https://www.sqlite.org/c3ref/c_alter_table.html).
_OK, _DENY = 0, 1
_PRAGMA = 19
_READ = 20
_SELECT = 21
_UPDATE = 23
_FUNCTION = 31
_READING = frozenset({_READ, _SELECT, _FUNCTION, 33})  # the last is RECURSIVE
_WRITING = frozenset({9, 18, _UPDATE})  # DELETE and INSERT
_VIRTUAL_TABLE_PRAGMAS = frozenset({"data_version", "page_size"})  # which full-text indexes and R*Trees read
_LIMIT_LENGTH = 0  # SQLITE_LIMIT_LENGTH
_PROGRESS_STEPS = 20_000  # SQLite VM steps between deadline checks: a few milliseconds


class _Snapshot:
    """A connection's read transaction. With `contextmanager`, it would cost more than a query by key."""

    def __init__(self, connection: Any, path: Path, sqlite: ModuleType) -> None:
        self._connection, self._path, self._sqlite = connection, path, sqlite
        self._tx = Tx(connection, no_fault, only_reads=True)

    def __enter__(self) -> Tx:
        try:
            self._connection.execute("BEGIN")
        except self._sqlite.Error as error:
            raise self._unreadable(error) from error
        return self._tx

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if self._connection.in_transaction:  # some errors end the transaction by themselves
                self._connection.execute("ROLLBACK")
        except self._sqlite.Error as failure:
            error = failure
        if isinstance(error, Exception) and isinstance(error, self._sqlite.Error):
            raise self._unreadable(error) from error

    def _unreadable(self, error: Exception) -> Exception:
        return map_sqlite_error(self._path, f"the database {self._path} cannot be read", error)


class Reader:
    """A read-only connection for one thread at a time. Raises StoreError if the file cannot be read.

    Pass `immutable` for a standalone file with no writers, to bypass the WAL. With the `mode` "rw", it empties the WAL
    if it is the last connection to close. `prepare` is called with the new connection.
    """

    def __init__(
        self,
        path: Path,
        *,
        sqlite: ModuleType,
        key: bytes | None = None,
        immutable: bool = False,
        mode: Literal["ro", "rw"] = "ro",
        collations: Mapping[str, Collation] | None = None,
        prepare: Callable[[Any], None] | None = None,
    ) -> None:
        if not path.exists():
            raise NotFoundError(f"there is no database {path}")
        self._sqlite = sqlite
        self._path = path
        self._key = key
        try:
            uri = sqlite_uri(path, mode, immutable=immutable)
            self._connection = open_connection(sqlite, uri, key, uri=True)
            define_collations(self._connection, collations or {})
            if prepare:
                self._prepare(prepare)
            self._connection.execute("PRAGMA query_only = ON")
        except sqlite.DatabaseError as error:
            raise unreadable_error(path, error, key) from error
        self._snapshot = _Snapshot(self._connection, path, sqlite)

    def _prepare(self, prepare: Callable[[Any], None]) -> None:
        try:
            prepare(self._connection)
        except BaseException:
            self.close()
            raise

    def snapshot(self) -> AbstractContextManager[Tx]:
        """Run the enclosed queries on one snapshot. Keep it short, because the WAL grows while it is open."""
        return self._snapshot

    def copy_into(self, path: Path, progress: Callable[[int, int], object]) -> None:
        """Copy the database into an empty file, reporting progress in bytes. Raises StoreError."""
        copy_pages(self._sqlite, self._connection, path, self._key, progress)

    def quick_check(self, most: int, late: Callable[[], bool]) -> tuple[list[str], bool]:
        """Return up to `most` integrity problems, and whether the check finished before `late()` became true.

        Raises StoreError if another program holds the lock.
        """
        found: list[str] = []
        self._connection.set_progress_handler(lambda: int(late()), _PROGRESS_STEPS)
        try:
            for (line,) in self._connection.execute(f"PRAGMA quick_check({int(most)})"):
                found.append(str(line))
        except self._sqlite.Error as error:
            if late():  # the progress handler has interrupted the check
                return found, False
            if "locked" in str(error):
                raise StoreError(f"the database {self._path} is locked by another program: {error}") from error
            mapped = map_sqlite_error(self._path, f"the database {self._path} cannot be read", error)
            if isinstance(mapped, NoRoomError | NotAllowedError):  # a full disk or a missing permission is not damage
                raise mapped from error
            found.append(str(error))  # some damage aborts the check instead of being reported as a row
        finally:
            self._connection.set_progress_handler(None, 0)
        return [line for line in found if line != "ok"], True

    def limit_values(self, size: int) -> None:
        """Make a statement fail before it builds a text or blob of more than `size` bytes, unless SQLCipher runs it."""
        if self._key is None:
            self._connection.setlimit(_LIMIT_LENGTH, size)

    def abort_when(self, should_stop: Callable[[], bool]) -> None:
        """Abort a long statement once `should_stop` returns true. It is asked rarely, since that takes the GIL."""
        self._connection.set_progress_handler(should_stop, 10 * _PROGRESS_STEPS)

    def interrupt(self) -> None:
        self._connection.interrupt()

    def close(self) -> None:
        self._connection.close()


def select(tx: Tx, sql: str, parameters: Any, reads: set[str], denied_functions: Collection[str] = ()) -> Any:
    """Run an arbitrary SELECT and return its cursor, adding the tables that it reads to `reads`.

    Any other statement raises the module's DatabaseError with the message "not authorized". A virtual table compiles
    its own statements when it is opened, including the writes that a SELECT will never run. Those are allowed, so `tx`
    must be a `Reader`'s, on which no write can run.
    """
    first_action = None

    def allow(action: int, table: str | None, name: str | None, database: str | None, _by: str | None) -> int:
        nonlocal first_action
        first_action = first_action or action
        if action == _FUNCTION and name in denied_functions:
            return _DENY
        if action == _READ and table is not None:
            reads.add(table)
        if action == _PRAGMA:
            return _OK if table in _VIRTUAL_TABLE_PRAGMAS and database and name is None else _DENY
        if action in _WRITING:  # opening a virtual table always compiles an update of the schema
            return _OK if first_action == _SELECT or (action, table) == (_UPDATE, "sqlite_master") else _DENY
        return _OK if action in _READING else _DENY

    with tx.authorizer(allow):
        return tx.execute(sql, parameters)
