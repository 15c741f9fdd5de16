"""Benchmark adopted databases. Run it on an idle machine.

    python tests/bench/adoption.py [--only NAME] [--rows 100000] [--large 1000000] [--rounds 7] [--seconds 10] [--json]

Nodes are `meshnode up` processes on loopback. The application uses WAL with `synchronous=NORMAL`.
"""

import argparse
import asyncio
import json
import os
import sqlite3
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from itertools import count
from pathlib import Path
from statistics import median
from typing import NamedTuple

from meshnode import BlockingNode
from meshnode.bench.homes import create_founder_home, create_member_homes
from meshnode.bench.nodes import LOOPBACK, NodeProcess, free_port
from meshnode.bench.process import fine_cpu_s
from meshnode.node.local import open_local

Figures = dict[str, dict[str, float]]

TIMEOUT_S = 1800.0
CHANGED_ROWS = 100  # the size of the change that `checkout` measures
REMOTE_WRITES_PER_S = 20
BATCH_ROWS = 500
PAUSE_S = 0.11  # between single writes, so that each one is handled alone
INSERT = "INSERT INTO items VALUES (?, ?, ?, ?, ?)"
UPDATE = "UPDATE items SET title = ? WHERE id = ?"


class AdoptedFile(NamedTuple):
    """A running node, and the application's connection to its adopted file."""

    node: NodeProcess
    path: Path
    app: sqlite3.Connection


def row(number: int, key: object = None) -> tuple[object, ...]:
    """Return a typical row. Without a key, SQLite chooses the id."""
    return key, f"title {number}", "some text of a note, not long", number % 2, number * 1.5


def connect(path: Path) -> sqlite3.Connection:
    app = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    app.execute("PRAGMA synchronous = NORMAL")
    return app


def in_transaction(app: sqlite3.Connection, sql: str, rows: Iterable[tuple[object, ...]]) -> None:
    app.execute("BEGIN IMMEDIATE")
    app.executemany(sql, rows)
    app.execute("COMMIT")


def create_database(path: Path, rows: int = 0, key_type: str = "INTEGER", tables: int = 1) -> Path:
    with closing(connect(path)) as app:
        app.execute("PRAGMA journal_mode = WAL")
        for name in ("items", *(f"other{number}" for number in range(1, tables))):
            app.execute(f"CREATE TABLE {name} (id {key_type} PRIMARY KEY, title TEXT, body TEXT, done INT, at REAL)")
        in_transaction(app, INSERT, map(row, range(rows)))
    return path


async def until(app: sqlite3.Connection, sql: str, *values: object, poll_s: float = 0.001) -> None:
    """Poll until a query returns a row."""
    async with asyncio.timeout(TIMEOUT_S):
        while not app.execute(sql, values).fetchall():  # noqa: ASYNC110
            await asyncio.sleep(poll_s)


@asynccontextmanager
async def two_devices(folder: Path, rows: int, tables: int = 1) -> AsyncIterator[tuple[AdoptedFile, AdoptedFile]]:
    """Start two connected nodes whose adopted files have the same rows."""
    port = free_port()
    founder = await create_founder_home(folder / "a")
    (member,) = await create_member_homes(founder, [folder / "b"], f"{LOOPBACK}:{port}")
    async with AsyncExitStack() as stack:
        devices = []
        for node, size in ((NodeProcess(founder, port), rows), (NodeProcess(member, free_port(), (port,)), 0)):
            path = create_database(node.home.path.with_suffix(".db"), size, tables=tables)
            await stack.enter_async_context(node)
            await node.client.adopt_file(path, whole=False)
            devices.append(AdoptedFile(node, path, stack.enter_context(closing(connect(path)))))
        one, two = devices
        await until(two.app, "SELECT 1 WHERE ? = (SELECT count(*) FROM items)", rows, poll_s=0.1)
        await one.node.client.wait(timeout_s=TIMEOUT_S)
        yield one, two


# --- Scenarios


async def writes(folder: Path, options: argparse.Namespace) -> Figures:
    """Compare the application's CPU time on an adopted file and a plain one, in turn, with no node running.

    A third file has empty triggers. That is the lower bound for capture, because SQLite updates and deletes in two
    passes once a table has a trigger.
    """
    figures = {}
    for key_type in ("INTEGER", "TEXT"):
        rounds = [await _write_round(folder / f"{key_type}{n}", key_type, options.rows) for n in range(options.rounds)]
        for name in rounds[0]:
            costs = [each[name] for each in rounds]
            figures[f"{name}, {key_type} key"] = {
                "plain_us_per_row": median(plain for plain, _, _ in costs) * 1e6,
                "empty_triggers_ratio": median(empty / plain for plain, empty, _ in costs),
                "adopted_ratio": median(adopted / plain for plain, _, adopted in costs),
            }
    return figures


