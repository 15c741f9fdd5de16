"""Live writes between two programs that embed a node each: this one follows, and the module as a process writes.

Each row carries the time of the call that wrote it, by the clock that the processes of one machine have in common.
"""

from __future__ import annotations

import asyncio
import sys
import time
from pathlib import Path
from typing import Final

from meshnode.bench.homes import create_founder_home, create_member_homes
from meshnode.bench.nodes import LOOPBACK, TIMEOUT_S, embedded, fail_on_timeout, free_port, run_module
from meshnode.bench.results import Live, latency_summary
from meshnode.bench.workload import TABLE, values

GAP_S: Final = 0.02  # between two writes, as the alternatives are measured: each finds both programs asleep


async def live_embedded(folder: Path, writes: int) -> Live:
    """From `put` at one to `changes` at the other."""
    port, taken = free_port(), list[float]()
    home, address = await create_founder_home(folder / "follows"), f"{LOOPBACK}:{port}"
    (other,) = await create_member_homes(home, [folder / "writes"], address)
    async with (
        embedded(home.path, port) as node,
        run_module(__name__, str(other.path), address, str(writes)),
        fail_on_timeout(TIMEOUT_S + writes, f"not all of {writes} writes were seen at the other node"),
    ):
        async for change in node.changes(since=0):
            if "rank" in change.columns:
                taken.append((time.perf_counter() - change.columns["rank"]) * 1000)
            if len(taken) == writes:
                break
    return latency_summary(taken)


async def _write(folder: str, address: str, writes: str) -> None:
    ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    async with embedded(Path(folder), free_port(), address) as node:
        await node.put(TABLE, {"id": "warm-up"}, {})
        while not ended.done() and not (await node.wait(timeout_s=1.0)).complete:
            pass
        for number in range(int(writes)):
            await asyncio.wait([ended], timeout=GAP_S)
            await node.put(TABLE, {"id": f"live-{number}"}, {**values(number), "rank": time.perf_counter()})
        await ended


if __name__ == "__main__":
    asyncio.run(_write(*sys.argv[1:]))
