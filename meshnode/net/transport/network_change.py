"""Tell a transport when it must start afresh because this device has moved to another network."""

import asyncio
from collections.abc import Collection

from meshnode.net.transport.interface import Connection

_ROUTE_DELAY_S = 0.5  # a new address usually comes before its routes
_SURVIVAL_S = 2.0  # how long connections get to answer after a network change


async def fatal_network_change(changed: asyncio.Event, connections: Collection[Connection]) -> None:
    """Wait for a network change that none of the transport's current `connections` survives."""
    while True:
        await changed.wait()
        await asyncio.sleep(_ROUTE_DELAY_S)
        changed.clear()
        older = [connection for connection in connections if connection.usable]
        answers = await asyncio.gather(*(connection.ping(_SURVIVAL_S) for connection in older))
        connected_meanwhile = any(each.usable and each not in older for each in connections)
        if not (any(answers) or connected_meanwhile):
            return
