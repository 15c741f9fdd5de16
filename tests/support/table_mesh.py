"""Real nodes on loopback that start without tables."""

import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from itertools import permutations
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from meshnode import Config, MismatchView, Node, join
from support.nodes import PATIENCE_S, TABLE, loopback, until


class Devices:
    """Starts and stops devices by name. Each joins through the first, and dials all earlier ones."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: dict[str, Node] = {}  # those that are started
        self._configs: dict[str, Config] = {}

    async def pair(
        self, name: str, *, automatic: bool = True, dials: Sequence[str] | None = None, role: str = "member"
    ) -> None:
        """Add a device without starting it. `automatic` is its setting `auto_create_tables`."""
        if self._configs:
            first = self.nodes[next(iter(self._configs))]
            await join(self.folder / name, (await first.invite(role=role)).invite, name=name)
        ports = [config.port for other, config in self._configs.items() if dials is None or other in dials]
        self._configs[name] = replace(loopback(*ports, name=name), auto_create_tables=automatic)

    async def start(self, name: str, *, online: bool = True, **pairing: Any) -> Node:
        """Start a device, after pairing it if it is new."""
        if name not in self._configs:
            await self.pair(name, **pairing)
        node = self.nodes[name] = await Node(self.folder / name, config=self._configs[name]).__aenter__()
        if not online:
            await node.set_online(False)
        return node

    async def stop(self, *names: str) -> None:
        """Stop these devices, or all."""
        async with AsyncExitStack() as stack:
            for name in names or list(self.nodes):
                stack.push_async_exit(self.nodes.pop(name))

    async def sync(self) -> None:
        """Bring all devices online and wait until they have exchanged everything."""
        for node in self.nodes.values():
            await node.set_online(True)
        for node in [*self.nodes.values()] * 2:  # a device publishes again after it has followed another's definition
            await node.wait_synced(timeout_s=PATIENCE_S)

    async def sync_started(self) -> None:
        """Wait until the started devices have exchanged everything, whatever the stopped ones lack."""
        for name, other in [*permutations(self.nodes, 2)] * 2:
            await self.nodes[name].wait_synced(other, timeout_s=PATIENCE_S)


@asynccontextmanager
async def devices(folder: Path) -> AsyncIterator[Devices]:
    """Stop all devices when the block ends."""
    made = Devices(folder)
    try:
        yield made
    finally:
        await made.stop()


async def shows(node: Node, rows: dict[str, dict[str, Any]]) -> None:
    """Wait until the test table has exactly these rows, given by id."""

    async def holds() -> bool:
        tables = [each.table for each in await node.tables()]
        return TABLE in tables and {row.key["id"]: row.columns for row in await node.rows(TABLE)} == rows

    await until(node, holds)


async def mismatches(node: Node, *kinds: str) -> list[MismatchView]:
    """Wait until the node reports mismatches of exactly these kinds, and return them."""
    found: list[MismatchView] = []

    async def holds() -> bool:
        found[:] = (await node.status()).mismatches
        return [each.kind for each in found] == list(kinds)

    await until(node, holds)
    return found


async def run_sql(node: Node, statement: str) -> None:
    """Run a statement on the node's database from another connection, as an application would."""
    with closing(sqlite3.connect((await node.status()).database, timeout=PATIENCE_S)) as db, db:
        db.execute(statement)
