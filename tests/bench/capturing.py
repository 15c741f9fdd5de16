"""Benchmark the overhead and sync latency of an adopted database. Run it on an idle machine.

`python tests/bench/capturing.py` times single and bulk writes, with no node running, to a plain table, an adopted
table, and a table with empty triggers. The last is the lower bound for any trigger-based capture, because SQLite
updates and deletes in two passes once a trigger exists. It then measures the median time until an SQL write is visible
on another node on loopback, and the idle cost of both nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import sqlite3
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))

from support.nodes import free_port, linked, loopback

from meshnode import Config, Home, Node, join
from meshnode.cli.main import main as meshnode
from meshnode.runtime.bootstrap import create_mesh

ROWS = 100_000  # rows per bulk write
SINGLE = 2_000  # writes, each in its own transaction
ROUNDS = 7
WRITES = 60  # writes whose replication latency is measured
IDLE_S = 10.0
CREATE = "CREATE TABLE notes (id TEXT PRIMARY KEY, title TEXT, body TEXT, done INTEGER, at REAL)"

Work = Callable[[sqlite3.Connection], None]


def row(number: int) -> tuple[str, str, str, int, float]:
    """Build a typical application row."""
    return f"row-{number:08}", f"title {number}", "some text of a note, not long", number % 2, number * 1.5


def _bulk(sql: str, rows: Callable[[], Iterator[tuple[object, ...]]]) -> Work:
    def work(app: sqlite3.Connection) -> None:
        app.execute("BEGIN")
        app.executemany(sql, rows())
        app.execute("COMMIT")

    return work


def _one_by_one(sql: str, rows: Callable[[], Iterator[tuple[object, ...]]]) -> Work:
    def work(app: sqlite3.Connection) -> None:
        for values in rows():
            app.execute(sql, values)

    return work


INSERT, UPDATE = "INSERT INTO notes VALUES (?, ?, ?, ?, ?)", "UPDATE notes SET title = ?, done = 1 WHERE id = ?"
WORKS: dict[str, Work] = {
    "bulk insert": _bulk(INSERT, lambda: map(row, range(ROWS))),
    "bulk update": _bulk(UPDATE, lambda: ((f"new {n}", f"row-{n:08}") for n in range(ROWS))),
    "one statement": lambda app: app.execute("UPDATE notes SET title = title || '.'") and None,
    "one number": lambda app: app.execute("UPDATE notes SET done = 1 - done") and None,
    "single insert": _one_by_one(INSERT, lambda: map(row, range(ROWS, ROWS + SINGLE))),
    "single update": _one_by_one(UPDATE, lambda: ((f"newer {n}", f"row-{n:08}") for n in range(SINGLE))),
    "bulk delete": lambda app: app.execute("DELETE FROM notes WHERE at >= 0") and None,
}


def cost(app: sqlite3.Connection, work: Work) -> float:
    """Return the duration of one kind of write, in seconds."""
    begun = time.perf_counter()
    work(app)
    seconds = time.perf_counter() - begun
    app.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    return seconds


def database(path: Path) -> Path:
    """Create an empty application database."""
    with closing(sqlite3.connect(path)) as app:
        app.execute("PRAGMA journal_mode = WAL")
        app.execute(CREATE)
    path.chmod(0o600)
    return path


def adopt(home: Path, path: Path) -> None:
    """Adopt the database as `meshnode adopt` does."""
    with contextlib.redirect_stdout(io.StringIO()):
        assert meshnode(["--home", str(home), "adopt", str(path)]) == 0


async def founded(home: Path) -> None:
    """Create a home with a new mesh."""
    place = Home(home, Config())
    place.prepare()
    await create_mesh(place, name="bench")


def one_round(folder: Path) -> dict[str, list[float]]:
    """Time each kind of write on plain, empty-trigger and adopted tables, interleaved so that load affects all."""
    asyncio.run(founded(folder / "home"))
    paths = [database(folder / f"{name}.db") for name in ("plain", "idle", "adopted")]
    adopt(folder / "home", paths[2])
    with contextlib.ExitStack() as stack:
        apps = [stack.enter_context(closing(sqlite3.connect(path, isolation_level=None))) for path in paths]
        for app in apps:
            app.execute("PRAGMA synchronous = NORMAL")
        for verb in ("INSERT", "UPDATE", "DELETE"):
            apps[1].execute(f"CREATE TRIGGER idle_{verb} AFTER {verb} ON notes BEGIN SELECT 1 WHERE 0; END")
        return {name: [cost(app, work) for app in apps] for name, work in WORKS.items()}


def measure_costs(folder: Path) -> None:
    """Print the medians of the per-round ratios."""
    rounds = [one_round(folder / str(number)) for number in range(ROUNDS)]
    for name in WORKS:
        found = [each[name] for each in rounds]
        plain = statistics.median(each[0] for each in found) * 1e6 / (SINGLE if name.startswith("single") else ROWS)
        idle, adopted = (statistics.median(each[at] / each[0] for each in found) for at in (1, 2))
        print(f"{name:14} plain {plain:6.2f} µs a row; adopted {adopted:.2f} times, idle triggers {idle:.2f}")


async def measure_latency(folder: Path) -> None:
    """Measure the time from one application's commit to the other's read, then the idle cost."""
    ports = [free_port(), free_port()]
    homes, apps = [folder / "a", folder / "b"], [database(folder / "a.db"), database(folder / "b.db")]
    async with Node(homes[0], config=loopback(port=ports[0], name="a")) as a:
        await join(homes[1], (await a.invite()).invite, name="b")
    for home, app in zip(homes, apps, strict=True):
        await asyncio.to_thread(adopt, home, app)
    one, two = Node(homes[0], config=loopback(ports[1], port=ports[0])), Node(homes[1], config=loopback(port=ports[1]))
    async with one, two:
        await linked(one, two)
        with (
            closing(sqlite3.connect(apps[0], isolation_level=None)) as writer,
            closing(sqlite3.connect(apps[1])) as reader,
        ):
            late = []
            for number in range(WRITES):
                await asyncio.sleep(0.1 + number % 7 * 0.003)
                writer.execute(INSERT, row(number))
                begun = time.perf_counter()
                while reader.execute("SELECT count(*) FROM notes").fetchone()[0] <= number:  # noqa: ASYNC110
                    await asyncio.sleep(0.001)
                late.append(time.perf_counter() - begun)
        print(
            f"SQL to a visible row elsewhere: median {statistics.median(late) * 1e3:.0f} ms, "
            f"worst {max(late) * 1e3:.0f} ms"
        )
        await asyncio.sleep(2.0)
        begun = time.process_time()
        await asyncio.sleep(IDLE_S)
        print(f"two idle nodes: {(time.process_time() - begun) / IDLE_S * 100:.2f} % of a core")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as given:
        measure_costs(Path(given))
    with tempfile.TemporaryDirectory() as given:
        asyncio.run(measure_latency(Path(given)))
