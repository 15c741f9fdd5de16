"""Runs many peers in one process, so that twenty fit on a two-core machine.

Each peer is a full node with its own home and port, and dials only the measured node. A line `N` on standard input
starts the first N peers and is answered with a line. End of input stops them.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from meshnode.bench.homes import create_founder_home, create_member_homes
from meshnode.bench.nodes import LOOPBACK, TIMEOUT_S, NodeProcess, embedded, fail_on_timeout, free_port, run_module
from meshnode.errors import StoreError


@dataclass(slots=True)
class PeerGroup:
    """The node that is measured, and the process of its peers."""

    node: NodeProcess
    peers: asyncio.subprocess.Process

    async def start_peers(self, count: int) -> None:
        """Run `count` peers, and wait until they are connected and in sync."""
        assert self.peers.stdin is not None
        assert self.peers.stdout is not None
        self.peers.stdin.write(b"%d\n" % count)
        async with fail_on_timeout(TIMEOUT_S, f"{count} peers did not start"):
            if not await self.peers.stdout.readline():
                raise StoreError("the peer process exited: use fewer peers or more memory")
        await self.node.linked(count)
        await self.node.client.wait(timeout_s=TIMEOUT_S, live_only=True)


@asynccontextmanager
async def create_peer_group(folder: Path, count: int) -> AsyncIterator[PeerGroup]:
    """Start a node and prepare `count` members, which are not yet running."""
    port = free_port()
    home = await create_founder_home(folder / "node")
    address = f"{LOOPBACK}:{port}"
    homes = await create_member_homes(home, [folder / f"peer-{number:02}" for number in range(count)], address)
    folders = [str(each.path) for each in homes]
    async with NodeProcess(home, port) as node, run_module(__name__, address, *folders) as peers:
        yield PeerGroup(node, peers)


async def _run(address: str, folders: Sequence[str]) -> None:
    lines, loop = iter(sys.stdin.readline, ""), asyncio.get_running_loop()
    running = 0
    async with AsyncExitStack() as nodes:
        while (line := await loop.run_in_executor(None, next, lines, "")) != "":
            for folder in folders[running : int(line)]:
                await nodes.enter_async_context(embedded(Path(folder), free_port(), address))
            running = max(running, int(line))
            print(running, flush=True)


if __name__ == "__main__":
    asyncio.run(_run(sys.argv[1], sys.argv[2:]))
