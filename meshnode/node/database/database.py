"""`Database`: the handle to an application's own file, for `Node`."""

from __future__ import annotations

import asyncio
import os
import sqlite3
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from meshnode.api.views.history import RevertReport
from meshnode.errors import MeshError, NotFoundError
from meshnode.features.adoption.file import app_file, schema, setup
from meshnode.features.adoption.follower import Follower
from meshnode.features.adoption.profiles import catalog
from meshnode.features.adoption.recent_commits import Span
from meshnode.features.adoption.service import AdoptionService
from meshnode.features.history import transactions
from meshnode.features.tables.live_query import Params, live_rows, query_rows
from meshnode.home.database_file import DatabaseFile, create_private
from meshnode.model.collations import define_collations
from meshnode.node.callbacks import ErrorCallback, Subscription, subscribe_on_loop
from meshnode.node.database.connection import Connection
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.connection import flush_fully
from meshnode.store.sqlite.database import BUSY_MS, Tx
from meshnode.store.tables import adopted_files
from meshnode.util.sqlite_uri import sqlite_uri

if TYPE_CHECKING:
    from meshnode.node.node import Node


class Database:
    """An application's own SQLite file, from `node.database`. Write to it with SQL, on connections from `connect`."""

    def __init__(self, node: Node, adoption: AdoptionService, file_no: int, path: Path) -> None:
        self._node = node
        self._adoption = adoption
        self._file_no = file_no
        self._path = path
        self._written = adoption.written[file_no]
        self._loop, self._loop_thread = asyncio.get_running_loop(), threading.get_ident()

    @property
    def path(self) -> Path:
        """The file's absolute path."""
        return self._path

    def connect(self) -> sqlite3.Connection:
        """Open a connection with foreign keys on and a busy timeout of 10 seconds. It may move between threads.

        Its implicit transactions begin IMMEDIATE, at their first write. Before a transaction, it waits up to 5 seconds
        for the node to capture the previous one and any new table. Write on a worker thread, as with
        `asyncio.to_thread`: while a statement waits on the node's event loop, the node cannot release its lock.
        """
        db = sqlite3.connect(
            sqlite_uri(self._path, "rw"),
            uri=True,
            timeout=BUSY_MS / 1000,
            isolation_level="IMMEDIATE",
            check_same_thread=False,
            factory=Connection,
        )
        db.before_transaction = self._capture
        db.execute("PRAGMA foreign_keys = ON")
        define_collations(flush_fully(db), self._file().collations)
        return db

    def changes(self) -> AsyncIterator[frozenset[str]]:
        """Yield the names of the synced tables that change from now on, here or elsewhere, once the file has the rows.

        Changes in quick succession are reported together. Ends when the node closes.
        """
        return self._changes_since(self._written.copy())

    def on_changes(
        self, callback: Callable[[frozenset[str]], object], *, failed: ErrorCallback | None = None
    ) -> Subscription[frozenset[str]]:
        """Call `callback` on the event loop with each item of `changes`."""
        return subscribe_on_loop(self.changes(), callback, failed)

    async def query(self, sql: str, params: Params = (), *, row: type[Any] = dict) -> list[Any]:
        """Run a SELECT on the file, with the rules of `Node.query`."""
        return await query_rows(self, sql, params, row)

    def live(self, sql: str, params: Params = (), *, row: type[Any] = dict) -> AsyncIterator[list[Any]]:
        """Yield the result of a SELECT on the file now and whenever it changes, with the rules of `Node.live`."""
        return live_rows(self, sql, params, row)

    async def undo(self) -> RevertReport:
        """Revert the last commit to the file's synced tables that is not undone yet. Later changes are kept.

        Raises NotFoundError if there is none since the node started, joined a mesh, or saw the schema change.
        """
        self.refuse_ended()
        follower = await self._settle()
        if follower is not None and (step := follower.last_step).is_unread:
            raise NotFoundError(f"the last commit cannot be undone until it has been read: {step.problem}")
        if follower is None or not follower.copy.commits.spans:
            raise NotFoundError("there is no commit to undo")
        spans, site = follower.copy.commits.spans, self.storage.engine.context.site
        span = spans.pop()
        try:
            ids = await self.storage.read(lambda tx: _transaction_ids(tx, site, span))
            reports = [await self._node.revert(transaction=each) for each in ids]
        except MeshError:
            spans.append(span)  # so that the next call does not undo an earlier commit instead
            raise
        counts = ("restored", "updated", "deleted", "skipped")
        totals = {name: sum(getattr(report, name) for report in reports) for name in counts}
        return msgspec.structs.replace(reports[-1], **totals)

    async def _changes_since(self, seen: Counter[str]) -> AsyncIterator[frozenset[str]]:
        while not self._ended():
            notified = self.storage.changed.listen()
            if changed := self._written - seen:
                seen += changed
                yield frozenset(changed)
            await notified.wait()

    # --- Capturing between transactions

    def _capture(self) -> None:
        """Have the node capture the file, if it has a commit or a table that is not captured yet. This blocks."""
        follower = self._adoption.follower_of(self._file_no)
        if follower is None or self._ended():
            return
        session = follower.copy.session
        # The node reports its own problems with the file, which must not fail the application's statement.
        with suppress(MeshError), app_file.open_file(self._path) as db:
            state = session.state
            new_tables = setup.unwatched_tables(db).difference(state.local)
            has_commit = app_file.last_note(db) not in (None, state.note)
            if not (new_tables or has_commit):
                return
            if threading.get_ident() != self._loop_thread:
                with suppress(TimeoutError, CancelledError, RuntimeError):  # it is busy, or has just been closed
                    asyncio.run_coroutine_threadsafe(self._settle(), self._loop).result(FLUSH_S)
                    return
            # The node cannot do it now. With triggers, at least new rows will not pass for a migration's.
            if has_commit:
                follower.copy.commits.overtaken()
            if new_tables:
                with app_file.transaction(db, write=True):
                    setup.watch(db, schema.describe(db, new_tables, session.options.profile)[0])

    async def _settle(self) -> Follower | None:
        """Bring the file and the store up to date with each other. Return None if the file has been released."""
        if (follower := self._adoption.follower_of(self._file_no)) is not None:
            await follower.settle(time.monotonic() + FLUSH_S, thorough=False)
        return follower

    # --- What queries need from their host

    @property
    def storage(self) -> Storage:
        return self._node.storage

    def refuse_ended(self) -> None:
        self._node.refuse_ended()

    def _ended(self) -> bool:
        return self._node._ended()

    async def _query_files(self) -> list[DatabaseFile]:
        await self._settle()
        return [self._file()]

    def _file(self) -> DatabaseFile:
        follower = self._adoption.follower_of(self._file_no)
        return DatabaseFile(self._path, collations=follower.copy.session.options.profile.collations if follower else {})


