"""Benchmark one edit of a large file that syncs whole, between two node processes on loopback.

    python tests/bench/whole_file.py [--mib 1024] [--edits 3] [--saves 30] [--json]

CPU time is a multiple of one BLAKE3 pass over the file, which is measured before each edit. The figures are medians
over the edits. Memory is each node's peak over the whole run, including the first copy.

With --saves, the file stays open and is saved once a minute. What each node writes, as Linux counts it, is given in
copies of the file per edit and per save.
"""

import argparse
import asyncio
import json
import sqlite3
import tempfile
import time
from contextlib import closing
from pathlib import Path
from statistics import median

from meshnode.app_files.whole_files import inspection, pages
from meshnode.bench.nodes import NodeProcess
from meshnode.bench.two_nodes import pair
from meshnode.util.paths import file_size

TIMEOUT_S = 1800.0
ROW_BYTES = 1000
FILL = """WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)
    INSERT INTO items SELECT i, 0, randomblob(?) FROM n"""


def execute(path: Path, sql: str, *values: object) -> list[tuple[int]]:
    with closing(sqlite3.connect(path, isolation_level=None, timeout=60)) as app:
        return app.execute(sql, values).fetchall()


def hash_pass_s(path: Path) -> float:
    """Return the CPU time of reading a file and hashing it."""
    begun = time.process_time()
    pages.digest_of(inspection.chunks_of(path))
    return time.process_time() - begun


async def bytes_sent(node: NodeProcess) -> float:
    (metric,) = (each for each in await node.client.metrics() if each.name == "meshnode_quic_bytes_total")
    return next(each.value for each in metric.samples if each.labels["direction"] == "sent")


async def synced(*nodes: NodeProcess) -> None:
    for node in nodes:
        result = await node.client.wait(timeout_s=TIMEOUT_S)
        assert result.complete, result


def bytes_written(node: NodeProcess) -> int:
    return int(Path(f"/proc/{node.pid}/io").read_text().partition("wchar:")[2].split()[0])


async def save_every_minute(path: Path, saves: int, nodes: dict[str, NodeProcess]) -> dict[str, float]:
    before, size = {name: bytes_written(node) for name, node in nodes.items()}, file_size(path)
    with closing(sqlite3.connect(path, isolation_level=None, timeout=0)) as app:
        for save in range(saves):
            app.execute("UPDATE items SET stars = ? WHERE id = 1", (save + 2,))
            await asyncio.sleep(60)
        return {f"{name}_copies_per_save": (bytes_written(nodes[name]) - before[name]) / size / saves for name in nodes}


async def measure(folder: Path, mib: int, edits: int, saves: int) -> dict[str, float]:
    """Sync a file, and then change one row at a time."""
    source, target, rows = folder / "a.db", folder / "b.db", mib * 1024
    execute(source, "CREATE TABLE items (id INTEGER PRIMARY KEY, stars, data)")
    execute(source, FILL, rows, ROW_BYTES)
    runs = []
    async with pair(folder) as both:
        a, b = both.a, both.b
        await b.start()
        await a.client.adopt_file(source, whole=True)
        await b.client.adopt_file(target, whole=True)
        await synced(a, b)
        for edit in range(1, edits + 1):
            pass_s, before = hash_pass_s(source), (a.cpu_s(), b.cpu_s(), await bytes_sent(a))
            written = bytes_written(a), bytes_written(b)
            execute(source, "UPDATE items SET stars = 1 WHERE id = ?", edit * rows // edits)
            await synced(a, b)
            runs.append(
                {
                    "blake3_pass_s": pass_s,
                    "sender_cpu_passes": (a.cpu_s() - before[0]) / pass_s,
                    "receiver_cpu_passes": (b.cpu_s() - before[1]) / pass_s,
                    "sender_copies_per_edit": (bytes_written(a) - written[0]) / file_size(source),
                    "receiver_copies_per_edit": (bytes_written(b) - written[1]) / file_size(source),
                    "bytes_sent": await bytes_sent(a) - before[2],
                }
            )
        assert execute(target, "SELECT sum(stars) FROM items") == [(edits,)]
        sizes = {"file_bytes": source.stat().st_size, "sender_peak_mb": a.peak_mb(), "receiver_peak_mb": b.peak_mb()}
        if saves:
            sizes |= await save_every_minute(source, saves, {"sender": a, "receiver": b})
    return sizes | {name: median(run[name] for run in runs) for name in runs[0]}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--mib", type=int, default=1024)
    parser.add_argument("--edits", type=int, default=3)
    parser.add_argument("--saves", type=int, default=0)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        figures = asyncio.run(measure(Path(folder), options.mib, options.edits, options.saves))
    print(
        json.dumps(figures) if options.json else "\n".join(f"{name:26} {each:,.2f}" for name, each in figures.items())
    )


if __name__ == "__main__":
    main()
