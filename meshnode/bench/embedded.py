"""Live writes between two programs that embed a node each: this one follows, and the module as a process writes.

Each row carries the time of the call that wrote it, by the clock that the processes of one machine have in common.
"""

from __future__ import annotations

import asyncio
import sys
import time
from pathlib import Path
from typing import Final

from meshnode.bench.homes import founded, joined
from meshnode.bench.nodes import LOOPBACK, PATIENCE_S, embedded, free_port, patience, program
from meshnode.bench.results import Live, live_of
from meshnode.bench.workload import TABLE, values

GAP_S: Final = 0.02  # between two writes, as the alternatives are measured: each finds both programs asleep


async def live_embedded(folder: Path, writes: int) -> Live:
    """From `put` at one to `changes` at the other."""
    port, taken = free_port(), list[float]()
    home, address = await founded(folder / "follows"), f"{LOOPBACK}:{port}"
    (other,) = await joined(home, [folder / "writes"], address)
    async with (
        embedded(home.path, port) as node,
        program(__name__, str(other.path), address, str(writes)),
        patience(PATIENCE_S + writes, f"not all of {writes} writes were seen at the other node"),
    ):
        async for change in node.changes(since=0):
            if "rank" in change.columns:
                taken.append((time.perf_counter() - change.columns["rank"]) * 1000)
            if len(taken) == writes:
                break
    return live_of(taken)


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
