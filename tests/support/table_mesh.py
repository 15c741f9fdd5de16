"""Real nodes on loopback that start without tables."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from meshnode import MismatchView, Node, join
from support.nodes import PATIENCE_S, TABLE, loopback, until
from support.ports import free_port


class Devices:
    """Starts devices one at a time. Each joins through the first and dials all earlier ones."""

    def __init__(self, folder: Path, stack: AsyncExitStack) -> None:
        self.nodes: list[Node] = []
        self._folder = folder
        self._stack = stack
        self._ports: list[int] = []

    async def start(self, name: str, *, automatic: bool = True, online: bool = True) -> Node:
        """Start a device. `automatic` is its setting `auto_create_tables`."""
        home, port = self._folder / name, free_port()
        if self.nodes:
            await join(home, (await self.nodes[0].invite()).invite, name=name)
        config = replace(loopback(*self._ports, port=port, name=name), auto_create_tables=automatic)
        node = await self._stack.enter_async_context(Node(home, config=config))
        self._ports.append(port)
        self.nodes.append(node)
        if not online:
            await node.set_online(False)
        return node

    async def sync(self) -> None:
        """Bring all devices online and wait until they have exchanged everything."""
        for node in self.nodes:
            await node.set_online(True)
        for node in self.nodes * 2:  # a device publishes again after it has followed another's definition
            await node.wait_synced(timeout_s=PATIENCE_S)


@asynccontextmanager
async def devices(folder: Path) -> AsyncIterator[Devices]:
    """Stop all devices when the block ends."""
    async with AsyncExitStack() as stack:
        yield Devices(folder, stack)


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
