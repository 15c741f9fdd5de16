"""Keeps an attached app's database up to date by streaming pages of changes from the node."""

import asyncio
from contextlib import aclosing
from typing import Final

from meshnode.admin.apps.projection import CopyPosition, Projection
from meshnode.api.interface import values_size
from meshnode.api.views.apps import ProjectionPage, WrittenView
from meshnode.control.client import ControlClient
from meshnode.errors import BusyError, MeshError, TransportError
from meshnode.home.directory import Home
from meshnode.home.lock import unreachable_node, unreachable_text
from meshnode.limits import KIB, MIB
from meshnode.tables.typed.change_feed import CHANGE_PAGE
from meshnode.tables.typed.indexes import Indexes
from meshnode.util.supervisor import BackgroundTasks, Supervisor, describe, report_success
from meshnode.util.tasks import ChangeNotifier
from meshnode.util.workers import Workers

LOOK_S: Final = 0.25  # reconnect interval while the node is down
REST_S: Final = 2.0  # between attempts at an erasure
HELD_BYTES: Final = 64 * MIB  # more pages are applied even if they may end within a transaction


class ProjectionFollower:
    """Runs while the app is attached. Notifies `changed` after each page and on connecting or disconnecting."""

    def __init__(self, home: Home, projection: Projection, changed: ChangeNotifier) -> None:
        self.client: ControlClient | None = None
        """The connection to the node, or None while it is down."""
        self.error: MeshError | None = None
        """The error that is preventing progress."""
        self.current = False  # nothing is known to be missing
        self.rebuilds = 0  # number of full copies received
        self._home = home
        self._projection = projection
        self._changed = changed
        self._thread = Workers("meshnode-projection", 1)

    @property
    def at(self) -> CopyPosition:
        return self._projection.at

    def shows(self, written: WrittenView) -> bool:
        """Return whether a write has reached the copy."""
        position = self.at
        if not position.epoch:  # no full copy has been completed
            return False
        node_restarted = position.epoch != written.epoch  # its sequence numbers may then have gone back
        return position.seq >= written.receipt.seq or (node_restarted and self.current)

    def start(self, supervisor: Supervisor) -> BackgroundTasks:
        tasks = BackgroundTasks(supervisor)
        tasks.start("following the node", self._stay_connected)
        tasks.start("erasing a row", self._finish_erasures)
        return tasks

    async def _finish_erasures(self) -> None:
        """Retry an erasure that a reader has prevented, without waiting for the node to send another change."""
        while True:
            if not self._projection.has_traces:
                report_success()
                await self._changed.until(lambda: self._projection.has_traces)
            await asyncio.sleep(REST_S)
            await asyncio.get_running_loop().run_in_executor(self._thread, self._projection.erase_traces)

    async def _stay_connected(self) -> None:
        while True:
            try:
                client = await ControlClient.connect(self._home)
                if client is None:
                    raise TransportError(not_running_message(self._home))
                self._set_state(client, None)
                await self._follow(client)
            except (TransportError, BusyError) as error:  # the node is down or busy, so retry soon
                self._set_state(None, error)
                await asyncio.sleep(LOOK_S)
            except MeshError as error:
                self._set_state(None, error)
                raise
            except Exception as error:
                self._set_state(None, MeshError(f"cannot update the attached database: {describe(error)}"))
                raise

    async def set_indexes(self, name: tuple[str, str], indexes: Indexes) -> None:
        await asyncio.get_running_loop().run_in_executor(self._thread, self._projection.set_indexes, name, indexes)

    async def close(self) -> None:
        """Close the database. Call this after its tasks have stopped."""
        await asyncio.get_running_loop().run_in_executor(self._thread, self._projection.close)
        self._thread.shutdown()

    async def _follow(self, client: ControlClient) -> None:
        """Apply pages until the node stops or a full copy is needed.

        Only a `current` page is sure to end between two transactions, so earlier pages are held and applied with it.
        """
        at, loop = self.at, asyncio.get_running_loop()
        pages = client.project(at.schema, epoch=at.epoch, since=at.seq)
        held: list[ProjectionPage] = []
        held_bytes = 0
        async with aclosing(pages) as stream:
            async for page in stream:
                if page.rows in ("first", "all"):  # a full copy begins
                    self.rebuilds += 1
                held.append(page)
                if not page.current:
                    self.current = False
                    held_bytes += _size(page)
                    if held_bytes < HELD_BYTES:
                        continue
                applied = await loop.run_in_executor(self._thread, self._projection.apply, *held)
                held, held_bytes = [], 0
                self.current = applied and page.current
                report_success()
                self._changed.notify()
                if not applied:  # the caller subscribes again from the copy's position
                    return
        raise TransportError("the node was stopped")

    def _set_state(self, client: ControlClient | None, error: MeshError | None) -> None:
        self.client, self.error = client, error
        self.current = self.current and client is not None
        self._changed.notify()


def _size(page: ProjectionPage) -> int:
    """Estimate the memory that a page takes. An empty one counts too, so that other schemas cannot hold up the copy."""
    values = (part.columns for each in page.changes for part in (each.change, each.row) if part is not None)
    return KIB * max(len(page.changes), CHANGE_PAGE) + sum(map(values_size, values))


def is_permanent_error(error: MeshError | None) -> bool:
    """Return whether an error needs user action, so that waiting is pointless."""
    return error is not None and not isinstance(error, TransportError | BusyError)


def not_running_message(home: Home) -> str:
    if holder := unreachable_node(home.lock_path):
        return unreachable_text(home.lock_path, holder)
    return f"no node is running in {home.path}; start it with `meshnode up`"
