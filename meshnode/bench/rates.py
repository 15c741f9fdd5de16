"""The rates at which one node, without a network, writes rows and applies remote events. All are signed and on disk.

Raw single-core signing or verification is measured in turn with each, because a machine's speed drifts.
"""

import asyncio
import os
import secrets
import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path

from meshnode.bench.ceilings import SHARE, Baseline, Signatures
from meshnode.bench.homes import create_founder_home, event_bytes, open_read_only
from meshnode.bench.results import Apply, Author, fsyncs, wal_sequence
from meshnode.bench.workload import TABLE, TRANSACTION_ROWS, key, row, signed_events, values
from meshnode.engine.apply.commit import commit_events
from meshnode.home.database_file import database_of
from meshnode.limits import BATCH_EVENTS, WINDOW_FRAMES
from meshnode.model.scope import Scope
from meshnode.model.site import SiteKey
from meshnode.node.local import open_local
from meshnode.runtime.bootstrap import SEED_BYTES
from meshnode.runtime.engine import Engine
from meshnode.runtime.meter import Meter
from meshnode.runtime.storage import environment, wall_ms
from meshnode.runtime.verifier_pool import VerifierPool

TURN_EVENTS = 20 * BATCH_EVENTS  # events per alternation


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
            baseline.sample(SHARE * batch_s)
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


async def apply(folder: Path, seconds: float, most: int) -> Apply:
    """Apply events for `seconds`, or until `most` have been applied."""
    home, author = await create_founder_home(folder), SiteKey.from_seed(secrets.token_bytes(SEED_BYTES))
    async with open_local(home, writing=True) as node:
        await node.vouch(author.public_key.hex(), name="author")
    key, meter = home.site_key(), Meter(time.monotonic)
    file = database_of(home, key)
    children_s = _children_cpu_s()
    with (
        closing(Engine.open(file.writer(meter.timing), environment(file), key)) as engine,
        closing(VerifierPool()) as pool,
    ):
        mesh_id, commits_before = engine.context.mesh_id, meter.commits.count
        wal_before = wal_sequence(home.database_path)
        applied, applying_s, cpu_s = 0, 0.0, 0.0
        now_ms = wall_ms()
        baseline = Baseline(Signatures(now_ms).verify)
        while applying_s < seconds and applied < most:
            events = signed_events(author, mesh_id, applied, min(TURN_EVENTS, most - applied), now_ms)
            cpu, begun = time.process_time(), time.perf_counter()
            _apply(engine, author.site, events, pool)
            taken = time.perf_counter() - begun
            applying_s, cpu_s = applying_s + taken, cpu_s + time.process_time() - cpu
            baseline.sample(SHARE * taken)
            applied += len(events)
            await asyncio.sleep(0)  # allow cancellation
        fsync_count = fsyncs(meter.commits.count - commits_before, wal_before, wal_sequence(home.database_path))
    cpu_s += _children_cpu_s() - children_s  # the verifier processes
    return Apply(
        per_s=applied / applying_s,
        verify_per_s=baseline.per_s,
        fsyncs_per_1000=fsync_count / applied * 1000,
        cpu_us_per_event=cpu_s / applied * 1e6,
    )


def _children_cpu_s() -> float:
    used = os.times()
    return used.children_user + used.children_system


def _apply(engine: Engine, author: bytes, data: Sequence[bytes], pool: VerifierPool) -> None:
    """Commit events batch by batch, while the pool verifies the next window of batches."""
    context, snapshot = engine.context, engine.context.snapshot
    submissions = (pool.verify(data[at : at + BATCH_EVENTS], snapshot) for at in range(0, len(data), BATCH_EVENTS))
    in_flight = deque(islice(submissions, WINDOW_FRAMES - 1))
    while in_flight:
        in_flight.extend(islice(submissions, 1))
        checked = in_flight.popleft().result()
        context.transact(
            lambda tx, checked=checked: commit_events(  # type: ignore[misc]
                context, tx, checked, author_stream=True, scope=Scope(), peer=author
            )
        )
