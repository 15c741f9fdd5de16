"""The cost of idle peers, and of writing to several peers compared with one.

The peers are full nodes that share one process, so that twenty fit on a two-core machine. This module runs as that
process: a line `N` on standard input starts the first N peers and is answered with a line. End of input stops them.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from meshnode.bench.homes import create_founder_home, create_member_homes
from meshnode.bench.nodes import LOOPBACK, TIMEOUT_S, NodeProcess, embedded, fail_on_timeout, free_port, run_module
from meshnode.bench.process import fine_cpu_s, memory_mb
from meshnode.bench.results import FanOut, Idle
from meshnode.bench.workload import write_rows
from meshnode.errors import StoreError

SETTLE_S: Final = 1.0  # time for a new connection's initial exchange
_SETTLED: Final = (
    "SELECT 1 WHERE ? = (SELECT count(*) FROM meshnode_outbound"
    " WHERE cursor = (SELECT max(position) FROM meshnode_log))"
)


async def idle(folder: Path, peers: int, seconds: float) -> Idle:
    """Measure an idle node with one peer, then with all. The peers run in a separate process."""
    async with create_peer_group(folder, peers) as group:
        one_cpu, one_mb = await _idle_usage(group, 1, seconds)
        cpu, mb = await _idle_usage(group, peers, seconds)
    return Idle(peers=peers, one_cpu_percent=one_cpu, all_cpu_percent=cpu, one_memory_mb=one_mb, all_memory_mb=mb)


async def fan_out(folder: Path, peers: int, events: int) -> FanOut:
    """Measure the writer's CPU time, in transactions of 500, until every peer has acknowledged the last write."""
    async with create_peer_group(folder, peers) as group:
        one = await _write_cpu_s(group, 1, 0, events)
        everybody = await _write_cpu_s(group, peers, events, events)
    return FanOut(events=events, peers=peers, one_cpu_s=one, all_cpu_s=everybody)


async def _idle_usage(group: PeerGroup, peers: int, seconds: float) -> tuple[float, float]:
    """Return the node's CPU use in percent of a core, and its memory in MB, with this many idle peers."""
    await group.start_peers(peers)
    await asyncio.sleep(SETTLE_S)
    before = fine_cpu_s(group.node.pid)
    await asyncio.sleep(seconds)
    return (fine_cpu_s(group.node.pid) - before) / seconds * 100, memory_mb(group.node.pid)


async def _write_cpu_s(group: PeerGroup, peers: int, first: int, events: int) -> float:
    """Return the node's CPU time to write `events` rows, numbered from `first`, and deliver them to `peers` peers."""
    await group.start_peers(peers)
    before = fine_cpu_s(group.node.pid)
    await write_rows(group.node.client, first, events)
    await group.node.wait_for_row(_SETTLED, peers)  # polling the node itself would count as its CPU time
    return fine_cpu_s(group.node.pid) - before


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
    running = 0
    async with AsyncExitStack() as nodes:
        while line := await asyncio.to_thread(sys.stdin.readline):
            for folder in folders[running : int(line)]:
                await nodes.enter_async_context(embedded(Path(folder), free_port(), address))
            running = max(running, int(line))
            print(running, flush=True)


if __name__ == "__main__":
    asyncio.run(_run(sys.argv[1], sys.argv[2:]))
