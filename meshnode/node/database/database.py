"""`Database`: the handle to an application's own file, for `Node`."""

import asyncio
import sqlite3
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

from meshnode.api.views.history import RevertReport
from meshnode.home.encrypted_sqlite3 import with_key
from meshnode.node.callbacks import ErrorCallback, Subscription, subscribe_on_loop
from meshnode.node.database import editing, undo
from meshnode.node.database.connection import Connection
from meshnode.node.database.migration import MigrationBlock
from meshnode.node.database.own_file import OwnFile
from meshnode.node.database.readers import checked_query
from meshnode.node.local import LocalNode
from meshnode.store.sqlite.database import BUSY_MS
from meshnode.tables.typed.live_query import Params, live_rows
from meshnode.tables.typed.row_types import DICT, RowT
from meshnode.util.public_errors import mark_own, public
from meshnode.util.sqlite_uri import sqlite_uri


class Database:
    """An application's own SQLite file, from `node.database`. Write to it with SQL, on connections from `connect`."""

    def __init__(self, node: LocalNode, file: OwnFile) -> None:
        self._services = node._services
        self._file = file
        node._queried_paths.add(file.path)
        self._connection_class = type("Connection", (with_key(Connection, file.key),), {"file": file})
        self._connect_class = type("Connection", (self._connection_class,), {"manages_foreign_keys": True})

    @property
    def path(self) -> Path:
        """The file's absolute path."""
        return self._file.path

    @property
    def connection_class(self) -> type[sqlite3.Connection]:
        """The `factory` for an application or ORM that opens `path` itself. It leaves foreign keys as they are set."""
        return self._connection_class

    def connect(self) -> sqlite3.Connection:
        """Open a connection with foreign keys on and a busy timeout of 10 seconds. It may move between threads.

        Its implicit transactions begin IMMEDIATE, at their first write. Write on a worker thread, as with
        `asyncio.to_thread`, because a statement may have to wait for the file's lock.
        """
        return sqlite3.connect(
            sqlite_uri(self._file.path, "rw"),
            uri=True,
            timeout=BUSY_MS / 1000,
            isolation_level="IMMEDIATE",
            check_same_thread=False,
            factory=self._connect_class,
        )

    @asynccontextmanager
    async def migration(self, version: int | None = None, *, accepts: int | None = None) -> AsyncIterator[None]:
        """Declare that the writes in an `async with` block are the application's migration. Use it at every start.

        Inside, the node leaves the file alone, and `connect`'s connections have foreign keys off. Rows that the block
        inserts are starter rows. If it changes the file and then raises or is killed, the file pauses until a block
        completes.

        `version` is a number that grows with each release that migrates. It tells which device is behind where the
        migration tool's own records do not. An older version's changes wait until a device has migrated them, unless
        `accepts` names the oldest version that this release can read as it is.

        Raises UsageError if a transaction is open at either end of the block, and warns if the block has left rows
        without their parent.
        """
        block = self._migration_block(version, accepts)
        try:
            await block.begin()
            with block.running():
                yield
        finally:
            await block.end()
        block.warn()

    @public
    def changes(self) -> AsyncIterator[frozenset[str]]:
        """Yield the names of the synced tables that change from now on, here or elsewhere, once the file has the rows.

        Changes in quick succession are reported together. Ends when the node closes.
        """
        return self._changes_since(self._file.shared.written.copy())

    def on_changes(
        self, callback: Callable[[frozenset[str]], object], *, failed: ErrorCallback | None = None
    ) -> Subscription[frozenset[str]]:
        """Call `callback` on the event loop with each item of `changes`."""
        return subscribe_on_loop(self.changes(), callback, failed)

    @public
    def moved_ids(self) -> AsyncIterator[dict[str, dict[Any, Any]]]:
        """Yield the ids that sync takes from rows from now on, as `{table: {old: new}}`, once the file has the change.

        That happens when used devices pair, or two have chosen one id. `new` is None if the row is now hidden. Apply
        each item at once, because one row's new id may be another's old one. Ends when the node closes.
        """
        return self._moved_ids_since(len(self._file.shared.moved_ids))

    def on_moved_ids(
        self, callback: Callable[[dict[str, dict[Any, Any]]], object], *, failed: ErrorCallback | None = None
    ) -> Subscription[dict[str, dict[Any, Any]]]:
        """Call `callback` on the event loop with each item of `moved_ids`."""
        return subscribe_on_loop(self.moved_ids(), callback, failed)

    @public
    async def query(self, sql: str, params: Params = (), *, row: type[RowT] = DICT) -> list[RowT]:
        """Run a SELECT on the file, with the rules of `Node.query`. Only a date function can take a datetime."""
        is_over = False
        try:
            return await asyncio.to_thread(self._file.readers.query, sql, params, row, lambda: is_over)
        finally:
            is_over = True  # stops a cancelled query

    @public
    def live(self, sql: str, params: Params = (), *, row: type[RowT] = DICT) -> AsyncIterator[list[RowT]]:
        """Yield the result of a SELECT on the file now and whenever it changes, with the rules of `Node.live`."""
        checked_query(sql, params, row)
        return live_rows(self._file, sql, params, row)

    @public
    async def save(self, table: str, row: object, *, base: object) -> None:
        """Save an editor's row in one commit, without overwriting what has changed since it read the row as `base`.

        Both are mappings, or objects with an attribute for each column. `base` needs the key and the columns of `row`.
        Only the columns that differ are written. If one has changed meanwhile, its merge rule combines the two edits,
        or else the other becomes a conflict. So does another device's delete, while a row that this device has deleted
        comes back. Raises NotFoundError if there was no such row, and sqlite3's errors.
        """
        try:
            await editing.save(self._file, self.connect, self._services.tables.write_rows, table, row, base)
        except sqlite3.Error as error:  # as if the application had written the UPDATE
            mark_own(error)
            raise

    @property
    def can_undo(self) -> bool:
        """Whether `undo` has a commit to try. This does not wait for the node."""
        return undo.next_step(self._file, redo=False) is not None

    @property
    def can_redo(self) -> bool:
        """Whether `redo` has a commit to try. This does not wait for the node."""
        return undo.next_step(self._file, redo=True) is not None

    @property
    def undo_name(self) -> str:
        """The name of the step that `undo` would try, or an empty string."""
        return undo.next_name(self._file, redo=False)

    @property
    def redo_name(self) -> str:
        """The name of the step that `redo` would try, or an empty string."""
        return undo.next_name(self._file, redo=True)

    def step(self, name: str) -> AbstractContextManager[None]:
        """Make the commits in a `with` block one named step of `undo`, on whichever connection they are made.

        A block inside another joins it. After a block, a step from `begin_step` goes on as a new one.
        """
        return undo.step_block(self._file, name)

    def begin_step(self, name: str) -> None:
        """Make the following commits one named step, as for autosaves, until `end_step` or the next step begins."""
        undo.begin_step(self._file, name)

    def end_step(self) -> None:
        """Let each commit be a step of its own again."""
        self._file.undo_group = None

    @public
    async def undo(self) -> RevertReport:
        """Revert the last commit or step that is not undone yet, wholly and nothing more. Others' changes are kept.

        Raises NotFoundError if there is none since the node started, or since a write that cannot be undone, such as
        one to local data or a choice in a conflict. Raises UsageError if another device has since changed the commit's
        rows or added to them, and BusyError if the file is paused. A refusal changes nothing.
        """
        return await undo.revert_step(self._file, self._services, redo=False)

    @public
    async def redo(self) -> RevertReport:
        """Repeat the commit that was undone last, unless there has been another since. Raises as `undo` does."""
        return await undo.revert_step(self._file, self._services, redo=True)

    def _migration_block(self, version: int | None, accepts: int | None) -> MigrationBlock:
        return MigrationBlock(self._file, version, accepts)

    async def _changes_since(self, seen: Counter[str]) -> AsyncIterator[frozenset[str]]:
        while not self._file._ended():
            notified = self._file.storage.changed.listen()
            if changed := self._file.shared.written - seen:
                seen += changed
                yield frozenset(changed)
            await notified.wait()

    async def _moved_ids_since(self, seen: int) -> AsyncIterator[dict[str, dict[Any, Any]]]:
        while not self._file._ended():
            notified = self._file.storage.changed.listen()
            for moved in self._file.shared.moved_ids[seen:]:
                seen += 1
                yield moved
            await notified.wait()
