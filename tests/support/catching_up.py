"""Measure live-write latency and resource use while a node catches up with a peer that keeps writing.

Both nodes are separate processes. The receiver is polled through its database file, so polling adds no load to it.
"""

import asyncio
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from meshnode.api.interface import ROWS_PER_IMPORT
from meshnode.bench.process import cpu_s, family
from meshnode.home.directory import Home
from support.nodes import PATIENCE_S, TABLE, Process, note

POLL_S = 0.002  # polling interval
_ROWS = f"SELECT count(*) FROM {TABLE} WHERE id >= ? AND id < ?"
PAUSE_S = 0.05  # seconds between an arrival and the next write


@dataclass(slots=True)
class CatchUp:
    """The measurements of one run."""

    events: int = 0  # backlog size, excluding live writes
    seconds: float = 0.0  # measured from connection
    late_ms: list[float] = field(default_factory=list)  # latency of each live write, from call to arrival
    cpu_s: tuple[float, float] = (0.0, 0.0)  # (sender, receiver), including child processes
    peak_bytes: tuple[int, int] = (0, 0)  # peak RSS of (sender, receiver)

    def late(self, share: float) -> float:
        """Return a quantile of the live-write latency, in milliseconds."""
        ordered = sorted(self.late_ms)
        return ordered[min(int(len(ordered) * share), len(ordered) - 1)]


def memory_bytes(pid: int, line: str = "VmRSS") -> int:
    """Return a process's resident memory, or its peak with `line="VmHWM"`."""
    for each in Path(f"/proc/{pid}/status").read_text().splitlines():
        if each.startswith(f"{line}:"):
            return int(each.split()[1]) * 1024
    raise AssertionError(f"no {line}")


def family_cpu_s(pid: int) -> float:
    """Return the CPU seconds used by a process and its children."""
    return sum(map(cpu_s, family(pid)))


def family_peak_bytes(pid: int) -> int:
    """Return the sum of the peak memory of a process and its children."""
    return sum(memory_bytes(each, "VmHWM") for each in family(pid))


async def load(node: Process, first: int, rows: int) -> None:
    """Write rows in large transactions."""
    for start in range(first, first + rows, ROWS_PER_IMPORT):
        batch = range(start, min(start + ROWS_PER_IMPORT, first + rows))
        await node.client.import_rows(TABLE, [note(number) for number in batch])


@contextmanager
def database(home: Path) -> Iterator[sqlite3.Connection]:
    """Open a running node's database read-only."""
    path = Home(home).database_path
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True, isolation_level=None)) as connection:
        yield connection


def number(connection: sqlite3.Connection, sql: str, *values: object) -> int:
    """Run a query that returns one integer."""
    return int(connection.execute(sql, values).fetchone()[0] or 0)


async def catch_up(a: Process, b: Process, rows: int, *, live: bool = True) -> CatchUp:
    """Write `rows` on A while B is offline, then let B catch up while A writes one live row at a time."""
    await b.client.set_online(False)
    await load(a, 0, rows)
    with database(b.home) as seen, database(a.home) as source:
        before = number(seen, "SELECT count(*) FROM meshnode_log")
        result = CatchUp(number(source, "SELECT count(*) FROM meshnode_log") - before)
        used = family_cpu_s(a.pid), family_cpu_s(b.pid)
        await b.client.set_online(True)
        while not any(peer.linked for peer in await b.client.peers()):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        begun = time.perf_counter()
        writing = asyncio.create_task(_write_on(a, seen, result) if live else asyncio.sleep(0))
        async with asyncio.timeout(10 * PATIENCE_S):
            while number(seen, _ROWS, str(note(0).key["id"]), str(note(rows).key["id"])) < rows:  # noqa: ASYNC110
                await asyncio.sleep(10 * POLL_S)
        result.seconds = time.perf_counter() - begun
        writing.cancel()
        await asyncio.wait([writing])
        result.cpu_s = (family_cpu_s(a.pid) - used[0], family_cpu_s(b.pid) - used[1])
        result.peak_bytes = (family_peak_bytes(a.pid), family_peak_bytes(b.pid))
    return result


async def _write_on(a: Process, seen: sqlite3.Connection, result: CatchUp) -> None:
    written = 0
    while True:
        key = f"live{written}"
        begun = time.perf_counter()
        await a.client.put(TABLE, {"id": key}, {"title": "one row"})
        while not number(seen, f"SELECT count(*) FROM {TABLE} WHERE id = ?", key):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        result.late_ms.append((time.perf_counter() - begun) * 1000)
        written += 1
        await asyncio.sleep(PAUSE_S)
