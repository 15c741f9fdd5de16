"""Keep the node's view of an application's own file current for connections and queries."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
import time
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakSet

from meshnode.errors import MeshError
from meshnode.features.adoption.declarations.sections import with_sections
from meshnode.features.adoption.file import app_file, schema, setup
from meshnode.features.adoption.follower import Follower
from meshnode.features.adoption.service import AdoptionService
from meshnode.features.adoption.session import Session
from meshnode.features.adoption.working_copy import Step
from meshnode.home.database_file import DatabaseFile
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.storage import Storage
from meshnode.store.tables.adopted_files import Wait

if TYPE_CHECKING:
    from meshnode.node.node import Node


class OwnFile:
    """The node's side of a `Database`. It is also the host of the file's queries."""

    def __init__(self, node: Node, adoption: AdoptionService, file_no: int, path: Path) -> None:
        self._node = node
        self._adoption = adoption
        self._file_no = file_no
        self.path = path
        self.shared = adoption.shared[file_no]
        self._connections: WeakSet[sqlite3.Connection] = WeakSet()
        self._connections_lock = threading.Lock()
        self._loop, self._loop_thread = asyncio.get_running_loop(), threading.get_ident()
        self._watched_version: int | None = None  # a schema version that has no unwatched table

    @property
    def follower(self) -> Follower | None:
        """The file's follower, or None if the file has been released."""
        return self._adoption.follower_of(self._file_no)

    def add_connection(self, connection: sqlite3.Connection) -> None:
        with self._connections_lock:
            self._connections.add(connection)

    def connections_in_transaction(self) -> list[sqlite3.Connection]:
        """Return the application's connections that have a transaction open, except those that always have one."""
        found = []
        with self._connections_lock:
            for connection in self._connections:
                with suppress(sqlite3.ProgrammingError):  # it is closed
                    if connection.in_transaction and getattr(connection, "autocommit", None) is not False:
                        found.append(connection)
        return found

    def capture(self, db: sqlite3.Cursor) -> None:
        """Have the node capture the file, if it has a commit or a table that is not captured yet. This blocks.

        It reads through the application's connection, because a new one would have to parse the schema.
        """
        follower = self.follower
        if follower is None or self._ended() or self.shared.block or follower.last_step.wait is Wait.MIGRATION:
            return
        # The node reports its own problems with the file, which must not fail the application's statement.
        with suppress(MeshError, sqlite3.Error):
            session, version = follower.copy.session, app_file.schema_version(db)
            if version != self._watched_version:
                with app_file.open_file(self.path) as own:
                    self._watched_version = None if _unwatched_tables(own, session) else version
            is_watched, note = version == self._watched_version, app_file.last_note(db)
            if is_watched and note in (None, session.state.note):
                return
            if threading.get_ident() != self._loop_thread:  # where waiting would block the node itself
                with suppress(TimeoutError, CancelledError, RuntimeError):  # it is busy, or has just been closed
                    work = _capture_note(follower, note) if is_watched else self.settle()
                    asyncio.run_coroutine_threadsafe(work, self._loop).result(FLUSH_S)
            if _has_uncaptured_commit(db, session):
                follower.copy.commits.overtaken()
            if not is_watched:
                with app_file.open_file(self.path) as own:
                    _watch_new_tables(own, session)

    def is_captured(self, session: Session) -> bool:
        """Return whether the node has read every commit. This blocks."""
        with app_file.open_file(self.path) as db:
            return not _has_uncaptured_commit(db, session)

    async def settle(self) -> Follower | None:
        """Bring the file and the store up to date with each other. Return None if the file has been released."""
        if (follower := self.follower) is not None:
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
        await self.settle()
        return [self.for_reading()]

    def for_reading(self) -> DatabaseFile:
        """Return the file with its profile's collations."""
        follower = self.follower
        return DatabaseFile(self.path, collations=follower.copy.session.options.profile.collations if follower else {})


async def _capture_note(follower: Follower, note: tuple[int, float] | None) -> None:
    """Capture and sign the file up to a note. The round that its commit has started often does, which saves one."""
    async with follower.lock:
        if follower.copy.session.state.note == note and follower.last_step == Step():
            return
    await follower.settle(time.monotonic() + FLUSH_S, thorough=False)


def _has_uncaptured_commit(db: sqlite3.Connection | sqlite3.Cursor, session: Session) -> bool:
    return app_file.last_note(db) not in (None, session.state.note)


def _unwatched_tables(db: sqlite3.Connection, session: Session) -> set[str]:
    """Return the tables that lack capture triggers, and are not known to be local."""
    return setup.unwatched_tables(db).difference(session.state.local)


def _watch_new_tables(db: sqlite3.Connection, session: Session) -> None:
    """Add the triggers that the node could not add in time, so that new rows will not pass for a migration's."""
    synced = set(session.options.tables)
    names = _unwatched_tables(db, session) - synced
    # A table that was rebuilt, under any name, must stay without triggers, by which the node knows to scan it.
    if names and synced.issubset(schema.application_tables(db)):
        with app_file.transaction(db, write=True):
            setup.watch(db, schema.describe(db, names, with_sections(db, session.options).profile)[0])
