"""Scenarios with two node processes: startup time, catch-up rate and write latency."""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, cast

from meshnode.api.views.common import ChangeView
from meshnode.bench import homes, results
from meshnode.bench.ceilings import Baseline, Signatures
from meshnode.bench.nodes import LOOPBACK, TIMEOUT_S, NodeProcess, fail_on_timeout, free_port, run_module
from meshnode.bench.plan import BenchPlan
from meshnode.bench.workload import TABLE, TRANSACTION_ROWS, values, write_rows
from meshnode.errors import StoreError
from meshnode.home.config_file import change_settings
from meshnode.model.transports import BINDING_TRANSPORTS, TRANSPORT_IROH, TRANSPORT_QUIC
from meshnode.runtime.storage import wall_ms

SAMPLE_S: Final = 0.01  # sampling interval during catch-up
STALL_S: Final = 30.0  # catch-up fails after this long without progress
SIZES: Final = (1, 2, 5)  # times powers of ten: the points of the growth curve
FIRST_SIZE: Final = 1_000
WINDOW_EVENTS: Final = 5_000  # minimum window, capped at half the log size

Sample = tuple[float, int]
"""Seconds since connecting, and the number of events received."""


@dataclass(slots=True)
class NodePair:
    """`a` is the running writer. `b` dials it, and is initially stopped."""

    a: NodeProcess
    b: NodeProcess
    written: int = 0  # changes of the workload at `a`


@asynccontextmanager
async def pair(folder: Path, transport: str = TRANSPORT_QUIC) -> AsyncIterator[NodePair]:
    """Create the homes and processes for one round. iroh runs without relays or discovery."""
    ports = free_port(), free_port()
    home = await homes.create_founder_home(folder / "a")
    address = f"{LOOPBACK}:{ports[0]}"
    if transport == TRANSPORT_IROH:
        address = await homes.iroh_address(home, address)
    (other,) = await homes.create_member_homes(home, [folder / "b"], address)
    for each in (home, other):
        change_settings(each.config_path, {"transports": [transport], "iroh_relays": []})
    async with NodeProcess(home, ports[0]) as a:
        b = NodeProcess(other, ports[1], (ports[0],))
        try:
            yield NodePair(a, b)
        finally:
            await b.stop()


async def start(both: NodePair) -> results.Start:
    """Open `b` as an embedded node, then start it after a row was written at `a`."""
    await both.b.stop()
    open_s, open_cpu_s, import_cpu_s = await _open_embedded(both.b)
    key = f"start-{both.written}-{time.time_ns()}"
    await both.a.client.put(TABLE, {"id": key}, values(0))
    await both.b.start()
    up = time.perf_counter()
    seen = await both.b.wait_for_row(f"SELECT 1 FROM {TABLE} WHERE id = ?", key)  # noqa: S608  # our own name
    return results.Start(
        to_up_s=up - both.b.started,
        to_first_row_s=seen - both.b.started,
        open_s=open_s,
        open_cpu_s=open_cpu_s,
        import_cpu_s=import_cpu_s,
    )


async def _open_embedded(stopped: NodeProcess) -> list[float]:
    """Open a stopped node's home in a new process, and return the times that `open_time.py` prints."""
    async with (
        run_module("meshnode.bench.open_time", str(stopped.home.path), LOOPBACK, str(stopped.port)) as process,
        fail_on_timeout(TIMEOUT_S, "the embedded node did not open"),
    ):
        assert process.stdout is not None
        times = (await process.stdout.read()).split()
    if not times:
        raise StoreError(f"the embedded node in {stopped.home.path} did not open")
    return [float(each) for each in times]


async def catch_up(
    both: NodePair, events: int, load_s: float, ceiling_s: float
) -> tuple[results.CatchUpResult, tuple[results.Window, ...]]:
    """Take the running node `b` offline, write a backlog on `a`, and measure how fast `b` catches up.

    Return the result and the rate by log size. Writing stops after `load_s` seconds. Raw verification is sampled for
    `ceiling_s` seconds, both before and after.
    """
    a, b = both.a, both.b
    await b.linked(1)
    await a.client.wait(timeout_s=TIMEOUT_S)
    await b.client.set_online(False)
    with homes.open_read_only(a.home.database_path) as source, homes.open_read_only(b.home.database_path) as target:
        before, have = homes.log_end(source), homes.log_end(target)
        await _write_backlog(both, events, load_s)
        wanted, size = homes.log_end(source) - before, homes.event_bytes(source)
        baseline = Baseline(Signatures(wall_ms()).verify)
        baseline.sample(ceiling_s)
        used, commits = (a.cpu_s(), b.cpu_s()), await b.commits()
        # The WAL's sequence number counts checkpoints, which cost fsyncs besides those of the commits.
        sequence = results.wal_sequence(b.home.database_path)
        bytes_before = homes.database_bytes(target)
        await b.client.set_online(True)
        await b.linked(1)
        samples = await _sampled(lambda: homes.log_end(target) - have, wanted)
        used = a.cpu_s() - used[0], b.cpu_s() - used[1]
        peaks = a.peak_mb(), b.peak_mb()
        await a.client.wait(timeout_s=TIMEOUT_S)
        synced = results.fsyncs(await b.commits() - commits, sequence, results.wal_sequence(b.home.database_path))
        grown = homes.database_bytes(target) - bytes_before
    baseline.sample(ceiling_s)
    seconds, done = samples[-1]
    found = results.CatchUpResult(
        events=done,
        seconds=seconds,
        per_s=results.safe_ratio(done, seconds),
        verify_per_s=baseline.per_s,
        mb_per_s=results.safe_ratio(done * size / 1e6, seconds),
        sender_cpu_s=used[0],
        receiver_cpu_s=used[1],
        sender_peak_mb=peaks[0],
        receiver_peak_mb=peaks[1],
        receiver_fsyncs_per_1000=synced / done * 1000,
        database_bytes_per_event=grown / done,
        event_bytes=size,
    )
    return found, windows(samples)


