"""An SQLite connection that records the boundary of each commit in the file, and otherwise acts like sqlite3's.

It does not wait for the node, except as `new_tables.py` says. It steps in at two points:

- Before a transaction, it buffers its unfinished reads and prepares any new table. A read holds a snapshot, on which
  SQLite refuses to write once the node has written another device's change.
- Before a commit, it adds the boundary. A statement that would commit by itself gets a transaction for that.
"""

from __future__ import annotations

import sqlite3
import threading
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import lru_cache, partial
from itertools import islice
from typing import Any, ClassVar, Final, Self
from weakref import WeakSet

from meshnode.errors import MeshError
from meshnode.features.app_files import sql_text
from meshnode.features.app_files.commits import Recorder
from meshnode.model.collations import define_collations
from meshnode.node.database.drops import run_drop
from meshnode.node.database.own_file import OwnFile
from meshnode.store.sqlite.connection import flush_fully

BUFFERED_ROWS: Final = 250_000  # a cursor with more rows left keeps its snapshot
_WRITES: Final = ("INSERT", "UPDATE", "DELETE", "REPLACE")  # sqlite3 begins an implicit transaction for these
_LEGACY: Final = -1  # the `autocommit` mode in which `isolation_level` applies, and the only one before Python 3.12


class Connection(sqlite3.Connection):
    """A connection to `file`, which a subclass sets."""

    file: ClassVar[OwnFile]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._lock = threading.RLock()  # keeps other threads' statements out of the steps that are added here
        self._reading: WeakSet[_Cursor] = WeakSet()
        self._recorder: Recorder | None = None
        self._begun_by = ""  # the verb of the transaction's first statement; empty until there is one
        self._has_only_read = True
        self._earlier_changes = 0  # `total_changes` when it began
        self._block: object | None = None  # the migration block that was running at the last statement
        self._had_foreign_keys = True  # before that block
        with self._outside_transaction() as plain:
            flush_fully(plain).execute("PRAGMA foreign_keys = ON")
        self._report_closed = self.file.add_connection(self)
        define_collations(self, self.file.for_reading().collations)
        if self.file.setup:
            try:
                self.file.setup(self)
            except BaseException:
                self.close()
                raise

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        return super().cursor(_recording(factory) if isinstance(factory, type) else factory)

    # The inherited methods would bypass `cursor` and `commit`.

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        return super().cursor(_Cursor).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> sqlite3.Cursor:
        return super().cursor(_Cursor).executemany(sql, parameters)

    def executescript(self, sql: str, /) -> sqlite3.Cursor:
        return super().cursor(_Cursor).executescript(sql)

    def __exit__(self, *error: Any) -> Any:
        with self._ending(commits=error[0] is None):
            return super().__exit__(*error)

    def commit(self) -> None:
        with self._ending(commits=True):
            super().commit()

    def rollback(self) -> None:
        with self._ending(commits=False):
            super().rollback()

    def blobopen(self, *args: Any, **options: Any) -> sqlite3.Blob:
        self._prepare_for("UPDATE")
        return super().blobopen(*args, **options)

    def close(self) -> None:
        self.file.readers.close()  # the application may be about to move the file
        with suppress(sqlite3.Error):  # a cursor in a traceback would keep the transaction and its lock
            sqlite3.Cursor(self).execute("ROLLBACK")
        super().close()
        self._report_closed()

    @property
    def _mode(self) -> int:
        return getattr(self, "autocommit", _LEGACY)

    @contextmanager
    def _outside_transaction(self) -> Iterator[sqlite3.Cursor]:
        """Leave the unused transaction that `autocommit=False` keeps open. Yield a cursor without a row factory."""
        plain = sqlite3.Cursor(self)
        if was_open := self.in_transaction:
            plain.execute("COMMIT")
        try:
            yield plain
        finally:
            if was_open:
                plain.execute("BEGIN")

    def _prepare_for(self, verb: str, *, watch: bool = True) -> None:
        """Get ready for a statement, if it is the first of its transaction. `watch` is as for `OwnFile.begin`."""
        is_read = verb == "SELECT"
        if self.in_transaction and not self._may_begin_again():
            self._has_only_read &= is_read
            return
        self._recorder, self._begun_by, self._earlier_changes = None, verb, self.total_changes
        self._has_only_read = is_read
        may_write_rows = self.in_transaction or verb in (*_WRITES, "WITH", "BEGIN", "SAVEPOINT")
        if is_read and not may_write_rows and self._block is self.file.shared.block:
            return
        with self._outside_transaction() as plain:
            for cursor in list(self._reading):
                self._reading.discard(cursor)
                cursor._buffer(BUFFERED_ROWS)
            self._follow_block(plain)
            if may_write_rows:
                with suppress(MeshError, sqlite3.Error):  # the node reports its own problems with the file
                    self._recorder = self.file.begin(plain, watch=watch)

    def _may_begin_again(self) -> bool:
        """Return whether the transaction is one that `autocommit=False` has opened, and that is still unused.

        One that has only read counts too if it would reach into or out of a migration block.
        """
        if self._mode is not False or self.total_changes != self._earlier_changes:
            return False
        return not self._begun_by or (self._has_only_read and self._block is not self.file.shared.block)

    def _follow_block(self, plain: sqlite3.Cursor) -> None:
        """Turn foreign keys off in a migration block, and restore them after it.

        Each connection does this at its next statement, because the block's thread may not be allowed to use it.
        """
        block = self.file.shared.block
        if block is self._block:
            return
        if self._block is None:
            self._had_foreign_keys = plain.execute("PRAGMA foreign_keys").fetchall() == [(1,)]
        plain.execute(f"PRAGMA foreign_keys = {block is None and self._had_foreign_keys:d}")
        self._block = block

    @contextmanager
    def _ending(self, *, commits: bool) -> Iterator[None]:
        with self._lock:
            if commits:
                self._record_boundary()
            yield
            if self._mode is not True:  # in which `commit` and `rollback` do nothing
                self._recorder, self._begun_by, self._earlier_changes = None, "", self.total_changes

    def _commits_by_itself(self, verb: str) -> bool:
        """Return whether a statement needs a boundary, but would have no transaction in which to add it."""
        begins_implicitly = verb != "WITH" and self._mode == _LEGACY and self.isolation_level is not None
        return bool(self._recorder) and verb in (*_WRITES, "WITH") and not (self.in_transaction or begins_implicitly)

    @contextmanager
    def _own_transaction(self) -> Iterator[None]:
        plain = sqlite3.Cursor(self).execute("BEGIN")
        try:
            yield
        finally:
            try:
                if self.in_transaction:  # even after an error, because OR FAIL keeps the rows before it
                    self._record_boundary()
                    plain.execute("COMMIT")
            finally:
                if self.in_transaction:  # as when a deferred foreign key has failed
                    with suppress(sqlite3.Error):
                        plain.execute("DELETE FROM main.meshnode_commits WHERE 0")  # resets `changes()`
                    plain.execute("ROLLBACK")

    def _record_boundary(self) -> None:
        recorder, follower = self._recorder, self.file.follower
        if not (recorder and follower and self.in_transaction and self.total_changes != self._earlier_changes):
            return
        text_factory, self.text_factory = self.text_factory, str
        try:
            recorder.record(sqlite3.Cursor(self), follower.copy.session.state.note)
        except sqlite3.Error:
            if recorder.stale or not self.in_transaction:  # otherwise the commit can do without a boundary
                raise
        finally:
            self.text_factory = text_factory


