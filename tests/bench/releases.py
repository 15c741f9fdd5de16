"""Compare writing, catching up and disk use with another installation of meshnode.

    python tests/bench/releases.py OTHER_PYTHON [--rounds 5] [--rows 8000]

One device inserts rows and overwrites them. Its peer then overwrites them, and the first device does so again. Writes
go through the control socket while the two are disconnected, and the other device catches up after each turn.
The installations alternate, and each figure is the median of the rounds.
"""

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from meshnode import RowChange
from meshnode.bench.homes import database_bytes, log_end, open_read_only
from meshnode.bench.nodes import TIMEOUT_S, NodeProcess
from meshnode.bench.two_nodes import SAMPLE_S, pair
from meshnode.bench.workload import TABLE, TRANSACTION_ROWS, values


async def write(node: NodeProcess, numbers: range) -> float:
    """Write each row once, and return the rate."""
    rows = [RowChange(key={"id": f"row-{at:08}"}, columns=values(number)) for at, number in enumerate(numbers)]
    begun = time.perf_counter()
    for start in range(0, len(rows), TRANSACTION_ROWS):
        await node.client.import_rows(TABLE, rows[start : start + TRANSACTION_ROWS])
    return len(rows) / (time.perf_counter() - begun)


async def catch_up(receiver: NodeProcess, dialer: NodeProcess, events: int) -> float:
    """Reconnect the nodes, and return the rate at which the events arrive."""
    with open_read_only(receiver.home.database_path) as database:
        end = log_end(database) + events
        await dialer.client.set_online(True)
        await dialer.linked(1)
        begun = time.perf_counter()
        async with asyncio.timeout(TIMEOUT_S):
            while log_end(database) < end:  # noqa: ASYNC110  # polling the file costs the node nothing
                await asyncio.sleep(SAMPLE_S)
        return events / (time.perf_counter() - begun)


async def measure(folder: Path, rows: int) -> dict[str, float]:
    """Run one round with this interpreter's meshnode."""
    figures = {}
    async with pair(folder) as both:
        a, b = both.a, both.b
        await b.start()
        await b.linked(1)
        turns = {"insert": (a, b), "overwrite own": (a, b), "overwrite peer's": (b, a), "overwrite back": (a, b)}
        for turn, (name, (author, receiver)) in enumerate(turns.items()):
            for node in (a, b):
                await node.client.wait(timeout_s=TIMEOUT_S)
            await b.client.set_online(False)
            figures[f"{name}: written/s"] = await write(author, range(turn * rows, (turn + 1) * rows))
            figures[f"{name}: caught up/s"] = await catch_up(receiver, b, rows)
            with open_read_only(receiver.home.database_path) as database:
                figures[f"{name}: database KB"] = database_bytes(database) / 1000
    return figures


def run_round(python: str, rows: int) -> dict[str, float]:
    """Run one round in an installation, away from any checkout that its nodes would import instead."""
    print(f"{python} …", file=sys.stderr, flush=True)
    with tempfile.TemporaryDirectory() as folder:
        command = [python, str(Path(__file__).absolute()), python, "--rows", str(rows), "--in", folder]
        return dict(json.loads(subprocess.check_output(command, cwd=folder)))


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("python", type=Path)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rows", type=int, default=8_000)
    parser.add_argument("--in", dest="folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.folder is not None:
        print(json.dumps(asyncio.run(measure(options.folder, options.rows))))
        return
    pythons = str(options.python.absolute()), sys.executable
    rounds = [[run_round(python, options.rows) for python in pythons] for _ in range(options.rounds)]
    print(f"{'':32}{'other':>9}{'this':>9}{'ratio':>7}")
    for name in rounds[0][0]:
        other, this = (median(each[name] for each in side) for side in zip(*rounds, strict=True))
        print(f"{name:32}{other:9,.0f}{this:9,.0f}{this / other:7.2f}")


if __name__ == "__main__":
    main()
