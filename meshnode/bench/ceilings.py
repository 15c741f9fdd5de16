"""Ceilings: the raw speed of libsodium, BLAKE3, SQLite and the disk on the benchmark's workload.

A shared core can lose a third of its speed for seconds at a time, so a scenario's *baseline* is sampled in turn with
it, and holds only for that scenario. It is the median of many short samples: a mean would count the time in which
another process had the core, and flatter every ratio.
"""

import os
import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import Final

import nacl.bindings
from blake3 import blake3

from meshnode.bench.results import Ceilings, fsyncs, wal_sequence
from meshnode.bench.workload import COLUMNS, KEY, TABLE, key, signed_events, values
from meshnode.codec.cose import signature_input
from meshnode.limits import BATCH_EVENTS
from meshnode.model.event import split_event_untrusted
from meshnode.model.site import SiteKey
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite.database import Database
from meshnode.util.disk_sync import sync_to_disk

SHARE: Final = 0.25  # of a scenario's time, for which its baseline is sampled
_SAMPLE_CALLS: Final = 16  # about a millisecond, which is less than a scheduler's time slice

Call = Callable[[int], object]
"""Performs one operation on the input with the given index."""
_PAGE = 4096
_CALLS_PER_CHECK = 64  # calls between clock reads
_ORDER = (*KEY, *COLUMNS)


class Signatures:
    """Calls libsodium on the workload's events, and does no other work."""

    def __init__(self, now_ms: int) -> None:
        self._key, mesh_id = SiteKey.from_seed(bytes(32)), bytes(16)
        self.events = signed_events(self._key, mesh_id, 0, BATCH_EVENTS, now_ms)
        self._messages = [signature_input(split_event_untrusted(each), mesh_id) for each in self.events]
        self._signed = list(map(self.sign, range(BATCH_EVENTS)))

    def sign(self, number: int) -> bytes:
        return nacl.bindings.crypto_sign(self._messages[number % BATCH_EVENTS], self._key.secret)

    def verify(self, number: int) -> bytes:
        return nacl.bindings.crypto_sign_open(self._signed[number % BATCH_EVENTS], self._key.public_key)


class Baseline:
    def __init__(self, call: Call, now: Callable[[], float] = time.perf_counter) -> None:
        self._call = call
        self._now = now
        self._samples: list[float] = []

    @property
    def per_s(self) -> float:
        """The median rate of the samples so far."""
        return _SAMPLE_CALLS / median(self._samples)

    def sample(self, seconds: float) -> None:
        while seconds > 0:
            first, begun = len(self._samples) * _SAMPLE_CALLS, self._now()
            for number in range(first, first + _SAMPLE_CALLS):
                self._call(number)
            self._samples.append(self._now() - begun)
            seconds -= self._samples[-1]


def signature_cpu_s(seconds: float) -> float:
    """Return the CPU time of one signature and its verification, sampled for this long."""
    signatures = Signatures(wall_ms())
    baseline = Baseline(lambda number: (signatures.sign(number), signatures.verify(number)), time.process_time)
    baseline.sample(seconds)
    return 1 / baseline.per_s


def measure_ceilings(folder: Path, seconds: float, now_ms: int) -> Ceilings:
    signatures, cores = Signatures(now_ms), os.cpu_count() or 1
    data, sign, verify = signatures.events, signatures.sign, signatures.verify

    def digest(number: int) -> object:
        return blake3(data[number % len(data)]).digest()

    upserts_per_s, upsert_fsyncs = _upserts(folder / "upserts.db", seconds)
    return Ceilings(
        verify_per_s=_on_one_core(verify, seconds),
        verify_all_cores_per_s=_on_all_cores(verify, seconds, cores),
        sign_per_s=_on_one_core(sign, seconds),
        sign_all_cores_per_s=_on_all_cores(sign, seconds, cores),
        blake3_per_s=_on_one_core(digest, seconds),
        upserts_per_s=upserts_per_s,
        upsert_fsyncs_per_1000=upsert_fsyncs,
        fsync_ms=_fsync_ms(folder / "fsync", seconds),
        event_bytes=sum(map(len, data)) / len(data),
    )


def _on_one_core(call: Call, seconds: float) -> float:
    """Return the median calls per second over short samples."""
    baseline = Baseline(call)
    baseline.sample(seconds)
    return baseline.per_s


def _mean_rate(call: Call, seconds: float) -> float:
    """Measure calls per second on one thread."""
    done, begun = 0, time.perf_counter()
    while (taken := time.perf_counter() - begun) < seconds:
        for number in range(done, done + _CALLS_PER_CHECK):
            call(number)
        done += _CALLS_PER_CHECK
    return done / taken


def _on_all_cores(call: Call, seconds: float, cores: int) -> float:
    """Measure the total rate with one thread per core. libsodium releases the GIL."""
    with ThreadPoolExecutor(cores) as threads:
        return sum(threads.map(lambda _: _mean_rate(call, seconds), range(cores)))


def _upserts(path: Path, seconds: float) -> tuple[float, float]:
    """Return plain SQLite upserts per second and fsyncs per 1,000 rows, batched like the node's."""
    with closing(Database(path, sqlite=sqlite3)) as database:  # the pragmas are the node's
        columns = ", ".join(f"{name} {kind}" for name, kind in {**KEY, **COLUMNS}.items())
        with database.transaction() as tx:
            tx.execute(f"CREATE TABLE {TABLE} ({columns}, PRIMARY KEY ({', '.join(KEY)}))")
        places = ", ".join("?" for _ in _ORDER)
        changes = ", ".join(f"{name} = excluded.{name}" for name in COLUMNS)
        upsert = f"INSERT INTO {TABLE} VALUES ({places}) ON CONFLICT DO UPDATE SET {changes}"  # noqa: S608  # constants
        done = commits = 0
        before, spent = wal_sequence(path), 0.0
        while spent < seconds:
            numbers = range(done, done + BATCH_EVENTS)
            rows = [(*key(number).values(), *values(number).values()) for number in numbers]
            begun = time.perf_counter()
            with database.transaction() as tx:
                tx.executemany(upsert, rows)
            spent += time.perf_counter() - begun
            done, commits = done + BATCH_EVENTS, commits + 1
        # Checkpoints cause fsyncs too. The WAL's sequence number counts them.
        return done / spent, fsyncs(commits, before, wal_sequence(path)) / done * 1000


def _fsync_ms(path: Path, seconds: float) -> float:
    """Return the median fsync time after appending a page, over at least three samples."""
    taken: list[float] = []
    end = time.perf_counter() + seconds
    with path.open("wb", buffering=0) as file:
        while len(taken) < 3 or time.perf_counter() < end:
            file.write(bytes(_PAGE))
            begun = time.perf_counter()
            sync_to_disk(file.fileno())
            taken.append((time.perf_counter() - begun) * 1000)
    return median(taken)