async def live(
    both: NodePair, writes: int, *, until: asyncio.Future[float] | None = None, pause_s: float = 0.0
) -> results.LiveResult:
    """Measure write latency. Each write reaches a subscriber on `b` before the next one starts.

    With `until`, writing continues until that other work is done.
    """
    a, b = both.a.client, both.b.client
    await both.b.linked(1)
    latencies_ms: list[float] = []
    changes = cast("AsyncGenerator[ChangeView]", b.changes())
    next_change = asyncio.ensure_future(anext(changes))
    try:
        while not next_change.done():  # until the subscription is active
            await a.put(TABLE, {"id": "warm-up"}, values(0))
            await asyncio.wait({next_change}, timeout=0.1)
        if until is None:  # otherwise this would also wait for the other work
            await a.wait(timeout_s=TIMEOUT_S)
        while (number := len(latencies_ms)) < writes or (until is not None and not until.done()):
            await asyncio.sleep(pause_s)
            async with fail_on_timeout(TIMEOUT_S, "the other node did not receive a write"):
                key = {"id": f"live-{number}"}
                begun = time.perf_counter()
                await a.put(TABLE, key, values(number))
                while (await next_change).key != key:  # skip the warm-up rows and the previous write
                    next_change = asyncio.ensure_future(anext(changes))
                latencies_ms.append((time.perf_counter() - begun) * 1000)
    finally:
        next_change.cancel()
        await asyncio.wait({next_change})
        await changes.aclose()
    return results.latency_summary(latencies_ms)


def windows(samples: Sequence[Sample]) -> tuple[results.Window, ...]:
    """Return the catch-up rate just before each log size, ending with the total. A sample is (seconds, events)."""
    total = samples[-1][1]
    sizes = [FIRST_SIZE * factor * 10**power for power in range(4) for factor in SIZES]
    rates = []
    for size in [*(each for each in sizes if each < total), total]:
        window_events = min(max(size // 10, WINDOW_EVENTS), size // 2)
        start_s, start_count = _first_sample_with(samples, size - window_events)
        end_s, end_count = _first_sample_with(samples, size)
        if end_s > start_s:  # both ends of the window may fall on one sample
            rates.append(results.Window(events=size, per_s=(end_count - start_count) / (end_s - start_s)))
    return tuple(rates)


def _first_sample_with(samples: Sequence[Sample], events: int) -> Sample:
    """Return the first (seconds, event count) sample that reaches `events`, or else the last one."""
    return next((each for each in samples if each[1] >= events), samples[-1])


async def _write_backlog(both: NodePair, events: int, load_s: float) -> None:
    """Write `events` rows on node `a`, or as many as it manages in `load_s` seconds."""
    end = time.perf_counter() + load_s
    for first in range(0, events, TRANSACTION_ROWS):
        count = min(TRANSACTION_ROWS, events - first)
        await write_rows(both.a.client, both.written, count)
        both.written += count
        if time.perf_counter() > end:
            return


async def _sampled(count: Callable[[], int], wanted: int) -> list[Sample]:
    """Sample the event count until it reaches `wanted`. Raises StoreError after STALL_S without progress."""
    begun = progressed_at = time.perf_counter()
    samples: list[Sample] = [(0.0, 0)]
    while (done := samples[-1][1]) < wanted:
        await asyncio.sleep(SAMPLE_S)
        now, received = time.perf_counter(), count()
        if received > done:
            samples.append((now - begun, received))
            progressed_at = now
        elif now - progressed_at > STALL_S:
            raise StoreError(f"the catch-up stalled at {done} of {wanted} events: see `meshnode doctor`")
    return samples


async def compare_transports(folder: Path, plan: BenchPlan) -> results.TransportRates:
    """Measure each transport twice in mirrored order, which cancels a steady change in load."""
    events, seconds = dict.fromkeys(BINDING_TRANSPORTS, 0), dict.fromkeys(BINDING_TRANSPORTS, 0.0)
    async with pair(folder / "quic", TRANSPORT_QUIC) as quic, pair(folder / "iroh", TRANSPORT_IROH) as iroh:
        pairs = {TRANSPORT_QUIC: quic, TRANSPORT_IROH: iroh}
        for both in pairs.values():
            await both.b.start()
        for transport in (*BINDING_TRANSPORTS, *reversed(BINDING_TRANSPORTS)):
            result, _ = await catch_up(pairs[transport], plan.catch_up_events // 2, plan.load_s / 2, plan.ceiling_s)
            events[transport] += result.events
            seconds[transport] += result.seconds
    return results.TransportRates(
        quic_per_s=events[TRANSPORT_QUIC] / seconds[TRANSPORT_QUIC],
        iroh_per_s=events[TRANSPORT_IROH] / seconds[TRANSPORT_IROH],
    )
