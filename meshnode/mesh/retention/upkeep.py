"""Do the background work that is due when a node closes, since a program that runs briefly never gets to it.

A pass over the history cannot be resumed. So that closing stays quick and a long pass still ends, the time allowed
doubles whenever it has run out, and returns to its least after a close that finished the work.
"""

import asyncio
from typing import Final

from meshnode.errors import MeshError
from meshnode.mesh.blobs import garbage
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.retention import history_limit, maintenance
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite import meta

LEAST_S: Final = 1.0
_FACTOR: Final = "upkeep_factor"  # the meta key of a multiple of that


async def finish_upkeep(runtime: Runtime, mesh: Mesh) -> None:
    """Call this once the background tasks that do the same work have ended. A failure is only logged."""
    storage = runtime.storage
    try:
        factor = await storage.read(lambda tx: meta.read_counter(tx, _FACTOR))
        try:
            async with asyncio.timeout(LEAST_S * factor):
                await _collect_garbage(runtime, mesh)
                await history_limit.compact_if_due(storage, mesh, wall_ms())
                await maintenance.shrink_old_versions(storage)
        except TimeoutError:
            await storage.transact(lambda _, tx: meta.write(tx, _FACTOR, 2 * factor))
        else:
            if factor > 1:
                await storage.transact(lambda _, tx: meta.remove(tx, _FACTOR))
    except MeshError as error:
        maintenance.log_deferred("upkeep", error)


async def _collect_garbage(runtime: Runtime, mesh: Mesh) -> None:
    """Remove unused blobs. One that has expired stays unless the files are read, since a new row may refer to it."""
    now_ms = wall_ms()
    if await runtime.storage.read(
        lambda tx: garbage.exists(tx, now_ms) or bool(garbage.unused_attachments(tx, now_ms))
    ):
        unread = await runtime.files.flush(0)
        await maintenance.collect_garbage(runtime.storage, mesh, 0 if unread else now_ms)
