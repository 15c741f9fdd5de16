"""Read-only access to a stopped node. It must not import the engine, which is slow to load."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from meshnode.api.interface import Operations
from meshnode.api.operation import Operation
from meshnode.errors import BusyError, StoreError
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.home.format_upgrade import is_older
from meshnode.node.services import Services
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import Storage
from meshnode.store.tables import adopted_files, whole_files


class ReadOnlyNode(Operations):
    """The operations over read-only storage. Those that write to the database raise UsageError."""

    def __init__(self, home: Home, storage: Storage) -> None:
        self._runtime = Runtime(home, storage)
        self._storage = storage
        self._services = Services(self._runtime, self)

    async def stale_files(self) -> dict[str, str]:
        """Return why each adopted file differs from the stored rows, by path."""
        if not await self._storage.read(lambda tx: bool(adopted_files.read_all(tx) or whole_files.read_all(tx))):
            return {}
        from meshnode.admin.status.files import unfinished_work  # slow to load

        home = self._runtime.home.path
        return await self._storage.read(lambda tx: unfinished_work(tx, home, self._runtime.membership(tx)))

    @property
    def needs_migration(self) -> bool:
        """Whether opening the node for writing would change its database's format."""
        return is_older(self._storage.file)

    def _handler(self, operation: Operation) -> Any:
        return self._services.handler(operation)


@asynccontextmanager
async def open_read_only(home: Home) -> AsyncIterator[ReadOnlyNode]:
    """Open the database of a stopped node without taking the home's lock."""
    try:
        storage = await asyncio.to_thread(lambda: Storage.open(database_of(home), None))
        try:
            yield ReadOnlyNode(home, storage)
        finally:
            await storage.close()
    except StoreError as error:
        # The first start after an upgrade moves the store out of an adopted file. That is not damage.
        if (await asyncio.to_thread(home.reloaded)).database_path != home.database_path:
            raise BusyError("the node moved its database while this command was reading it: try again") from error
        raise
