"""A mesh for LAN scenarios. Homes are created once and copied, and each node runs as a process in its host."""

import asyncio
import json
import shutil
import sqlite3
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

from meshnode import Node, join
from meshnode.api.interface import Operations
from support.lan import Lan
from support.nodes import PATIENCE_S, TABLE, Process, add_notes, loopback

PORT = 4747
POLL_S = 0.02  # polling interval
TUNED = Path(__file__).with_name("tuned.py")
# Detect a silent connection after 3 s instead of 45 s.
IMPATIENT = {"KEEP_ALIVE_S": 1.0, "SILENCE_S": 3.0}


async def make_homes(folder: Path, count: int) -> list[Path]:
    """Create the homes of one mesh, each with the test table and no remembered peer addresses."""
    homes = [folder / f"n{number}" for number in range(count)]
    async with Node(homes[0], config=loopback(name="n0")) as founder:
        await add_notes(founder)
        for home in homes[1:]:
            await join(home, (await founder.invite()).invite, name=home.name)
            async with Node(home, config=loopback(name=home.name)) as node:
                await add_notes(node)
    for home in homes:
        with closing(sqlite3.connect(home / "meshnode.db")) as database, database:
            database.execute("DELETE FROM meshnode_addresses")
    return homes


class LanMesh:
    """A mesh on a LAN. Host i runs the node of `homes[i]`."""

    def __init__(self, lan: Lan, homes: Sequence[Path], folder: Path) -> None:
        self.lan = lan
        self.homes = [Path(shutil.copytree(home, folder / home.name)) for home in homes]

    def node(self, host: int, *arguments: str, limits: dict[str, float] | None = None) -> Process:
        """Return a host's node without starting it. `limits` overrides its default limits."""
        program = ["-m", "meshnode"] if limits is None else [str(TUNED), json.dumps(limits)]
        at = ["--port", str(PORT)]
        return Process(self.homes[host], *at, *arguments, before=self.lan.enter(host), program=program)

    @asynccontextmanager
    async def running(self, *hosts: int, limits: dict[str, float] | None = None) -> AsyncIterator[list[Process]]:
        """Start the nodes of these hosts concurrently and kill them on exit."""
        async with started([self.node(host, limits=limits) for host in hosts]) as nodes:
            yield nodes


@asynccontextmanager
async def started(nodes: list[Process]) -> AsyncIterator[list[Process]]:
    """Start the nodes concurrently and kill them on exit."""
    async with AsyncExitStack() as stack:
        for node in nodes:
            stack.push_async_exit(node)
        async with asyncio.TaskGroup() as starting:
            for node in nodes:
                starting.create_task(node.start())
        yield nodes


async def eventually(holds: Callable[[], Awaitable[bool]], seconds: float = PATIENCE_S) -> float:
    """Poll until the condition holds and return the elapsed seconds."""
    started = time.monotonic()
    async with asyncio.timeout(seconds):
        while not await holds():  # noqa: ASYNC110 - another process has no event to wait for
            await asyncio.sleep(POLL_S)
    return time.monotonic() - started


async def links_to(node: Operations, *names: str, seconds: float = PATIENCE_S) -> float:
    """Wait until exactly these members are connected to the node."""

    async def holds() -> bool:
        return {peer.name for peer in await node.peers() if peer.linked} == set(names)

    return await eventually(holds, seconds)


async def discovery_on(node: Operations) -> None:
    """Wait until the node's mDNS discovery has started and reports no problem."""

    async def holds() -> bool:
        return (await node.status()).discovery == "on"

    await eventually(holds)


async def row_at(node: Operations, key: str, *, seconds: float = PATIENCE_S) -> float:
    """Wait until the node has the row with this id."""

    async def holds() -> bool:
        return await node.get(TABLE, {"id": key}) is not None

    return await eventually(holds, seconds)
