"""An SQLite connection that records the boundary of each commit in the file, and otherwise acts like sqlite3's.

It does not wait for the node, except as `new_tables.py` says. It steps in at three points:

- Before a transaction, it buffers its unfinished reads and prepares any new table. A read holds a snapshot, on which
  SQLite refuses to write once the node has written another device's change.
- After a write, it takes the node's rows out of `total_changes`.
- Before a commit, it adds the boundary, and tells the undo stack. A statement that would commit by itself gets a
  transaction for that.
"""

import sqlite3
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import lru_cache, partial
from itertools import islice
from sqlite3 import LEGACY_TRANSACTION_CONTROL
from typing import Any, ClassVar, Final, Self
from weakref import WeakSet, proxy

from meshnode.app_files.adoption.embedding import Barrier
from meshnode.app_files.sqlite import sql_text
from meshnode.app_files.sqlite.app_file import NoteId
from meshnode.app_files.sqlite.commits import Recorder, restore_changes
from meshnode.errors import MeshError
from meshnode.home.application_setup import Setup, keep_file_shared
from meshnode.model.collations import define_collations
from meshnode.node.database import blobs, data_flow
from meshnode.node.database.change_count import ChangeCount
from meshnode.node.database.drops import run_alter, run_drop
from meshnode.node.database.local_data import LocalWrites
from meshnode.node.database.own_file import OwnFile
from meshnode.node.database.statements import NO_BEGIN, READ, ROW_VERBS, Authorizer, Statement, Statements
from meshnode.store.sqlite.connection import flush_fully
from meshnode.store.sqlite.database import read_text

BUFFERED_ROWS: Final = 250_000  # a cursor with more rows left keeps its snapshot


