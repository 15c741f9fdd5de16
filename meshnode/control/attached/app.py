"""`attach`: keep a copy of one schema of the running node in an app's own database.

The app reads the copy on its own threads. Writes go to the node, which signs and logs them before the call returns.
Acknowledgements to peers depend only on the node's log, so a slow or crashed app never delays sync.
"""

import asyncio
import os
import sqlite3
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import msgspec

from meshnode.admin.apps.projection import Projection
from meshnode.admin.apps.projection_tables import SCHEMA
from meshnode.api.interface import ATTACHMENT_WAIT_S, DEFAULT_IMPORT, HISTORY_PER_PAGE, QUERY_S
from meshnode.api.views.apps import RowWrite
from meshnode.api.views.blobs import AttachmentProgress
from meshnode.api.views.common import Key, PeerView, Receipt, TableView, Value, Values, table_text
from meshnode.api.views.history import QueryResult, RevertReport, RowHistory, RowPage
from meshnode.api.views.table_files import ImportOptions, TableExport, TableImport
from meshnode.control.attached.encryption import prepare_file
from meshnode.control.attached.follower import ProjectionFollower, is_permanent_error, not_running_message
from meshnode.control.client import ControlClient
from meshnode.errors import BusyError, ClosedError, ConfigError, MeshError, TransportError, UsageError
from meshnode.home import attached_files
from meshnode.home.app_home import default_home
from meshnode.home.database_file import DatabaseFile
from meshnode.home.directory import Home
from meshnode.home.encrypted_sqlite3 import with_key
from meshnode.home.lock import HomeLock, acquire_lock, holder_of
from meshnode.model.blobs import Attachment
from meshnode.review.history.queries import limited_query
from meshnode.runtime import row_queries
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite.database import BUSY_MS, Tx
from meshnode.store.tables import queries
from meshnode.tables.typed.change_feed import ChangeFeed
from meshnode.tables.typed.indexes import Indexes
from meshnode.tables.typed.row_pages import matching_keys
from meshnode.tables.typed.row_writes import Intent, RequestedWrite, check_patches, keeping_unknown_in_copy
from meshnode.tables.typed.save_bases import with_bases
from meshnode.tables.typed.seen_rows import Source
from meshnode.tables.typed.table_access import TableAccess
from meshnode.tables.typed.transaction_scope import TransactionScope
from meshnode.tables.typed.where import named_key, stored_key
from meshnode.util.public_errors import public_methods
from meshnode.util.sqlite_uri import sqlite_uri
from meshnode.util.supervisor import BackgroundTasks
from meshnode.util.tasks import ChangeNotifier

TIMEOUT_S: Final = 10.0  # how long to wait for a node that is down or restarting


