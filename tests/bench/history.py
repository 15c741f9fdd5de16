"""Benchmark one row's history in a long log, the cost of the index by row, and the space that autosave takes.

    python tests/bench/history.py [--events 1000000]

The measured row is written 100 times, evenly spread over the log. The other events are signed and appended to the log
directly, which is faster than applying them. The write rates are then measured on that log, through `import_rows`.
"""

import argparse
import asyncio
import random
import statistics
import tempfile
import time
from pathlib import Path
from unittest.mock import patch

from meshnode.bench import workload
from meshnode.bench.homes import create_founder_home
from meshnode.bench.workload import TABLE
from meshnode.mesh.retention.space_queries import usage
from meshnode.model.event import author_event
from meshnode.node.local import open_local
from meshnode.store.log import event_log
from meshnode.store.sqlite import row_hashes

KEY = {"id": "measured"}
CHANGES = 100
ROUND_ROWS = 2000


def append(numbers, context, tx):
    site_no, table_no = context.sites.number(tx, context.site), context.tables.named(tx, "main", TABLE).no
    events = (
        author_event(
            context.key,
            context.mesh_id,
            schema="main",
            table=TABLE,
            row_key=workload.key(number),
            columns=workload.values(number),
            hlc=context.tick(context.env.wall_ms()),
        )
        for number in numbers
    )
    event_log.append(tx, [(context.counters.allocate_position(), site_no, table_no, 0, each) for each in events])


def rebuild_index(_context, tx):
    """Return the index's size in bytes, and the CPU time that the migration takes to build it."""
    (free,) = tx.execute("PRAGMA freelist_count").fetchone()
    tx.execute("DELETE FROM meshnode_log_rows")
    pages = tx.execute("PRAGMA freelist_count").fetchone()[0] - free
    started = time.thread_time()
    row_hashes.build(tx)
    return pages * tx.execute("PRAGMA page_size").fetchone()[0], time.thread_time() - started


async def write_round(node, first):
    started = time.process_time()
    await workload.write_rows(node, first, ROUND_ROWS)
    return ROUND_ROWS / (time.process_time() - started)


async def autosave(folder, size, edits=500):
    """Type single characters at random places of a note, on a device without peers."""
    rng = random.Random(0)
    text = "".join(rng.choices("etaoin shrdlu", k=size))
    async with open_local(await create_founder_home(folder / str(size)), writing=True) as node:
        await node.add_table("long_notes", {"id": "TEXT"}, {"body": "TEXT"})
        await node.put("long_notes", KEY, {"body": text})
        before = await node.storage.read(usage)
        for _ in range(edits):
            at = rng.randrange(size)
            text = text[:at] + "x" + text[at:]
            await node.put("long_notes", KEY, {"body": text})
        after = await node.storage.read(usage)
    print(f"a note of {size:,} bytes: {(after.total_bytes - before.total_bytes) / edits:,.0f} bytes per edit")


async def measure(folder, events):
    for size in (3000, 50_000, 500_000):
        await autosave(folder, size)
    async with open_local(await create_founder_home(folder / "node"), writing=True) as node:
        step = events // CHANGES
        for first in range(0, step * CHANGES, step):
            await node.put(TABLE, KEY, workload.values(first))
            await node.storage.transact(
                lambda context, tx, first=first: append(range(first + 1, first + step), context, tx)
            )
        times, cpu = [], time.process_time()
        for _ in range(21):
            started = time.perf_counter()
            found = await node.history(TABLE, KEY)
            times.append((time.perf_counter() - started) * 1000)
            assert len(found.entries) == CHANGES
        print(f"history: median {statistics.median(times):.1f} ms, first {times[0]:.1f} ms, worst {max(times):.1f} ms")
        print(f"history: {(time.process_time() - cpu) * 1000 / len(times):.1f} ms of CPU time on average", flush=True)
        size, build_s = await node.storage.transact(rebuild_index)
        print(f"index: {size / events:.1f} bytes per event, built in {build_s:.1f} s of CPU time")
        rates = {True: [], False: []}
        for number in range(14):
            indexed = number % 2 == 0
            with patch.object(row_hashes, "add", row_hashes.add if indexed else lambda _tx, _entries: None):
                rates[indexed].append(await write_round(node, events + number * ROUND_ROWS))
        indexed, plain = (statistics.median(each) for each in rates.values())
        print(f"rows per second of CPU time: {indexed:,.0f} with the index, {plain:,.0f} without")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--events", type=int, default=1_000_000)
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(measure(Path(temporary), parser.parse_args().events))
