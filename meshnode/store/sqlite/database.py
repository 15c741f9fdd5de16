"""The write connection: one per node, used by one thread, with one transaction per batch of work."""

import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, Protocol, cast

from meshnode.errors import BusyError, StoreError
from meshnode.store.sqlite.connection import (
    allow_schema_edits,
    connect,
    copy_pages,
    map_sqlite_error,
    rekey,
    set_wal_limit,
    unreadable_error,
    vacuum_on_disk,
    wal_limit_mib,
)
from meshnode.store.sqlite.query_cache import Parameters, QueryCache, Rows
from meshnode.util.file_guard import FileGuard, LockFiles, no_locks

Fault = Callable[[str], None]
"""A fault injection hook, called before each statement or named step. Tests raise from it to simulate a crash."""

_STATEMENT_CACHE = 512  # prepared statements kept by each connection
_SQLITE_BUSY = 5
_BEGIN_ATTEMPTS = 100  # one fails only if the write lock is dropped in the instant after BEGIN
CACHE_KIB = 20 * 1024  # page cache; a batch of scattered rows overflows SQLite's default of 2 MiB
BUSY_MS = 10_000  # milliseconds to wait for another process's write transaction

_PROGRESS_STEPS = 1000  # SQLite VM steps between calls of a progress handler

GUARD_PREFIX = "meshnode_guard_"  # of the triggers in store/tables/write_guards.py
_SQLITE_OK, _SQLITE_IGNORE, _SQLITE_SELECT = 0, 2, 21  # authorizer codes


def no_fault(_point: str) -> None:
    """Inject no faults. This is the production hook."""


@dataclass(frozen=True, slots=True)
class Timing:
    """Injected time functions for measuring transactions. The defaults do nothing."""

    now: Callable[[], float] = lambda: 0.0  # seconds, monotonic
    committed: Callable[[float, float], None] = lambda worked_s, synced_s: None  # seconds before and during COMMIT


class UnreadableText(bytes):
    """The raw bytes of a TEXT value that is not valid UTF-8, which SQLite lets applications store."""

    __slots__ = ()


