"""`Database`: the handle to an application's own file, for `Node`."""

from __future__ import annotations

import asyncio
import sqlite3
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from meshnode.api.views.history import RevertReport
from meshnode.errors import BusyError, MeshError, NotFoundError, UsageError
from meshnode.features.adoption.session import Span
from meshnode.features.history import transactions
from meshnode.features.tables.live_query import Params, live_rows, query_rows
from meshnode.node.callbacks import ErrorCallback, Subscription, subscribe_on_loop
from meshnode.node.database.connection import Connection
from meshnode.node.database.migration import MigrationBlock
from meshnode.node.database.own_file import OwnFile
from meshnode.store.sqlite.database import BUSY_MS, Tx
from meshnode.store.tables.adopted_files import Wait
from meshnode.util.sqlite_uri import sqlite_uri

if TYPE_CHECKING:
    from meshnode.node.node import Node


class Database:
    """An application's own SQLite file, from `node.database`. Write to it with SQL, on connections from `connect`."""

    def __init__(self, node: Node, file: OwnFile) -> None:
        self._node = node
        self._file = file
        self._connection_class = type("Connection", (Connection,), {"file": file})

    @property
    def path(self) -> Path:
        """The file's absolute path."""
        return self._file.path

    @property
    def connection_class(self) -> type[sqlite3.Connection]:
        """The class of `connect`'s connections. Pass it as `factory` to an ORM that opens `path` itself."""
        return self._connection_class

    def connect(self) -> sqlite3.Connection:
        """Open a connection with foreign keys on and a busy timeout of 10 seconds. It may move between threads.

        Its implicit transactions begin IMMEDIATE, at their first write. Before a transaction, it waits up to 5 seconds
        for the node to capture the previous one and any new table. Write on a worker thread, as with
        `asyncio.to_thread`: while a statement waits on the node's event loop, the node cannot release its lock.
        """
        return sqlite3.connect(
            sqlite_uri(self._file.path, "rw"),
            uri=True,
            timeout=BUSY_MS / 1000,
            isolation_level="IMMEDIATE",
            check_same_thread=False,
            factory=self.connection_class,
        )

    @asynccontextmanager
    async def migration(self, version: int | None = None) -> AsyncIterator[None]:
        """Declare that the writes in an `async with` block are the application's migration. Use it at every start.

        Inside, the node leaves the file alone, and foreign keys are off. Rows that the block inserts are starter rows.
        If it changes the file and then raises or is killed, the file pauses until a block completes.

        `version` is a number that grows with each release that migrates. It tells which device is behind where the
        migration tool's own records do not. Raises UsageError if a transaction is open at either end of the block, and
        warns if the block has left rows without their parent.
        """
        block = self._migration_block(version)
        try:
            await block.begin()
            with block.running():
                yield
        finally:
            await block.end()
        block.warn()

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

    async def query(self, sql: str, params: Params = (), *, row: type[Any] = dict) -> list[Any]:
        """Run a SELECT on the file, with the rules of `Node.query`."""
        return await query_rows(self._file, sql, params, row)

    def live(self, sql: str, params: Params = (), *, row: type[Any] = dict) -> AsyncIterator[list[Any]]:
        """Yield the result of a SELECT on the file now and whenever it changes, with the rules of `Node.live`."""
        return live_rows(self._file, sql, params, row)

    async def undo(self) -> RevertReport:
        """Revert the last commit to the file's synced tables that is not undone yet. Later changes are kept.

        Raises NotFoundError if there is none since the node started, joined a mesh, or saw the schema change,
        BusyError if the file is paused, and UsageError if only some of the commit's rows could be reverted.
        """
        self._node.refuse_ended()
        follower = await self._file.settle()
        problem = follower.last_step.problem if follower else ""
        if follower and follower.last_step.wait is Wait.MIGRATION:
            raise BusyError(f"nothing can be undone in {self.path} now: {problem}")
        if follower and problem and not await asyncio.to_thread(self._file.is_captured, follower.copy.session):
            raise BusyError(f"the last commit cannot be undone until the node has read it: {problem}")
        if follower is None or not follower.copy.commits.spans:
            raise NotFoundError("there is no commit to undo")
        spans, site = follower.copy.commits.spans, self._node.storage.engine.context.site
        span = spans.pop()
        try:
            ids = await self._node.storage.read(lambda tx: _transaction_ids(tx, site, span))
            for each in ids:
                _refuse_partial(await self._node.preview_revert(transaction=each))
            reports = [await self._node.revert(transaction=each) for each in ids]
        except MeshError:
            spans.append(span)  # so that the next call does not undo an earlier commit instead
            raise
        counts = ("restored", "updated", "deleted", "skipped")
        totals = {name: sum(getattr(report, name) for report in reports) for name in counts}
        return msgspec.structs.replace(reports[-1], **totals)

    def _migration_block(self, version: int | None) -> MigrationBlock:
        return MigrationBlock(self._file, version)

    async def _changes_since(self, seen: Counter[str]) -> AsyncIterator[frozenset[str]]:
        while not self._node._ended():
            notified = self._node.storage.changed.listen()
            if changed := self._file.shared.written - seen:
                seen += changed
                yield frozenset(changed)
            await notified.wait()


def _refuse_partial(preview: RevertReport) -> None:
    """Refuse an undo that would skip rows, because the application wrote them to hold together with the others."""
    if preview.skipped:
        reasons = (f"{row.table} {row.label}: {row.reason}" for row in preview.rows if row.action == "skip")
        raise UsageError(f"the last commit cannot be undone: {next(reasons, 'some of its rows cannot be reverted')}")


def _transaction_ids(tx: Tx, site: bytes, span: Span) -> list[str]:
    """Return the ids under which history lists a commit, newest first. It splits one in which the program paused."""
    after, until = span
    recent = takewhile(lambda each: each.end > after, transactions.newest_first(tx, None))
    if ids := [each.id for each in recent if each.site == site and each.end <= until]:
        return ids
    raise NotFoundError("the last commit cannot be undone, because it has left the history")