async def open_own_database(
    node: Node, adoption: AdoptionService, path: Path, profile: str | os.PathLike[str] | None
) -> Database:
    """Adopt a file, unless it is adopted and this device has passed the same profile before."""
    storage, home = node.storage, node.home.path
    name = profile if profile is None or isinstance(profile, str) else Path(profile)
    passed = None if name is None else msgspec.msgpack.encode((await asyncio.to_thread(catalog.load, name))[0])
    await asyncio.to_thread(create_private, path)
    known = await storage.read(lambda tx: adopted_files.find(tx, home, path))
    if known is None:
        await node.adopt_file(path, whole=False, dry_run=True)  # refuses a file or a name that syncs whole
    if known is None or passed not in (None, await storage.read(lambda tx: meta.read(tx, _profile_key(known.no)))):
        await adoption.adopt_file(path, profile=name, creates_tables=True)
    file = await storage.read(lambda tx: adopted_files.find(tx, home, path))
    if file is None:
        raise NotFoundError(f"{path} was released meanwhile")
    if passed is not None:
        await storage.transact(lambda _context, tx: meta.write(tx, _profile_key(file.no), passed))
    return Database(node, adoption, file.no, path)


def _profile_key(file_no: int) -> str:
    return f"passed_profile_{file_no}"


def _transaction_ids(tx: Tx, site: bytes, span: Span) -> list[str]:
    """Return the ids under which history lists a commit, newest first. It splits one in which the program paused."""
    after, until = span
    recent = takewhile(lambda each: each.end > after, transactions.newest_first(tx, None))
    if ids := [each.id for each in recent if each.site == site and each.end <= until]:
        return ids
    raise NotFoundError("the last commit cannot be undone, because it has left the history")
