"""A node without a network. Commands use it while the node is stopped, and `Node` adds startup and shutdown."""

import asyncio
import math
import os
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, nullcontext, suppress
from pathlib import Path
from typing import Any, BinaryIO

from meshnode.api.interface import Operations
from meshnode.api.operation import Operation
from meshnode.api.views.common import Receipt, WaitResult, table_text
from meshnode.engine.core import ancestry_periods
from meshnode.errors import MeshError
from meshnode.home.database_file import DatabaseFile, database_of
from meshnode.home.directory import Home
from meshnode.home.merge_files import finish_merge
from meshnode.home.move_marker import check_not_moved
from meshnode.mesh.retention import maintenance, upkeep
from meshnode.model.blobs import Attachment
from meshnode.model.site import SiteKey
from meshnode.node.services import Services
from meshnode.recovery.identity.renewal import finish_renewal
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import Storage
from meshnode.store.tables import adopted_files
from meshnode.tables.typed.indexes import Indexes
from meshnode.tables.typed.row_writes import RequestedWrite
from meshnode.tables.typed.save_bases import with_bases
from meshnode.tables.typed.seen_rows import Source
from meshnode.tables.typed.table_access import TableAccess
from meshnode.util.public_errors import public
from meshnode.util.supervisor import Supervisor


class LocalNode(Operations, TableAccess):
    """The operations and the table API, served in this process."""

    def __init__(self, home: Home, storage: Storage | None, *, running: bool = False) -> None:
        self._runtime = Runtime(home, storage, running=running)
        self._services = Services(self._runtime, self, self._paused)
        self._queried_paths: set[Path] = set()  # the adopted files from which the program can have read rows
        super().__init__(self._services.change_feed, self._services.transactions)

    @property
    def home(self) -> Home:
        """The directory that holds the node's keys and settings."""
        return self._runtime.home

    @property
    def storage(self) -> Storage:
        """The open database, for use by tables and live queries."""
        return self._runtime.storage

    @property
    def _supervisor(self) -> Supervisor:
        return self._runtime.supervisor

    @public
    async def adopt(self, *tables: str, own_numbers: bool = False, table_class: str | None = None) -> list[str]:
        """Replicate plain SQL writes to these tables of the node's database, or to all. Return the tables' names.

        This is `adopt_file` for the file that was passed to `open` as `database`. The node's own tables move out of
        that file. Raises RegistrationError, and changes nothing, if a table that is named cannot be adopted.

        Use `database` instead for your application's own file, and `adopt_file` for another application's.
        """
        self.refuse_ended()
        return await self._services.adoption.adopt(*tables, own_numbers=own_numbers, table_class=table_class)

    @public
    async def wait_synced(self, peer: str | None = None, *, timeout_s: float = 60.0) -> WaitResult:
        """Wait until this node and `peer` (default: every member) have all of each other's changes.

        A member counts as synced only if it has connected since this node came online, or a connected member relays
        its signed progress report. After `timeout_s` seconds, raises a BehindError that says who is behind and why.
        Raises NotFoundError if no member has the name or device ID `peer`.

        Use this rather than `wait`, which reports a timeout only in its result.
        """
        return await self._services.waiting.wait_synced(peer, timeout_s)

    @public
    async def add_attachment(
        self,
        source: str | os.PathLike[str] | bytes | BinaryIO | Iterable[bytes] | AsyncIterable[bytes],
        *,
        name: str | None = None,
        progress: Callable[[int, int], object] | None = None,
    ) -> Attachment:
        """Store a file, bytes, an open binary file or a stream of pieces, and return the value for a row's field.

        `name` defaults to a file's name. `progress` gets the bytes stored and the total, or 0 if that is unknown.
        Raises the errors of `import_attachment`.

        Use this rather than `import_attachment`, which takes only a path and must be iterated.
        """
        return await self._services.attachments.add_attachment(source, name, progress)

    @public
    async def write_rows(self, writes: Sequence[RequestedWrite]) -> Receipt:
        """Apply writes prepared by a `Table` or `Transaction` atomically."""
        async with with_bases(writes, self._sources) as completed:
            return await self._services.tables.write_rows(completed)

    def _sources(self, write: RequestedWrite) -> list[Source]:
        stored = Source.of(self.storage.file.path, table_text(write.schema, write.table))
        return [stored, *(Source.of(path, write.table) for path in self._queried_paths)]

    async def _set_indexes(self, name: tuple[str, str], indexes: Indexes) -> None:
        await self._services.tables.set_indexes(name, indexes)

    async def _capture_sql_writes(self, schema: str, table: str) -> None:
        """Sign the pending SQL writes that an application has made to an adopted table, so that a read sees them."""
        await self._runtime.files.flush_tables([(schema, table)])

    def refuse_ended(self) -> None:
        """Raise ClosedError unless the node is open."""
        self._runtime.check_open()

    def _paused(self) -> AbstractAsyncContextManager[None]:
        """Return a context in which the network and background tasks are stopped. This class has neither."""
        return nullcontext()

    async def _query_files(self) -> list[DatabaseFile]:
        """Update adopted files, and return the databases for SQL queries: the application's, then the node's."""
        await self._runtime.files.flush()
        file = await self._runtime.files.primary_file()
        if file is None:
            return [self.storage.file]
        self._queried_paths.add(file.path)
        return [file, self.storage.file]

    def _ended(self) -> bool:
        return self._runtime.closed

    def _handler(self, operation: Operation) -> Any:
        return self._services.handler(operation)


