"""Write latency between two embedded nodes. The caller subscribes, and this module runs as the writer process.

Each row carries the time of its write call, from a clock that both processes share.
"""

import asyncio
import sys
import time
from pathlib import Path
from typing import Final

from meshnode.bench.homes import create_founder_home, create_member_homes
from meshnode.bench.nodes import LOOPBACK, TIMEOUT_S, embedded, fail_on_timeout, free_port, run_module
from meshnode.bench.results import LiveResult, latency_summary
from meshnode.bench.workload import TABLE, values

GAP_S: Final = 0.02  # pause between writes, so that both processes are idle; the same as for the alternatives


async def live_embedded(folder: Path, writes: int) -> LiveResult:
    """Measure the latency from `put` on one node to `changes` on the other."""
    port, taken = free_port(), list[float]()
    home, address = await create_founder_home(folder / "follows"), f"{LOOPBACK}:{port}"
    (other,) = await create_member_homes(home, [folder / "writes"], address)
    async with (
        embedded(home.path, port) as node,
        run_module(__name__, str(other.path), address, str(writes)),
        fail_on_timeout(TIMEOUT_S + writes, f"the other node did not receive all {writes} writes"),
    ):
        async for change in node.changes(since=0):
            if "rank" in change.columns:  # the time of the write; the warm-up row has none
                taken.append((time.perf_counter() - change.columns["rank"]) * 1000)
            if len(taken) == writes:
                break
    return latency_summary(taken)


async def _write(folder: str, address: str, writes: str) -> None:
    """Write rows with the current time in `rank`, once both nodes are in sync. Exit when stdin closes."""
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