def read_text(data: bytes) -> str | UnreadableText:
    """Decode a TEXT value without failing the whole row on invalid UTF-8."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return UnreadableText(data)


def open_connection(sqlite: ModuleType, target: str, key: bytes | None, **options: Any) -> Any:
    """Open a connection with explicit transactions, for one thread at a time."""
    connection = connect(
        sqlite,
        target,
        key,
        isolation_level=None,
        check_same_thread=False,
        cached_statements=_STATEMENT_CACHE,
        **options,
    )
    connection.text_factory = read_text
    connection.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
    return connection


class Queryable(Protocol):
    """A transaction or connection that can run read queries."""

    def execute(self, sql: str, parameters: Sequence[Any] = ..., /) -> Any:
        """Run one statement and return its cursor."""


class Tx:
    """An open transaction. All of the node's statements go through it."""

    __slots__ = (
        "_connection",
        "_fault",
        "adopted",
        "blobs_touched",
        "cache",
        "files_touched",
        "log_touched",
        "manifest_touched",
        "only_reads",
        "queries",
        "status_touched",
    )

    def __init__(
        self, connection: Any, fault: Fault, queries: QueryCache | None = None, *, only_reads: bool = False
    ) -> None:
        self._connection = connection
        self._fault = fault
        self.queries = queries  # only write transactions have one
        self.only_reads = only_reads  # so it sees only what has been committed
        self.cache: dict[str, Any] = {}  # a reader keeps it between snapshots, so entries may be outdated
        self.adopted: frozenset[int] = frozenset()  # the tables that an adopted file shows
        self.blobs_touched = False  # whether the blobs to download or to serve may have changed
        self.files_touched = False  # whether an adopted file may have something new to show
        self.log_touched = False  # whether existing log rows were changed or deleted
        self.status_touched = False  # whether a conflict, a schema record, a file's state or this device's name changed
        self.manifest_touched = False  # whether anything that store/tables/manifest.py copies has changed

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Any:
        self._fault(sql)
        cursor = self._connection.execute(sql, parameters)
        if self.queries is not None:
            self.queries.executed(sql, cursor)
        return cursor

    def fetch_all(self, sql: str, parameters: Sequence[Any] = ()) -> list[Any]:
        """Return a SELECT's rows. The module decodes text faster than `read_text`, which is needed only if it fails."""
        self._connection.text_factory, lenient = str, self._connection.text_factory
        try:
            return cast("list[Any]", self.execute(sql, parameters).fetchall())
        except Exception as error:
            if "Could not decode" not in str(error):
                raise
        finally:
            self._connection.text_factory = lenient
        return cast("list[Any]", self.execute(sql, parameters).fetchall())

    def executemany(self, sql: str, rows: Iterable[Sequence[Any]], kept: str = "") -> Any:
        self._fault(sql)
        cursor = self._connection.executemany(sql, rows)
        if self.queries is not None:
            self.queries.executed(sql, cursor, kept)
        return cursor

    def write_through(self, sql: str, rows: Rows, query: str, changed: Mapping[Parameters, Rows]) -> None:
        """Run `executemany`, and update a cached query in place. `changed` must have every result that changes."""
        self.executemany(sql, rows, query)
        if self.queries is not None:
            self.queries.store(query, changed)

    def define(
        self, collations: Mapping[str, Callable[[str, str], int]], functions: Mapping[str, Callable[..., Any]]
    ) -> None:
        """Register pure SQL functions, and collations that go with them, unless the connection has the functions."""
        defined = self.cache.setdefault(__name__, set())
        if not functions.keys() <= defined:  # the writer's transactions do not share a cache
            defined.update(row[0] for row in self._connection.execute("PRAGMA function_list"))
        if not functions.keys() <= defined:
            for name, function in functions.items():
                self._connection.create_function(name, -1, function)
            for name, compare in collations.items():
                self._connection.create_collation(name, compare)
            defined.update(functions)

    def allow_schema_edits(self) -> None:
        """Let `writable_schema` take effect. Raises StoreError if the connection cannot leave defensive mode."""
        allow_schema_edits(self._connection)

    @contextmanager
    def interrupting(self, should_stop: Callable[[], bool]) -> Iterator[None]:
        """Abort the enclosed statements once `should_stop` returns true."""
        self._connection.set_progress_handler(should_stop, _PROGRESS_STEPS)
        try:
            yield
        finally:
            self._connection.set_progress_handler(None, 0)

    def interrupt(self) -> None:
        """Abort the running statement. Any thread may call this."""
        self._connection.interrupt()

    @contextmanager
    def authorizer(self, allow: Callable[..., int]) -> Iterator[None]:
        """Let an authorizer decide which of the enclosed statements may run. Not for the writer, which has its own."""
        self._connection.set_authorizer(allow)
        try:
            yield
        finally:
            self._connection.set_authorizer(None)

    @property
    def active(self) -> bool:
        """Whether the transaction is still open: a trigger's RAISE(ROLLBACK), or a full disk, ends it early."""
        return bool(self._connection.in_transaction)

    @contextmanager
    def savepoint(self, name: str = "meshnode_inner") -> Iterator[None]:
        """Roll back only the enclosed statements if the block raises."""
        self.execute(f"SAVEPOINT {name}")
        try:
            yield
        except BaseException:
            if self.active:  # some errors have already rolled back the whole transaction
                self._connection.execute(f"ROLLBACK TO {name}")
                self._connection.execute(f"RELEASE {name}")
            if self.queries is not None:
                self.queries.clear()
            raise
        self.execute(f"RELEASE {name}")


def fetch_cached(tx: Queryable, query: str, parameters: Parameters = ()) -> Rows:
    """Return the rows of a small query, from memory if the writer has read them before (`query_cache`)."""
    cache = tx.queries if isinstance(tx, Tx) else None
    rows = None if cache is None else cache.get(query, parameters)
    if rows is None:
        rows = tuple(tx.execute(query, parameters))
        if cache is not None:
            cache.store(query, {parameters: rows})
    return rows


