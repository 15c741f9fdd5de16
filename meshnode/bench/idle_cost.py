"""The cost of idle peers, and of writing to several peers compared with one."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

from meshnode.bench.peer_group import PeerGroup, create_peer_group
from meshnode.bench.process import fine_cpu_s, memory_mb
from meshnode.bench.results import FanOut, Idle
from meshnode.bench.workload import write_rows

SETTLE_S: Final = 1.0  # time for a new connection's initial exchange
_SETTLED: Final = (
    "SELECT 1 WHERE ? = (SELECT count(*) FROM meshnode_outbound"
    " WHERE cursor = (SELECT max(position) FROM meshnode_log))"
)


async def idle(folder: Path, peers: int, seconds: float) -> Idle:
    """Measure an idle node with one peer, then with all. The peers run in a separate process."""
    async with create_peer_group(folder, peers) as group:
        one = await _idle_usage(group, 1, seconds)
        everybody = await _idle_usage(group, peers, seconds)
    return Idle(
        peers=peers,
        one_cpu_percent=one[0],
        all_cpu_percent=everybody[0],
        one_memory_mb=one[1],
        all_memory_mb=everybody[1],
    )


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
