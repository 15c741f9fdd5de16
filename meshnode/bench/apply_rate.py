"""Apply rate: batches of remote events through the ingest pipeline, verified and committed to disk.

As in a running node, a window of batches is verified while one is committed. Raw single-core verification is measured
in turn with that.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path

from meshnode.bench.baseline import SHARE, Baseline, Signatures
from meshnode.bench.homes import create_founder_home, new_author
from meshnode.bench.results import Apply, fsyncs, wal_sequence
from meshnode.bench.workload import batches, signed_events
from meshnode.engine.apply.commit import commit_events
from meshnode.home.database_file import database_of
from meshnode.limits import BATCH_EVENTS, WINDOW_FRAMES
from meshnode.model.scope import Scope
from meshnode.node.local import open_local
from meshnode.runtime.engine import Engine
from meshnode.runtime.meter import Meter
from meshnode.runtime.storage import environment, wall_ms
from meshnode.runtime.verifier_pool import VerificationContext, VerifierPool

TURN_EVENTS = 20 * BATCH_EVENTS  # events per alternation


async def apply(folder: Path, seconds: float, most: int) -> Apply:
    """Apply events for `seconds`, or until `most` have been applied."""
    home, author = await create_founder_home(folder), new_author()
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
        # This number counts checkpoints, which add fsyncs to those of the commits.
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
            # Time raw verification after each turn, for a fraction of the turn's duration.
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
    assert snapshot is not None
    verification = VerificationContext(snapshot.mesh_id, snapshot.membership, snapshot.generation)
    submissions = (pool.verify(batch, verification) for batch in batches(data, BATCH_EVENTS))
    in_flight = deque(islice(submissions, WINDOW_FRAMES - 1))
    while in_flight:
        in_flight.extend(islice(submissions, 1))
        checked = in_flight.popleft().result()
        context.transact(
            lambda tx, checked=checked: commit_events(  # type: ignore[misc]
                context, tx, checked, author_stream=True, scope=Scope(), peer=author
            )
        )
