"""The `resume` operation, which declares this copy to be the device (protocol §8.8)."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from meshnode.api.views.common import IdentityView, Status
from meshnode.engine.delivery import incarnation as delivery_incarnation
from meshnode.home.directory import INCARNATION_BYTES
from meshnode.home.move_marker import clear_move_marker
from meshnode.mesh.replication.mesh import Mesh
from meshnode.runtime.runtime import Runtime


class IdentityService:
    def __init__(self, runtime: Runtime, mesh: Mesh, status: Callable[[], Awaitable[Status]]) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._status = status

    async def resume(self) -> IdentityView:
        """Store a new random incarnation id in both the database and the home, and start sending again."""
        incarnation = secrets.token_bytes(INCARNATION_BYTES)
        # `asked` counts the peers from which this device's own events are requested.
        asked = await self._runtime.storage.write(
            lambda engine: delivery_incarnation.resume(engine.context, incarnation)
        )
        await asyncio.to_thread(self._runtime.home.write_incarnation, incarnation)
        clear_move_marker(self._runtime.home)
        if self._runtime.running:
            self._mesh.settings = replace(self._mesh.settings, publishing=True)
        await self._runtime.peers.resumed()
        status = await self._status()
        return IdentityView(
            site=status.site, short=status.short, name=status.name, publishing=status.publishing, asked=asked
        )
