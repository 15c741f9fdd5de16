"""Benchmark bulk load, catch-up and single writes between two node processes on loopback.

    python tests/bench/loopback.py [--rows 10000] [--writes 200] [--json]

A row counts once the receiver has verified and stored it. Catch-up and single writes are the scenarios of `meshnode
bench`; in bulk load, rows are sent while they are being written.
"""

import argparse
import asyncio
import json
import tempfile
import time
from pathlib import Path

import msgspec

from meshnode.bench.homes import log_end, open_read_only
from meshnode.bench.nodes import TIMEOUT_S
from meshnode.bench.process import cpu_s
from meshnode.bench.two_nodes import NodePair, catch_up, live, pair
from meshnode.bench.workload import write_rows


async def _bulk(both: NodePair, rows: int) -> dict[str, float]:
    """Measure a bulk load between two connected nodes."""
    a, b = both.a, both.b
    await b.linked(1)
    assert (await a.client.wait(timeout_s=TIMEOUT_S)).complete
    used = cpu_s(a.pid), cpu_s(b.pid)
    with open_read_only(b.home.database_path) as seen:
        before, begun = log_end(seen), time.perf_counter()
        await write_rows(a.client, both.written, rows)
        both.written += rows
        written = time.perf_counter() - begun
        while log_end(seen) - before < rows:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        seconds = time.perf_counter() - begun
    cpu = {"cpu_a_s": cpu_s(a.pid) - used[0], "cpu_b_s": cpu_s(b.pid) - used[1]}
    return {"written_s": written, "arrived_s": seconds, "events_per_s": rows / seconds, **cpu}


async def measure(folder: Path, rows: int, writes: int) -> dict[str, dict[str, float]]:
    """Run all three scenarios."""
    async with pair(folder) as both:
        await both.b.start()
        result = {"bulk": await _bulk(both, rows)}
        caught, _ = await catch_up(both, rows, float("inf"))
        result["catch_up"] = msgspec.structs.asdict(caught)
        result["live"] = msgspec.structs.asdict(await live(both, writes))
        assert (await both.a.client.wait(timeout_s=TIMEOUT_S)).complete
        assert await both.a.client.digest() == await both.b.client.digest()
    return result


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--rows", type=int, default=10_000)
    parser.add_argument("--writes", type=int, default=200)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        result = asyncio.run(measure(Path(folder), options.rows, options.writes))
    if options.json:
        print(json.dumps(result))
        return
    for name, figures in result.items():
        print(f"{name:9}", "   ".join(f"{what} {value:,.1f}" for what, value in figures.items()))


if __name__ == "__main__":
    main()