@public_methods
class Attached(TableAccess):
    """An app attached to this device's node: `async with attach("notes.db", schema="notes") as app:`.

    It sees only the tables of one schema, under their unqualified names. Use it from a single event loop. Methods raise
    only errors from `meshnode.errors`.
    """

    def __init__(self, database: Path, schema: str, home: Home, *, patience_s: float, shown: bool) -> None:
        super().__init__(ChangeFeed(lambda: self.storage, self._ended, None), TransactionScope())
        self.schema = schema
        """The attached schema."""
        self._home = home
        self._file = DatabaseFile(database)
        self._timeout_s = patience_s
        self._wait_for_copy = shown
        self._entered = self._detached = False
        self._lock: HomeLock | None = None
        self._storage: Storage | None = None
        self._follower: ProjectionFollower | None = None
        self._following: BackgroundTasks | None = None

    # --- lifecycle

    async def __aenter__(self) -> Self:
        if self._entered:
            raise ClosedError("an app can be attached only once; call `attach` again for a new one")
        self._entered = True
        try:
            await self._open()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Detach from the node, which keeps running. Idempotent."""
        self._entered = self._detached = True  # a closed app cannot be entered later
        if self._following is not None:
            await self._following.stop()
        if self._storage is not None:
            self._storage.changed.notify()  # wake the waiting calls, so that they see it is detached
            await self._storage.close()
        follower, self._follower = self._follower, None
        if follower is not None:
            await follower.close()
        if self._lock is not None:
            self._lock.release()

    async def _open(self) -> None:
        await asyncio.to_thread(self._file.path.parent.mkdir, parents=True, exist_ok=True)
        self._lock = await self._lock_database()
        self._file = await asyncio.to_thread(prepare_file, self._file.path, self._home)
        projection = await asyncio.to_thread(Projection, self._file, self.schema, wall_ms)
        self._storage = Storage(self._file, None)
        self._follower = ProjectionFollower(self._home, projection, self._storage.changed)
        self._following = self._follower.start(self._storage.supervisor)
        await self.caught_up(timeout_s=None)
        with suppress(OSError, ConfigError):  # a sandbox may allow only the control socket
            await asyncio.to_thread(attached_files.add, self._home.path, self._file.path)

    async def _lock_database(self) -> HomeLock:
        path = self._file.path.with_name(f"{self._file.path.name}-attached")
        try:
            return await acquire_lock(path, "an attached app", wait_s=self._timeout_s)
        except BusyError as error:
            holder = holder_of(path)
            who = f"process {holder.pid}" if holder else "another process"
            raise BusyError(
                f"{who} has attached {self._file.path} already; stop it or attach another file (reading the file with "
                "SQL needs no attachment)"
            ) from error

    # --- the node

    @property
    def connected(self) -> bool:
        """Whether the node is reachable. While it is not, reads still work and the app keeps reconnecting."""
        return self._active_follower.client is not None

    @property
    def current(self) -> bool:
        """Whether the node is reachable and the copy is up to date as far as is known."""
        return self._active_follower.current

    async def caught_up(self, *, timeout_s: float | None = 60.0) -> None:
        """Wait until the copy is up to date with the node.

        Raises BusyError after `timeout_s` seconds (None waits forever), or TransportError if the node is down for
        `patience_s` seconds.
        """
        await self._wait_until(lambda: self._active_follower.current, timeout_s)

    async def peers(self) -> list[PeerView]:
        """Return the other members, connected or not."""
        return await (await self._client()).peers()

    # --- tables

    @property
    def storage(self) -> Storage:
        """The app's database. Raises ClosedError unless the app is attached."""
        if self._storage is None or self._detached:
            raise ClosedError("this app is not attached; use `async with attach(…) as app:`")
        return self._storage

    def connect(self) -> sqlite3.Connection:
        """Open a `sqlite3` connection to the app's file, with the key if the home is encrypted."""
        file = self.storage.file
        factory = with_key(sqlite3.Connection, file.key)
        return sqlite3.connect(sqlite_uri(file.path, "rw"), uri=True, timeout=BUSY_MS / 1000, factory=factory)

    async def tables(self) -> list[TableView]:
        """Return the schema's tables, sorted by name."""
        return await self.storage.read(row_queries.table_views)

    async def add_table(
        self,
        table: str,
        key: Mapping[str, str],
        columns: Mapping[str, str],
        *,
        own_numbers: bool = False,
        table_class: str | None = None,
        renamed: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
    ) -> TableView:
        """Register a table on the node, creating it if needed, and wait until it appears in the copy."""
        name = self._checked_name(table)
        client = await self._client()
        view = await client.add_table(
            table_text(self.schema, name),
            key,
            columns,
            own_numbers=own_numbers,
            table_class=table_class,
            renamed=renamed,
            merge=merge,
        )
        return await self._await_copy(name, view)

    async def alter_table(
        self, table: str, *, add_columns: Mapping[str, str], merge: Mapping[str, str] | None = None
    ) -> TableView:
        """Add columns or merge rules to a table on the node, and wait until the columns appear in the copy."""
        name = self._checked_name(table)
        view = await (await self._client()).alter_table(
            table_text(self.schema, name), add_columns=add_columns, merge=merge
        )
        return await self._await_copy(name, view)

    async def _set_indexes(self, name: tuple[str, str], indexes: Indexes) -> None:
        await self._active_follower.set_indexes(name, indexes)

    async def _await_copy(self, name: str, original: TableView) -> TableView:
        """Wait until the copy of a table has all columns of the node's `original`, and describe the copy."""
        wanted = {column.name for column in original.columns}

        def arrived() -> bool:
            shapes = (each for each in self._active_follower.at.shapes if each.name == name)
            # A column that was renamed in the meantime is among the aliases.
            return any(wanted <= {*shape.aliases, *(column.name for column in shape.columns)} for shape in shapes)

        await self._wait_until(arrived, self._timeout_s)
        return next(view for view in await self.tables() if view.table == name)

    async def export_table(
        self, table: str, file: str | Path, *, format: str | None = None, force: bool = False
    ) -> AsyncIterator[TableExport]:
        """Write one of the schema's tables to a file, as `Node.export_table` does."""
        name = self._qualified(table)
        async for step in (await self._client()).export_table(name, file, format=format, force=force):
            yield step

    async def import_table(
        self, table: str, file: str | Path, options: ImportOptions = DEFAULT_IMPORT
    ) -> AsyncIterator[TableImport]:
        """Import a file as `Node.import_table` does. With `shown`, the result comes once the rows are in the copy."""
        self.refuse_in_transaction()
        client = await self._client()
        async for step in client.import_table(self._qualified(table), file, options):
            if step.done and self._wait_for_copy and not options.dry_run:
                await self.write_rows([])  # waits until the copy has reached the node's position
            yield step

    async def write_rows(self, writes: Sequence[RequestedWrite]) -> Receipt:
        """Write rows atomically, and return once they are in the node's log and in the copy.

        Does not wait for a copy that can no longer be updated. Raises TransportError if the node stops during the call;
        the write may or may not have happened. The receipt's `seq` is the copy's position before the write, so
        `changes(since=receipt.seq)` includes it. `delete_where` conditions are evaluated against the copy.
        """
        self.refuse_in_transaction()

        def prepare(tx: Tx) -> tuple[list[RowWrite], int]:
            rows: list[RowWrite] = []
            for each in completed:
                rows += self._to_row_writes(tx, each, rows)
            # Only the row types, which the node lacks, tell whether a partly deleted row counts as absent.
            check_patches(tx, SCHEMA, completed)
            return rows, queries.last_change(tx)

        async with with_bases(writes, lambda write: [Source.of(self._file.path, write.table)]) as completed:
            rows, seq = await self.storage.read(prepare)
            written = await (await self._client()).write_schema(self.schema, rows)
        if self._wait_for_copy:
            with suppress(MeshError):  # the write has succeeded regardless
                await self._wait_until(lambda: self._active_follower.shows(written), None)
        return msgspec.structs.replace(written.receipt, seq=seq)

    def refuse_ended(self) -> None:
        """Raise ClosedError unless the app is attached."""
        _ = self.storage

    # --- attachments

    async def import_attachment(
        self, file: str | Path, *, name: str | None = None
    ) -> AsyncIterator[AttachmentProgress]:
        """Copy a file into the node's blob store, as `Node.import_attachment` does."""
        async for step in (await self._client()).import_attachment(file, name=name):
            yield step

    async def read_attachment(
        self, attachment: Attachment, *, offset: int = 0, timeout_s: float = ATTACHMENT_WAIT_S
    ) -> AsyncIterator[bytes]:
        """Yield an attachment's content, as `Node.read_attachment` does."""
        async for data in (await self._client()).read_attachment(attachment, offset=offset, timeout_s=timeout_s):
            offset += len(data)
            yield data
        if offset != attachment.size:
            raise TransportError("the node stopped before the whole attachment was read")

    # --- history

    async def history(
        self, table: str, key: Key, *, before: str | None = None, limit: int = HISTORY_PER_PAGE
    ) -> RowHistory:
        """Return who changed a row and when, as `Node.history` does."""
        key = await self._key_columns(table, key)
        return await (await self._client()).history(self._qualified(table), key, before=before, limit=limit)

    async def find_rows(
        self,
        table: str,
        *,
        where: str = "",
        params: Sequence[Value] = (),
        order_by: Sequence[str] = (),
        at_ms: int | None = None,
        limit: int | None = None,
        offset: int = 0,
        hidden: bool = True,
        count: bool = False,
        timeout_s: float = QUERY_S,
    ) -> AsyncIterator[RowPage]:
        """Yield pages of a table's current or past rows, as `Node.find_rows` does."""
        async for page in (await self._client()).find_rows(
            self._qualified(table),
            where=where,
            params=params,
            order_by=order_by,
            at_ms=at_ms,
            limit=limit,
            offset=offset,
            hidden=hidden,
            count=count,
            timeout_s=timeout_s,
        ):
            yield page

    async def run_query(self, sql: str, params: Sequence[Value] = (), *, timeout_s: float = QUERY_S) -> QueryResult:
        """Run one SELECT on the app's database, with the limits of `Node.run_query`."""
        return await limited_query([self.storage.file], sql, params, timeout_s)

    async def preview_revert(self, table: str, key: Key = None, *, to_ms: int, by: str | None = None) -> RevertReport:
        """Return what `revert` would change, without writing."""
        key = None if key is None else await self._key_columns(table, key)
        return await (await self._client()).preview_revert(self._qualified(table), key, to_ms=to_ms, by=by)

    async def revert(
        self, table: str, key: Key = None, *, to_ms: int, by: str | None = None, previewed: int | None = None
    ) -> RevertReport:
        """Revert a row or a table as `Node.revert` does, and return once the copy shows the result."""
        self.refuse_in_transaction()
        key = None if key is None else await self._key_columns(table, key)
        report = await (await self._client()).revert(
            self._qualified(table), key, to_ms=to_ms, by=by, previewed=previewed
        )
        await self.write_rows([])  # its answer says how far the copy must catch up
        return report

    # --- internals

    async def _key_columns(self, table: str, key: Key) -> Values:
        """Return a key as a mapping of column names to values. The caller may give only a single column's value."""
        name, stored = self._checked_name(table), stored_key(table, key)
        if isinstance(stored, Mapping):
            return dict(stored)
        return await self.storage.read(lambda tx: named_key(queries.Table(tx, SCHEMA, name).destination, stored))

    def _qualified(self, table: str) -> str:
        """Return a table's name on the node. The copy keeps it in `main` (SCHEMA), whichever schema is attached."""
        return table_text(self.schema, self._checked_name(table))

    @property
    def _active_follower(self) -> ProjectionFollower:
        if self._follower is None:
            raise ClosedError("this app is not attached; use `async with attach(…) as app:`")
        return self._follower

    async def _client(self) -> ControlClient:
        """Return the client, waiting if the node is restarting."""
        await self._wait_until(lambda: self._active_follower.client is not None, self._timeout_s)
        client = self._active_follower.client
        assert client is not None
        return client

    async def _wait_until(self, holds: Callable[[], bool], timeout_s: float | None) -> None:
        """Wait until `holds()` is true, checking after each change to the copy or to the connection.

        Raises BusyError after `timeout_s`, the connection's error if the node stays down for the app's own timeout, and
        at once any error that needs user action.
        """
        loop, changed = asyncio.get_running_loop(), self.storage.changed
        deadline = None if timeout_s is None else loop.time() + timeout_s
        reconnect_deadline: float | None = None
        while True:
            notified = changed.listen()
            if holds():
                return
            error = self._active_follower.error
            if error is not None and is_permanent_error(error):
                raise error
            now = loop.time()
            if self._active_follower.client is not None:
                reconnect_deadline = None
            elif reconnect_deadline is None:  # the node has just gone down
                reconnect_deadline = now + self._timeout_s
            deadlines = [each for each in (deadline, reconnect_deadline) if each is not None]
            if reconnect_deadline is not None and now >= reconnect_deadline:
                raise error or TransportError(not_running_message(self._home))
            if deadline is not None and now >= deadline:
                raise BusyError(f"timed out waiting for {self._file.path}; it is still catching up with the node")
            await ChangeNotifier.wait(notified, min(deadlines) - now if deadlines else None)
            if self._detached:
                raise ClosedError("this app was detached")

    def _to_row_writes(self, tx: Tx, write: RequestedWrite, earlier: Sequence[RowWrite]) -> list[RowWrite]:
        """Convert a write to the form that the node accepts, in which every key names its columns.

        A condition is evaluated here, in the copy, and becomes one delete per matching row. Rows already deleted by
        `earlier`, the preceding writes of the transaction, are skipped.
        """
        name = self._checked_name(table_text(write.schema, write.table))
        write = keeping_unknown_in_copy(tx, SCHEMA, write)
        if write.intent is Intent.DELETE_WHERE:
            assert write.condition is not None
            matching = matching_keys(tx, queries.Table(tx, SCHEMA, name), write.condition)
            deleted = {
                frozenset((row.key or {}).items()) for row in earlier if (row.table, row.intent) == (name, "delete")
            }
            return [
                RowWrite(table=name, intent="delete", key=key)
                for key in matching
                if frozenset(key.items()) not in deleted
            ]
        key = write.key
        if key is not None and not isinstance(key, Mapping):  # key values without their column names
            key = named_key(queries.Table(tx, SCHEMA, name).destination, key)
        columns = dict(write.columns)
        named = None if key is None else dict(key)
        base = None if write.base is None else dict(write.base)
        saved = dict(write.saved) if write.saved else None
        row = RowWrite(table=name, intent=write.intent.value, columns=columns, key=named, base=base, saved=saved)
        return [msgspec.structs.replace(row, seen=dict(write.seen) or None, is_base_implied=write.is_base_implied)]

    def _checked_name(self, table: str) -> str:
        if "." in table:
            raise UsageError(
                f"cannot use table {table!r}: this app is attached to schema {self.schema!r}; name its tables without "
                "a schema prefix"
            )
        return table

    def _ended(self) -> bool:
        return self._detached


def attach(
    database: str | os.PathLike[str],
    *,
    schema: str,
    home: Home | str | os.PathLike[str] | None = None,
    patience_s: float = TIMEOUT_S,
    shown: bool = True,
) -> Attached:
    """Attach an app to this device's running node: `async with attach(…) as app:`.

    `database` is the app's SQLite file. The tables of `schema` are kept there next to the app's own tables, and are
    rebuilt from the node if they fall behind or are lost. `home` is the node's home (default: `MESHNODE_HOME`, else the
    platform's data folder). Writes return once the node has them on disk and, with `shown`, the copy does too.
    If the home is encrypted, so is the file, and `home` must supply any passphrase that is not in the keyring.

    Entering waits until the copy is up to date. It raises TransportError if no node runs for `patience_s` seconds,
    BusyError if the node stays older than this program for that long or another process has attached the file,
    ConfigError if the file belongs to another schema, another mesh or a node, and RegistrationError if one of the app's
    own tables has the name of a table in the schema.
    """
    place = home if isinstance(home, Home) else Home(Path(home) if home is not None else default_home())
    path = Path(database).expanduser().absolute()
    return Attached(path, schema, place, patience_s=patience_s, shown=shown)