class Database:
    """The write connection, using WAL and `synchronous=FULL` so that every ack follows an fsync (protocol §8).

    `sqlite` is the DB-API module: sqlite3, or SQLCipher together with `key`. Raises StoreError if the file is unusable.
    """

    _wal_mib = 0  # the WAL size limit in effect
    # The rows that finished transactions have written. Any thread may read it, unlike the connection's own count: that
    # waits for the running statement while holding the GIL, which the statement's authorizer needs.
    total_changes = 0

    def __init__(
        self,
        path: Path,
        *,
        sqlite: ModuleType,
        key: bytes | None = None,
        fault: Fault = no_fault,
        timing: Timing = Timing(),  # frozen
        lock_files: LockFiles = no_locks,
    ) -> None:
        self.path = path
        self._timing = timing
        self._lock_files = lock_files
        self.sqlite = sqlite
        self._key = key
        # The rows written up to the last commit. Any thread may read this, whereas asking the connection would wait for
        # its running statement while holding the GIL, which that statement may need.
        self.total_changes = 0
        self._fault = fault
        try:
            self._connection = open_connection(sqlite, str(path), key)
            self._connection.execute("PRAGMA journal_mode = WAL")
            self._connection.execute("PRAGMA synchronous = FULL")
            self._connection.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
            self._connection.execute("PRAGMA foreign_keys = OFF")  # protocol §5: rows arrive in any order
            self._connection.set_authorizer(skip_write_guards)
            self._queries = QueryCache(self._connection)
            self._guard = self._guard_files()
            self._limit_wal()
        except sqlite.DatabaseError as error:
            raise unreadable_error(path, error, key) from error

    def _guard_files(self) -> FileGuard:
        """Lock the database's files, and record their identity so that a later replacement is noticed."""
        self._connection.execute("PRAGMA schema_version").fetchall()  # the first read creates the WAL
        return FileGuard(self.path, self._lock_files)

    @contextmanager
    def transaction(self) -> Iterator[Tx]:
        """Run a transaction that is durably committed when the block ends, or rolled back if it raises.

        Raises StoreError if the database or disk fails, and BusyError if another program holds the lock.
        """
        tx = Tx(self._connection, self._fault, self._queries)
        try:
            self._begin(tx)
            begun = self._timing.now()
            yield tx
            done = self._timing.now()
            self._check_files()
            self._limit_wal()
            tx.execute("COMMIT")
            self.total_changes = self._connection.total_changes
            self._check_files()  # only a check after the commit proves that it can be found again
            self._timing.committed(done - begun, self._timing.now() - done)
        except BaseException as error:
            _release_cursors(error)
            self._queries.clear()
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            if isinstance(error, self.sqlite.Error):
                raise _store_error(self.path, error) from error
            raise
        finally:
            self._guard.unlock_writer()
            self.total_changes = self._connection.total_changes

    def _begin(self, tx: Tx) -> None:
        """Begin a write transaction, and back SQLite's lock with one that closing the file elsewhere cannot drop.

        POSIX drops a process's locks on a file whenever any of its threads closes that file, for example after copying
        it. If that happens before the second lock is taken, begin again.
        """
        for _ in range(_BEGIN_ATTEMPTS):
            tx.execute("BEGIN IMMEDIATE")
            if self._guard.lock_writer():
                self._queries.begin()
                return
            # Nothing was written. ROLLBACK would make SQLite treat its stale page cache as current.
            self._connection.execute("COMMIT")
            self._guard.unlock_writer()
        raise BusyError(f"cannot keep the database {self.path} locked: stop copying its files, and try again")

    def _limit_wal(self) -> None:
        if (mib := wal_limit_mib(self._guard.database_bytes)) != self._wal_mib:
            set_wal_limit(self._connection, mib)
            self._wal_mib = mib

    def _check_files(self) -> None:
        """Roll back and raise StoreError if a file of the database was deleted, moved or replaced."""
        displaced = self._guard.displaced()
        if displaced is None:
            return
        with suppress(self.sqlite.Error):
            self._connection.rollback()
            self._guard.unlock_writer()
            if self._guard.has_orphaned_wal():
                # Save earlier commits, and leave no frames that could be replayed into a different database.
                self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        raise StoreError(
            f"{displaced} was deleted, moved or replaced while the database was open, so writes cannot be confirmed: "
            "restart the node or application. To copy a running node, use `meshnode backup`"
        )

    @contextmanager
    def snapshot(self) -> Iterator[Tx]:
        """Open a read snapshot between write transactions, reusing this connection's page cache."""
        self._connection.execute("BEGIN")
        try:
            yield Tx(self._connection, no_fault)
        except BaseException as error:
            _release_cursors(error)
            raise
        finally:
            self._connection.rollback()

    def disable_fsync(self) -> None:
        """Stop waiting for fsync. A power cut may undo the latest commits, so use this only for reproducible data."""
        self._connection.execute("PRAGMA synchronous = NORMAL")

    @contextmanager
    def unsynced(self) -> Iterator[None]:
        """Commit without fsync inside the block. A power cut may undo such commits until a normal one follows."""
        self.disable_fsync()
        try:
            yield
        finally:
            self._connection.execute("PRAGMA synchronous = FULL")

    def overwrite_deleted(self) -> None:
        """Make later deletes overwrite the freed space."""
        self._connection.execute("PRAGMA secure_delete = ON").fetchall()

    def rewrite(self) -> None:
        """Run VACUUM so that no page contains deleted data.

        `secure_delete` is not enough, because rows that moved between pages leave copies in free space. VACUUM needs
        time and temporary disk space in proportion to the database. The old pages remain in the file until `empty_wal`
        overwrites them. On failure, raises StoreError and loses nothing.
        """
        self._check_files()
        self._queries.clear()  # VACUUM changes the schema version
        try:
            self._fault("VACUUM")  # lets tests inject an error
            # An encrypted connection keeps temporary data in memory, where VACUUM's copy may not fit.
            with nullcontext() if self._key is None else vacuum_on_disk(self._connection):
                self._connection.execute("VACUUM")
        except self.sqlite.Error as error:
            raise StoreError(
                f"the deleted data is gone from the tables, but not yet from the file {self.path}: {error}; the "
                "node will try again"
            ) from error

    def checkpoint(self) -> None:
        """Copy what the WAL holds into the database, without waiting for readers. A failure leaves it for later."""
        with suppress(self.sqlite.Error, StoreError):
            self._check_files()
            self._connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()

    def empty_wal(self, wait_ms: int | None = None) -> None:
        """Checkpoint and truncate the WAL. Raises BusyError if another program is still reading after `wait_ms`."""
        self._check_files()
        usual_timeout_ms = self._connection.execute("PRAGMA busy_timeout").fetchone()[0]
        try:
            self._fault("PRAGMA wal_checkpoint")  # lets tests inject an error
            self._connection.execute(f"PRAGMA busy_timeout = {usual_timeout_ms if wait_ms is None else wait_ms}")
            busy = self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]
        except self.sqlite.Error as error:
            raise StoreError(
                f"the deleted data is gone from the tables, but remains in old pages of the database {self.path}: "
                f"{error}; the node will try again"
            ) from error
        finally:
            self._connection.execute(f"PRAGMA busy_timeout = {usual_timeout_ms}")
        if busy:
            raise BusyError(
                "the deleted data is gone from the tables, but remains in old pages while another program reads "
                f"the database {self.path}: close it, and the node will try again"
            )

    def copy_into(self, path: Path) -> None:
        """Copy the database into an empty file. Raises StoreError."""
        copy_pages(self.sqlite, self._connection, path, self._key)

    def rekey(self, key: bytes) -> None:
        """Change an encrypted database's key. On failure, raises StoreError and the old key stays valid."""
        try:
            rekey(self._connection, key)
        except self.sqlite.Error as error:
            raise _store_error(self.path, error) from error
        self._key = key

    def close(self) -> None:
        with suppress(StoreError):
            self._check_files()
            # Unlocking lets SQLite checkpoint and delete the WAL, which it must not do to another writer's files.
            self._guard.close()
        self._connection.close()
        self._guard.close()  # the guard's descriptors can be closed only after the connection


def skip_write_guards(action: int, _table: object, _column: object, _database: object, trigger: str | None) -> int:
    """Leave out the SELECT with which a guard raises. SQLite asks when it prepares a statement, not for each row."""
    if action == _SQLITE_SELECT and trigger is not None and trigger.startswith(GUARD_PREFIX):
        return _SQLITE_IGNORE
    return _SQLITE_OK


def _release_cursors(error: BaseException) -> None:
    """Clear the locals in an error's traceback, so that keeping the error does not keep cursors open.

    An open cursor pins its snapshot, which would block this connection as soon as another program writes.
    """
    seen: BaseException | None = error
    while seen is not None:
        traceback.clear_frames(seen.__traceback__)
        seen = seen.__cause__ or seen.__context__


def _store_error(path: Path, error: Exception) -> StoreError:
    """Translate a failed transaction's error. The low byte of an extended error code is its primary code."""
    if getattr(error, "sqlite_errorcode", 0) & 0xFF == _SQLITE_BUSY or "locked" in str(error):
        return BusyError(f"the database {path} is locked by another program: close that program, or try again")
    return map_sqlite_error(path, f"a transaction on the database {path} failed and was rolled back", error)