class Connection(sqlite3.Connection):
    """A connection to `file`, which a subclass sets."""

    file: ClassVar[OwnFile]
    manages_foreign_keys: ClassVar[bool] = False  # if so, they are on except in a migration block

    def __init__(self, *args: Any, **options: Any) -> None:
        self._lock = threading.RLock()  # keeps other threads' statements out of the steps that are added here
        super().__init__(*args, **options)
        self._reading: WeakSet[_Cursor] = WeakSet()
        self._running_writes = 0  # more than one if a function has started another
        self._is_in_own_transaction = False
        self._blobs, self._writable_blobs = blobs.OpenBlobs(), blobs.OpenBlobs()
        self._statements = Statements(self)
        self._changes = ChangeCount(self, self._statements.own_cursor)
        self._local = LocalWrites(self, self._statements)
        self._recorder: Recorder | None = None
        self._begun_by = ""  # the verb of the transaction's first statement; empty until there is one
        self._has_only_read = True
        self._earlier_changes = 0  # SQLite's own `total_changes` when it began
        self._block: object | None = None  # the migration block that was running at the last statement
        self._had_foreign_keys = True  # before that block
        self._may_defer = False  # whether `PRAGMA defer_foreign_keys` may be on
        with self._outside_transaction() as plain:
            flush_fully(plain)
            if self.manages_foreign_keys:
                plain.execute("PRAGMA foreign_keys = ON")
        self.create_function("total_changes", 0, partial(getattr, proxy(self), "total_changes"))
        self._report_closed = self.file.add_connection(self)
        define_collations(self, self.file.for_reading().collations)
        if self.file.setup:
            self._set_up(self.file.setup)

    def _set_up(self, setup: Setup) -> None:
        self.set_authorizer(keep_file_shared)
        try:
            setup(self)
        except BaseException:
            self.close()
            raise
        if self._statements.authorizer is keep_file_shared:  # `setup` has not set one of its own
            self.set_authorizer(None)

    # SQLite answers these two only after the running statement, and sqlite3 asks while holding the GIL. Without the
    # lock, a thread that reads them would deadlock with a statement that calls Python.

    @property
    def in_transaction(self) -> bool:
        with self._lock:
            return super().in_transaction

    @property
    def total_changes(self) -> int:
        with self._lock:
            if not self._changes.is_watched:
                self._changes.is_watched = True
                self._changes.settle(self)
            return self._changes.total(self)

    def set_authorizer(self, authorizer_callback: Authorizer | None) -> None:
        with self._lock:
            self._statements.set_authorizer(self, authorizer_callback)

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
        self._end(partial(super().__exit__, *error), commits=error[0] is None)
        return False

    def commit(self) -> None:
        self._end(super().commit, commits=True)

    def rollback(self) -> None:
        self._end(super().rollback, commits=False)

    def blobopen(
        self, table: str, column: str, row: int, /, *, readonly: bool = False, name: str = "main"
    ) -> sqlite3.Blob:
        with self._lock:
            writes_rows = not readonly and str(name).lower() == "main"
            self._prepare_for(READ if readonly else Statement("UPDATE", writes_rows))
            blob = super().blobopen(table, column, row, readonly=readonly, name=name)
            self._blobs.add(blob)
            if not readonly:
                self._writable_blobs.add(blob)
                self._note_blob(blob, name, table, row)
            if writes_rows:
                self._local.add_blob(self.file.local_data, table, column)
                if not self.in_transaction and (follower := self.file.follower):  # its commit gets no boundary
                    follower.copy.undo_stack.bar_all(Barrier.UNKNOWN_COMMIT)
                self._changes.has_notes = True
                self._changes.skip_notes(self)
            return blob

    def _note_blob(self, blob: sqlite3.Blob, schema: str, table: str, rowid: int) -> None:
        try:
            with self._changes.paused(self):
                blobs.note_write(self._plain(), schema, table, rowid)
        except BaseException:
            blob.close()
            raise

    def close(self) -> None:
        self.file.readers.close()  # the application may be about to move the file
        with suppress(sqlite3.Error):  # a cursor in a traceback would keep the transaction and its lock
            self._plain().execute("ROLLBACK")
        super().close()
        self._report_closed()

    def _plain(self) -> sqlite3.Cursor:
        return self._statements.own_cursor(self)

    # --- Before a transaction

    def _prepare_for(self, statement: Statement, *, watch: bool = True) -> None:
        """Get ready for a statement, if it is the first of its transaction. `watch` is as for `OwnFile.begin`."""
        verb = statement.verb
        if (self.in_transaction and not self._may_begin_again()) or self._is_writing():
            self._has_only_read &= statement is READ
            return
        begins = self.in_transaction or verb in ("BEGIN", "SAVEPOINT") or self._begins_implicitly(statement)
        may_write_rows = begins or statement.writes_rows
        leaves_file_alone = not may_write_rows and (statement is READ or verb in ROW_VERBS)
        is_ready = leaves_file_alone and self._block is self.file.shared.block
        if not is_ready and self._buffer_reads():
            self._prepare_for(statement, watch=watch)  # their functions may have begun a transaction
            return
        self._reset_transaction(verb)
        self._has_only_read = statement is READ
        if is_ready:
            return
        with self._keeping_deferral(), self._outside_transaction() as plain:
            self._follow_block(plain)
            if may_write_rows:
                has_snapshot = bool(self._reading) or self._blobs.any()  # which preparing a table would outdate
                self._changes.skip_notes(self)
                with suppress(MeshError, sqlite3.Error):  # the node reports its own problems with the file
                    self._recorder = self.file.begin(plain, self._changes.last_note, watch=watch and not has_snapshot)

    def _reset_transaction(self, begun_by: str) -> None:
        self._recorder, self._begun_by, self._earlier_changes = None, begun_by, self._changes.sqlite_total(self)
        self._changes.begin(self)
        self._local.begin(self)

    def _is_writing(self) -> bool:
        """Return whether a write is in progress. SQLite commits nothing until it ends, even without a BEGIN."""
        return self._running_writes > 0 or self._writable_blobs.any()

    def _begins_implicitly(self, statement: Statement) -> bool:
        return statement.is_dml and self.autocommit == LEGACY_TRANSACTION_CONTROL and self.isolation_level is not None

    def _buffer_reads(self) -> bool:
        """Buffer the unfinished reads, except one whose function is the caller. Return whether there were any."""
        if not self._reading or not (idle := [each for each in self._reading if not each._is_running]):
            return False
        self._reading.difference_update(idle)
        with self._keeping_deferral():
            for cursor in idle:
                cursor._buffer(BUFFERED_ROWS)
        return True

    @contextmanager
    def _keeping_deferral(self) -> Iterator[None]:
        """Restore `PRAGMA defer_foreign_keys`, which any read outside a transaction turns off."""
        query = "PRAGMA defer_foreign_keys"
        is_on = self._may_defer = self._may_defer and self._plain().execute(query).fetchall() == [(1,)]
        try:
            yield
        finally:
            if is_on:
                self._plain().execute(f"{query} = ON")

    @contextmanager
    def _outside_transaction(self) -> Iterator[sqlite3.Cursor]:
        """Leave the unused transaction that `autocommit=False` keeps open. Yield a cursor without a row factory."""
        plain = self._plain()
        if was_open := self.in_transaction:
            plain.execute("COMMIT")
        try:
            yield plain
        finally:
            if was_open:
                plain.execute("BEGIN")

    def _may_begin_again(self) -> bool:
        """Return whether the transaction is one that `autocommit=False` has opened, and that is still unused.

        One that has only read counts too if it would reach into or out of a migration block.
        """
        if self.autocommit is not False or self._changes.sqlite_total(self) != self._earlier_changes:
            return False
        return not self._begun_by or (self._has_only_read and self._block is not self.file.shared.block)

    def _follow_block(self, plain: sqlite3.Cursor) -> None:
        """Turn managed foreign keys off in a migration block, and restore them after it.

        Each connection does this at its next statement, because the block's thread may not be allowed to use it.
        """
        block = self.file.shared.block
        if self.manages_foreign_keys and block is not self._block:
            if self._block is None:
                self._had_foreign_keys = plain.execute("PRAGMA foreign_keys").fetchall() == [(1,)]
            plain.execute(f"PRAGMA foreign_keys = {block is None and self._had_foreign_keys:d}")
        self._block = block

    def _note_copies(self, sql: str) -> None:
        """Let the node see a migration's statement before it runs, because it may copy local data."""
        with self._keeping_deferral(), self._reading_text(), self._changes.paused(self):
            self.file.note_copies(self._plain(), partial(self._statements.reads, self), sql)

    def _note_layout(self) -> None:
        """Let the node see the tables after a schema change, which may have renamed local data."""
        with self._keeping_deferral(), self._reading_text():
            self.file.note_layout(self._plain())

    @contextmanager
    def _reading_text(self) -> Iterator[None]:
        """Set the application's `text_factory` aside."""
        text_factory, self.text_factory = self.text_factory, read_text
        try:
            yield
        finally:
            self.text_factory = text_factory

    # --- Committing

    def _end(self, end: Callable[[], object], *, commits: bool) -> None:
        with self._lock:
            if self._is_in_own_transaction:  # the caller is a statement's function, and has no transaction to end
                return
            self._changes.settle(self)
            if commits:
                self._record_boundary()
            end()
            if self.autocommit is not True:  # in which `commit` and `rollback` do nothing
                self._reset_transaction("")
                self._statements.end_transaction()

    def _commits_by_itself(self, statement: Statement) -> bool:
        """Return whether a statement needs a boundary, but would have no transaction in which to add it."""
        if self.in_transaction or not (self._recorder and statement.writes_rows):
            return False
        return not (self._begins_implicitly(statement) or self._is_writing())

    @contextmanager
    def _own_transaction(self) -> Iterator[None]:
        plain, before = self._plain().execute("BEGIN"), self._changes.total(self)
        self._is_in_own_transaction = True
        try:
            yield
        finally:
            self._is_in_own_transaction = False
            try:
                if self.in_transaction:  # even after an error, because OR FAIL keeps the rows before it
                    self._record_boundary()
                    plain.execute("COMMIT")
            finally:
                if self.in_transaction:  # as when a deferred foreign key has failed
                    with suppress(sqlite3.Error):
                        restore_changes(plain, 0)
                    plain.execute("ROLLBACK")
                    self._changes.reset_to(self, before)

    def _record_boundary(self) -> None:
        self._changes.settle(self)
        recorder, follower = self._recorder, self.file.follower
        if not (recorder and follower and self.in_transaction):
            return
        stack, has_local_changes = follower.copy.undo_stack, self._local.has_changed(self)
        notes = self._record(recorder, follower.copy.session.state.note) if self._changes.has_notes else None
        if notes and not self._changes.has_foreign_notes:
            stack.announce(*notes, self.file.undo_group, can_redo=not self._local.inserts_values(self))
        if has_local_changes:
            stack.bar_all(Barrier.LOCAL_DATA)

    def _record(self, recorder: Recorder, captured: NoteId | None) -> tuple[int, NoteId] | None:
        """Add the boundary, and return the range of its notes."""
        try:
            with self._reading_text(), self._changes.paused(self):
                return recorder.record(self._plain(), captured)
        except sqlite3.Error:
            if recorder.stale or not self.in_transaction:  # otherwise the commit can do without a boundary
                raise
            return None


