"""Benchmark the time until a new device has current rows, by the number of versions of each row.

python tests/bench/current_rows.py [--rows 2000] [--versions 100] [--rounds 5]
"""

import argparse
import asyncio
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from meshnode import RowChange
from meshnode.bench.homes import create_founder_home, create_member_homes, log_end, number, open_read_only
from meshnode.bench.nodes import LOOPBACK, NodeProcess, free_port
from meshnode.bench.workload import TABLE, TRANSACTION_ROWS, values
from meshnode.node.local import open_local

POLL_S = 0.005
TIMEOUT_S = 3600


async def prepare(folder: Path, rows: int, versions: int, rounds: int) -> tuple[NodeProcess, list[NodeProcess]]:
    """Return an author that has written every version, and one new device for each round."""
    port, author = free_port(), await create_founder_home(folder / "author")
    homes = await create_member_homes(author, [folder / str(each) for each in range(rounds)], f"{LOOPBACK}:{port}")
    async with open_local(author, writing=True) as node:
        for first in range(0, rows * versions, TRANSACTION_ROWS):
            changes = range(first, min(first + TRANSACTION_ROWS, rows * versions))
            await node.import_rows(
                TABLE, [RowChange(key={"id": f"row-{each % rows:08}"}, columns=values(each)) for each in changes]
            )
    return NodeProcess(author, port), [NodeProcess(home, free_port(), (port,)) for home in homes]


async def catch_up(author: NodeProcess, device: NodeProcess, rows: int, versions: int, *, history: bool) -> list[float]:
    """Return the seconds from connecting to current rows, and with `history` also to the last event."""
    await author.client.set_online(False)
    async with device:
        await device.client.set_online(False)
        await author.client.set_online(True)
        with open_read_only(device.home.database_path) as database:
            current = f"SELECT count(*) FROM {TABLE} WHERE rank >= {values(rows * (versions - 1))['rank']}"
            goals = [
                lambda: log_end(database) >= rows and number(database, current) == rows,
                lambda: log_end(database) == rows * versions,
            ]
            await device.client.set_online(True)
            begun, taken = time.perf_counter(), []
            async with asyncio.timeout(TIMEOUT_S):
                for is_reached in goals[: 1 + history]:
                    while not is_reached():  # noqa: ASYNC110  # polling the file costs the nodes nothing
                        await asyncio.sleep(POLL_S)
                    taken.append(time.perf_counter() - begun)
        assert await device.client.digest() == await author.client.digest()
        if history:
            print(f"peak memory: author {author.peak_mb():.0f} MB, new device {device.peak_mb():.0f} MB")
    return taken


async def measure(folder: Path, rows: int, most: int, rounds: int) -> None:
    """Let the two logs take turns, so that the machine's load affects both alike."""
    meshes = {each: await prepare(folder / str(each), rows, each, rounds) for each in (1, most)}
    taken: dict[int, list[list[float]]] = {each: [] for each in meshes}
    async with AsyncExitStack() as stack:
        for author, _ in meshes.values():
            await stack.enter_async_context(author)
        for turn in range(rounds):
            for versions, (author, devices) in meshes.items():
                history = turn == rounds - 1 and versions == most
                taken[versions].append(await catch_up(author, devices[turn], rows, versions, history=history))
    current = {versions: median(each[0] for each in runs) for versions, runs in taken.items()}
    for versions, seconds in current.items():
        print(f"{versions} versions: current after {seconds:.2f} s, {rows * versions / seconds:,.0f} changes/s")
    print(f"ratio: {current[most] / current[1]:.2f} (aim: at most 1.5)")
    print(f"full history, measured once: {taken[most][-1][1]:.2f} s, {rows * most / taken[most][-1][1]:,.0f} events/s")


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=2000)
    parser.add_argument("--versions", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(measure(Path(folder), options.rows, options.versions, options.rounds))


if __name__ == "__main__":
    main()