@asynccontextmanager
async def open_local(home: Home, *, writing: bool, taking_back: bool = False) -> AsyncIterator[LocalNode]:
    """Open the database of a stopped node. For `writing`, the caller must hold the home's lock.

    Opening for writing raises IdentityError if the identity was moved to another device, unless `taking_back` is set.
    """
    if writing:
        finish_renewal(home)  # in case `identity renew` was interrupted
        if not taking_back:
            check_not_moved(home)
    key = home.site_key() if writing else None
    storage = await asyncio.to_thread(open_storage, home, key)
    try:
        node = LocalNode(home, storage)
        if writing:  # the startup steps of a running node that writes depend on
            await maintenance.finish_erasure(storage)  # in case erasing a forgotten row was interrupted
            # Tell members from when this device's events name the writes that they replace (protocol §27).
            await storage.transact(ancestry_periods.announce)
            await node._services.start_adoption()
            node._services.definitions.attach()  # registering a table now also publishes its definition
        yield node
        if writing and storage.engine.context.pending.merges:  # no background task will write the merged values
            await node._runtime.finish_merges()
        await node._runtime.files.flush(math.inf)  # show what the command received
        await node._runtime.sync_whole_files(math.inf)
        if writing:
            await upkeep.finish_upkeep(node._runtime, node._services.mesh)
    finally:
        await storage.close()


def open_storage(
    home: Home, key: SiteKey | None, writes_paused: Callable[[], bool] = lambda: False, *, is_embedded: bool = False
) -> Storage:
    """Open the home's database, read-only without `key`. `writes_paused` tells whether local writes must wait.

    Earlier releases kept the node's tables inside an adopted application file. A writer first moves them out.
    """
    if key is not None:
        finish_merge(home, key)  # in case a move into another mesh was interrupted
    if key is not None and _is_in_adopted_file(database_of(home, key)):
        from meshnode.app_files.adoption.embedding import move_store_out

        move_store_out(home)
    return Storage.open(database_of(home, key), key, writes_paused, is_embedded=is_embedded)


def _is_in_adopted_file(file: DatabaseFile) -> bool:
    """Return whether the node's own tables are inside an application's file, where earlier releases kept them."""
    with suppress(MeshError), closing(file.reader()) as reader, reader.snapshot() as tx:  # opening reports the error
        return adopted_files.has_old_adoption(tx)
    return False