class _Cursor(sqlite3.Cursor):
    connection: Connection
    _buffered: deque[Any] | None = None  # the rows that were read ahead
    _read_error: Exception | None = None  # raised after them
    _is_in_script = False

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        db, run = self.connection, partial(super().execute, sql, parameters)
        with db._lock:
            verb = self._prepare_for(sql)
            if verb in ("COMMIT", "END") or (verb == "RELEASE" and db._begun_by == "SAVEPOINT"):
                db._record_boundary()
            if verb in ("DROP", "ALTER"):
                return run_drop(db, sql, run)
            if db._commits_by_itself(verb):
                with db._own_transaction():
                    run()
                    self._buffer(None)  # the rows of RETURNING
            elif run().description:
                db._reading.add(self)
        return self

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        def each_in_transaction() -> Generator[Any]:
            for each in parameters:
                with db._lock:
                    db._prepare_for(verb)
                    with db._own_transaction():
                        yield each

        db = self.connection
        with db._lock:
            verb = self._prepare_for(sql)
        with closing(each_in_transaction()) as singly:
            return super().executemany(sql, singly if db._commits_by_itself(verb) else parameters)

    def executescript(self, sql: str, /) -> sqlite3.Cursor:
        """Run the statements singly. New tables are prepared only before the first, so that it can seed its own."""
        db, level = self.connection, self.connection.isolation_level
        if not isinstance(sql, str) or "\0" in sql:
            return super().executescript(sql)  # raises
        with db._lock, closing(_Cursor(db)) as cursor:
            if db._mode == _LEGACY:  # a script commits first, and opens no implicit transaction
                db.commit()
                db.isolation_level = None
            try:
                db._prepare_for("BEGIN")
                cursor._is_in_script = True
                for statement in sql_text.split_script(sql):
                    deque(cursor.execute(statement), maxlen=0)
            finally:
                if level is not None:  # setting None again would commit
                    db.isolation_level = level
        return self

    def _prepare_for(self, sql: str) -> str:
        """Get ready for a statement, and return its verb. That is SELECT for any read, so WITH is a write."""
        db, verb = self.connection, sql_text.verb(sql)
        if (verb == "WITH" and not sql_text.is_write(sql)) or (verb == "PRAGMA" and "=" not in sql):
            verb = "SELECT"
        db._prepare_for(verb, watch=not self._is_in_script)
        self._buffered = self._read_error = None
        if verb != "SELECT":
            db.file.notice_statement(verb, sql)
        return verb

    # --- Buffered reads

    def _buffer(self, most: int | None) -> None:
        rows = deque[Any]()
        try:
            rows.extend(islice(self._rows(), most))
        except Exception as error:
            self._read_error = error
        self._buffered = rows

    def __next__(self) -> Any:
        with self.connection._lock:
            if self._buffered:
                return self._buffered.popleft()
            if error := self._read_error:
                self._read_error = None
                raise error
            return super().__next__()

    def fetchone(self) -> Any:
        return next(self._rows(), None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        with self.connection._lock:
            return super().fetchmany(size) if self._buffered is None else list(islice(self._rows(), size))

    def fetchall(self) -> list[Any]:
        with self.connection._lock:
            return super().fetchall() if self._buffered is None else list(self._rows())

    def _rows(self) -> Iterator[Any]:
        with suppress(StopIteration):
            while True:
                yield _Cursor.__next__(self)  # a subclass may define its own by `fetchone`

    def close(self) -> None:
        self._buffered = None
        super().close()


@lru_cache(maxsize=16)
def _recording(cursor: type) -> type:
    """Return a cursor class, such as Django's, with `_Cursor` between it and `sqlite3.Cursor`."""
    return _Cursor if issubclass(_Cursor, cursor) else type(cursor.__name__, (cursor, _Cursor), {})