async def _write_round(folder: Path, key_type: str, rows: int) -> dict[str, list[float]]:
    home = await create_founder_home(folder / "home")
    paths = [create_database(folder / f"{name}.db", 0, key_type) for name in ("plain", "empty", "adopted")]
    async with open_local(home, writing=True) as node:
        await node.adopt_file(paths[2], whole=False)
    costs: dict[str, list[float]] = {}
    with ExitStack() as stack:
        apps = [stack.enter_context(closing(connect(path))) for path in paths]
        for event in ("INSERT", "UPDATE", "DELETE"):
            apps[1].execute(f"CREATE TRIGGER empty_{event} AFTER {event} ON items BEGIN SELECT 1 WHERE 0; END")

        def measure(name: str, sql: str, size: int, values: list[tuple[object, ...]] | None = None) -> None:
            """Without `values`, run the statement for each key. The keys differ because of AUTOINCREMENT."""
            for app in apps:
                given = values or app.execute("SELECT id FROM items").fetchall()
                begun = time.process_time()
                if name.startswith("single"):
                    app.executemany(sql, given)
                else:
                    in_transaction(app, sql, given)
                costs.setdefault(name, []).append((time.process_time() - begun) / size)
                app.execute("PRAGMA wal_checkpoint(TRUNCATE)")

        for kind, size in (("single", max(rows // 50, 1)), ("bulk", rows)):
            new = [row(n, f"row-{n:08}" if key_type == "TEXT" else None) for n in range(size)]
            measure(f"{kind} insert", INSERT, size, new)
            measure(f"{kind} update", "UPDATE items SET title = 'another title' WHERE id = ?", size)
            measure(f"{kind} delete", "DELETE FROM items WHERE id = ?", size)
        for app in apps:
            in_transaction(app, INSERT, new)
        measure("one UPDATE of all rows", "UPDATE items SET title = title || '.'", rows, [()])
        measure("one DELETE of all rows", "DELETE FROM items WHERE at >= 0", rows, [()])
    return costs


async def latency(folder: Path, options: argparse.Namespace) -> Figures:
    """Measure the time from one application's commit until the other can read the row."""
    return {f"tables: {tables}": await _latency(folder / str(tables), tables, options.seconds) for tables in (1, 40)}


async def _latency(folder: Path, tables: int, seconds: float) -> dict[str, float]:
    delays = []
    async with two_devices(folder, 100, tables) as (one, two):
        before = [fine_cpu_s(each.node.pid) for each in (one, two)]
        for number in range(max(int(seconds * 10), 1)):
            await asyncio.sleep(0.1 + number % 7 * 0.003)
            key = one.app.execute(INSERT, row(number)).lastrowid
            begun = time.perf_counter()
            await until(two.app, "SELECT 1 FROM items WHERE id = ?", key)
            delays.append((time.perf_counter() - begun) * 1e3)
        author, peer = (fine_cpu_s(each.node.pid) - cpu for each, cpu in zip((one, two), before, strict=True))
    return {
        "median_ms": median(delays),
        "max_ms": max(delays),
        "author_cpu_ms": author / len(delays) * 1e3,
        "peer_cpu_ms": peer / len(delays) * 1e3,
    }


async def adopt(folder: Path, options: argparse.Namespace) -> Figures:
    """Adopt a file on a running node. The smaller file is adopted before and after the larger, to offset drift."""
    runs = []
    for number, rows in enumerate((options.rows, options.large, options.rows)):
        home = await create_founder_home(folder / str(number))
        path = create_database(folder / f"{number}.db", rows)
        async with NodeProcess(home, free_port()) as node:
            cpu, begun = fine_cpu_s(node.pid), time.perf_counter()
            assert (await node.client.adopt_file(path, whole=False)).signed == rows
            runs.append(
                {
                    "rows_per_s": rows / (time.perf_counter() - begun),
                    "rows_per_cpu_s": rows / (fine_cpu_s(node.pid) - cpu),
                    "peak_mb": node.peak_mb(),
                }
            )
    small, large = {name: (runs[0][name] + runs[2][name]) / 2 for name in runs[0]}, runs[1]
    return _compared(small, large)


async def overhead(folder: Path, options: argparse.Namespace) -> Figures:
    """Compare the CPU time of work on an adopted file of 40 tables with the same work through the API.

    The node and the application share this process, and the node has no peers.
    """
    runs = [await asyncio.to_thread(_overhead, folder / str(number), options) for number in range(options.rounds)]
    return {name: {key: median(run[name][key] for run in runs) for key in runs[0][name]} for name in runs[0]}


def _overhead(folder: Path, options: argparse.Namespace) -> Figures:
    folder.mkdir()
    rows, writes = max(options.rows // 5, 1), max(int(options.seconds * 6), 1)
    path, names = create_database(folder / "app.db", rows, tables=40), ("id", "title", "body", "done", "at")

    def spaced(write: Callable[[int], object]) -> float:
        """Return the CPU time of a write and of all that follows it, less that of an idle node."""
        busy = _cpu_s(lambda number: (write(number), time.sleep(PAUSE_S)), writes)
        return busy - _cpu_s(lambda _: time.sleep(PAUSE_S), max(writes // 3, 1))

    with BlockingNode.open(folder / "home", listen=LOOPBACK, mdns_enabled=False) as node, closing(connect(path)) as app:
        node.add_table("plain", {"id": "INTEGER"}, {"title": "TEXT", "body": "TEXT", "done": "INT", "at": "REAL"})
        plain, batches = node.table("plain", dict), -(-rows // BATCH_ROWS)

        def write_batch(batch: int) -> None:
            with node.transaction() as transaction:
                for number in range(batch * BATCH_ROWS, min((batch + 1) * BATCH_ROWS, rows)):
                    transaction.upsert(plain, dict(zip(names, row(number, number), strict=True)))

        batched = _cpu_s(write_batch, batches) * batches / rows
        put = spaced(lambda number: node.put("plain", {"id": number}, {"title": "first"}))
        adopting = _cpu_s(lambda _: (node.adopt_file(path, whole=False, schema="app"), node.wait_synced()), 1) / rows
        unrelated = spaced(lambda number: node.put("plain", {"id": number}, {"title": "second"}))
        captured = spaced(lambda number: app.execute(UPDATE, (f"write {number}", 1 + number % rows)))
    pairs = {
        "adopting a row": (adopting, batched),
        "captured write": (captured, put),
        "unrelated put": (unrelated, put),
    }
    return {
        name: {"cpu_ms": cost * 1e3, "baseline_cpu_ms": baseline * 1e3, "ratio": cost / baseline}
        for name, (cost, baseline) in pairs.items()
    }


def _cpu_s(work: Callable[[int], object], times: int) -> float:
    """Return the mean CPU time of this process for one call."""
    begun = time.process_time()
    for number in range(times):
        work(number)
    return (time.process_time() - begun) / times


async def checkout(folder: Path, options: argparse.Namespace) -> Figures:
    """Measure both nodes' CPU time for the same change to a table of `--rows` rows and to one a hundredth as large."""
    sizes = (max(options.rows // 100, CHANGED_ROWS), max(options.rows, CHANGED_ROWS))
    costs: tuple[list[list[float]], ...] = ([], [])
    async with two_devices(folder / "small", sizes[0]) as small, two_devices(folder / "large", sizes[1]) as large:
        for number in range(3 * options.rounds):
            for pair, size, found in zip((small, large), sizes, costs, strict=True):
                changes = [(f"round {number}", 1 + n * size // CHANGED_ROWS) for n in range(CHANGED_ROWS)]
                before = [fine_cpu_s(each.node.pid) for each in pair]
                in_transaction(pair[0].app, UPDATE, changes)
                await until(pair[1].app, "SELECT 1 FROM items WHERE title = ? AND id = ?", *changes[-1])
                await asyncio.sleep(0.2)  # include the work that follows the commit
                found.append([fine_cpu_s(each.node.pid) - cpu for each, cpu in zip(pair, before, strict=True)])
    names = ("author_cpu_ms", "peer_cpu_ms")
    return _compared(*({name: median(c[at] for c in found) * 1e3 for at, name in enumerate(names)} for found in costs))


def _compared(small: dict[str, float], large: dict[str, float]) -> Figures:
    return {"small": small, "large": large, "large to small": {name: large[name] / small[name] for name in small}}


async def locks(folder: Path, options: argparse.Namespace) -> Figures:
    """Count the read-then-write transactions that fail with "database is locked". The busy timeout is 5 s."""
    async with two_devices(folder, 100) as (one, two):

        async def run(begin: str, *, reconnect: bool = False) -> dict[str, float]:
            return await asyncio.to_thread(_read_then_write, one.path, begin, options.seconds, reconnect=reconnect)

        async def write_remotely() -> None:
            for number in count():
                two.app.execute(INSERT, row(number))
                await asyncio.sleep(1 / REMOTE_WRITES_PER_S)

        one.app.close()
        figures = {
            "idle peer, BEGIN": await run("BEGIN"),
            "idle peer, BEGIN, a connection per transaction": await run("BEGIN", reconnect=True),
        }
        remote = asyncio.create_task(write_remotely())
        for begin in ("BEGIN", "BEGIN IMMEDIATE"):
            figures[f"remote writes, {begin}"] = await run(begin)
        assert remote.cancel(), remote.exception()
    return figures


def _read_then_write(path: Path, begin: str, seconds: float, *, reconnect: bool) -> dict[str, float]:
    """Spend 1 ms between the read and the write, as an ORM might, and 5 ms between transactions."""
    waits, failed, end = list[float](), 0, time.monotonic() + seconds
    app = connect(path)
    while time.monotonic() < end:
        key, begun = 1 + len(waits) % 100, time.perf_counter()
        try:
            if reconnect:
                app = connect(path)
            app.execute(begin)
            app.execute("SELECT title FROM items WHERE id = ?", (key,)).fetchall()
            time.sleep(0.001)
            app.execute(UPDATE, (str(begun), key))
            app.execute("COMMIT")
        except sqlite3.OperationalError as error:
            if "database is locked" not in str(error):
                raise
            app.rollback()
            failed += 1
        waits.append(time.perf_counter() - begun)
        if reconnect:
            app.close()
        time.sleep(0.005)
    app.close()
    return {"transactions": len(waits), "failed_percent": failed / len(waits) * 100, "longest_ms": max(waits) * 1e3}


async def idle(folder: Path, options: argparse.Namespace) -> Figures:
    """Measure two idle nodes. One application has written and keeps its file open; the other has closed its file."""
    async with two_devices(folder, 100) as (one, two):
        key = one.app.execute(INSERT, row(0)).lastrowid
        await until(two.app, "SELECT 1 FROM items WHERE id = ?", key)
        two.app.close()
        await asyncio.sleep(min(options.seconds, 3.0))
        before = [fine_cpu_s(each.node.pid) for each in (one, two)]
        await asyncio.sleep(options.seconds)
        return {
            name: {"percent_of_a_core": (fine_cpu_s(each.node.pid) - cpu) / options.seconds * 100}
            for name, each, cpu in zip(("file open", "file closed"), (one, two), before, strict=True)
        }


SCENARIOS: dict[str, Callable[[Path, argparse.Namespace], Awaitable[Figures]]] = {
    each.__name__: each for each in (writes, latency, checkout, locks, idle, adopt, overhead)
}


def main() -> None:
    parser = argparse.ArgumentParser(description="Benchmark adopted databases.")
    parser.add_argument("--only", action="append", choices=SCENARIOS, help="run this scenario; may be repeated")
    parser.add_argument("--rows", type=int, default=100_000, help="rows in a bulk write, a checkout or an adoption")
    parser.add_argument("--large", type=int, default=1_000_000, help="rows in the larger adoption")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=10.0, help="the length of each timed measurement")
    parser.add_argument("--json", action="store_true", help="print one line per scenario")
    options = parser.parse_args()
    for name in options.only or SCENARIOS:
        load = os.getloadavg()[0]
        with tempfile.TemporaryDirectory() as folder:
            figures = asyncio.run(SCENARIOS[name](Path(folder), options))
        if options.json:
            print(json.dumps({"scenario": name, "load": load, "figures": figures}), flush=True)
            continue
        print(f"{name} (load {load:.1f} at the start, {os.getloadavg()[0]:.1f} at the end)")
        for case, values in figures.items():
            print(f"  {case}: {', '.join(f'{key} {value:,.2f}' for key, value in values.items())}", flush=True)


if __name__ == "__main__":
    main()
