"""Write rate of an in-process node without a network, with every row signed and on disk."""

from __future__ import annotations

import time
from pathlib import Path

from meshnode.bench.baseline import SHARE, Baseline, Signatures
from meshnode.bench.homes import create_founder_home, event_bytes, open_read_only
from meshnode.bench.results import Author, fsyncs, wal_sequence
from meshnode.bench.workload import TABLE, TRANSACTION_ROWS, key, row, values
from meshnode.node.local import open_local
from meshnode.runtime.storage import wall_ms


async def author(folder: Path, seconds: float) -> Author:
    """Write in transactions of 500 for `seconds`, then one row at a time for as long."""
    home = await create_founder_home(folder)
    async with open_local(home, writing=True) as node:
        commits, wal_before = node.storage.meter.commits, wal_sequence(home.database_path)
        baseline = Baseline(Signatures(wall_ms()).sign)
        commits_before, done, taken = commits.count, 0, 0.0
        while taken < seconds:
            begun = time.perf_counter()
            await node.import_rows(TABLE, [row(number) for number in range(done, done + TRANSACTION_ROWS)])
            batch_s = time.perf_counter() - begun
            done, taken = done + TRANSACTION_ROWS, taken + batch_s
            # Time bare signing between the batches, because a machine's speed drifts.
            baseline.sample(SHARE * batch_s)
        # The WAL's sequence number counts checkpoints, which cause fsyncs too.
        fsync_count = fsyncs(commits.count - commits_before, wal_before, wal_sequence(home.database_path))
        rate = done / taken
        singles, begun = 0, time.perf_counter()
        while (taken := time.perf_counter() - begun) < seconds:
            await node.put(TABLE, key(done + singles), values(done + singles))
            singles += 1
    with open_read_only(home.database_path) as database:
        size = event_bytes(database)
    return Author(
        per_s=rate,
        sign_per_s=baseline.per_s,
        fsyncs_per_1000=fsync_count / done * 1000,
        single_per_s=singles / taken,
        event_bytes=size,
    )