class _Cursor(sqlite3.Cursor):
    connection: Connection
    _buffered: deque[Any] | None = None  # the rows that were read ahead
    _read_error: Exception | None = None  # raised after them
    _is_running = False  # so any other statement comes from one of its functions
    _is_in_script = False

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        db = self.connection
        with db._lock:
            statement = self._prepare_for(sql)
            if statement is READ:
                db._reading.add(self)
                self._running(super().execute, sql, parameters)
            elif db._commits_by_itself(statement):
                with db._own_transaction():
                    self._write(statement, partial(super().execute, sql, parameters))
                    self._buffer(None)  # the rows of RETURNING
            else:
                self._write(statement, partial(super().execute, sql, parameters))
                if self.description:
                    db._reading.add(self)
        return self

    def _write(self, statement: Statement, run: Callable[[], object]) -> None:
        """Call `run`, which runs any statement other than a read."""
        db, verb = self.connection, statement.verb
        if verb in ("COMMIT", "END") or (verb == "RELEASE" and db._begun_by == "SAVEPOINT"):
            db._record_boundary()
        elif verb == "ROLLBACK":
            db._changes.settle(db)
        before = db._changes.total(db)
        db._running_writes += 1
        try:
            if verb == "DROP":
                run_drop(db._statements, db, run)
            elif verb == "ALTER":
                run_alter(db._plain(), run)
            else:
                run()
        except BaseException:
            if statement.writes_rows:
                db._changes.add_failure(db, before, before)
            raise
        finally:
            db._running_writes -= 1
        if statement.writes_rows:
            db._changes.add_write(db, before, self.rowcount)
        elif verb == "ROLLBACK":
            db._changes.rewind(db)
        elif verb in ("CREATE", "ALTER", "DROP"):
            db._note_layout()

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        before_last_run: int

        def in_one_transaction() -> Generator[Any]:
            nonlocal before_last_run
            for each in rows:
                before_last_run, earlier_rows = total(), self.rowcount
                yield each
                if is_lazy:  # the iterator may commit
                    db._changes.add_write(db, before_last_run, self.rowcount - earlier_rows)

        def each_committed() -> Generator[Any]:
            for each in rows:
                db._prepare_for(statement)
                with db._own_transaction() if db._commits_by_itself(statement) else nullcontext():
                    start = total()
                    try:
                        yield each
                    except GeneratorExit:
                        db._changes.add_failure(db, start, start)
                        raise
                    db._changes.add_write(db, start)

        db = self.connection
        total, is_lazy = partial(db._changes.total, db), type(parameters) not in (list, tuple)
        with db._lock:
            statement = self._prepare_for(sql)
            rows = _unlocking(db._lock, iter(parameters)) if is_lazy else parameters
            if not statement.writes_rows:
                return super().executemany(sql, rows)
            if not (db.in_transaction or db._begins_implicitly(statement)):
                with closing(each_committed()) as singly:
                    return super().executemany(sql, singly)
            before = before_last_run = total()
            try:
                super().executemany(sql, in_one_transaction())
            except BaseException:
                db._changes.add_failure(db, before, before_last_run)
                raise
            if not is_lazy:
                db._changes.add_write(db, before, self.rowcount)
        return self

    def executescript(self, sql: str, /) -> sqlite3.Cursor:
        """Run the statements singly. New tables are prepared only before the first, so that it can seed its own."""
        db = self.connection
        if not isinstance(sql, str) or "\0" in sql:
            return super().executescript(sql)  # raises
        with db._lock, closing(db.cursor()) as cursor:
            if db.autocommit == LEGACY_TRANSACTION_CONTROL:  # a script commits first, and opens no implicit transaction
                db.commit()
            db._prepare_for(Statement("BEGIN"))
            cursor._is_in_script = True
            for each in sql_text.split_script(sql):
                may_begin = not db.in_transaction and sql_text.verb(each) in ROW_VERBS
                deque(cursor.execute(NO_BEGIN + each if may_begin else each), maxlen=0)
        return self

    def _prepare_for(self, sql: str) -> Statement:
        """Get ready for a statement, and return what it does."""
        db = self.connection
        statement = db._statements.describe(db, sql)
        if statement is not READ and self in db._reading and not self._is_running:
            db._reading.discard(self)
            with suppress(sqlite3.ProgrammingError):  # ends the cursor's last read, and leaves `lastrowid` as it is
                super().executemany("", ())
        db._prepare_for(statement, watch=not self._is_in_script)
        self._buffered = self._read_error = None
        if statement is not READ:
            db._may_defer |= statement.pragma == "defer_foreign_keys"
            db.file.notice_statement(statement, sql)
            if db.file.begun and data_flow.may_fill(statement.verb, sql):
                db._note_copies(sql)
            db._local.add_statement(db, db.file.local_data, statement, sql)
        return statement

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
            self._is_running = True  # `_running` would slow down each row
            try:
                return super().__next__()
            finally:
                self._is_running = False

    def fetchone(self) -> Any:
        return next(self._rows(), None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        with self.connection._lock:
            if self._buffered is None:
                return self._running(super().fetchmany, size)
            return list(islice(self._rows(), size))

    def fetchall(self) -> list[Any]:
        with self.connection._lock:
            return self._running(super().fetchall) if self._buffered is None else list(self._rows())

    def _running[T](self, method: Callable[..., T], *args: object) -> T:
        self._is_running = True
        try:
            return method(*args)
        finally:
            self._is_running = False

    def _rows(self) -> Iterator[Any]:
        with suppress(StopIteration):
            while True:
                yield _Cursor.__next__(self)  # a subclass may define its own by `fetchone`

    def close(self) -> None:
        self._buffered = None
        super().close()


def _unlocking[T](lock: threading.RLock, rows: Iterator[T]) -> Iterator[T]:
    """Yield rows while holding `lock`, but release it to get each, since another thread may have to produce it."""
    while True:
        lock.release()
        try:
            row = next(rows)
        except StopIteration:
            return
        finally:
            lock.acquire()
        yield row


@lru_cache(maxsize=16)
def _recording(cursor: type) -> type:
    """Return a cursor class, such as Django's, with `_Cursor` between it and `sqlite3.Cursor`."""
    return _Cursor if issubclass(_Cursor, cursor) else type(cursor.__name__, (cursor, _Cursor), {})
