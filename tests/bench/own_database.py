"""Benchmark `node.database` on a file with ten tables, one of which has half of the rows. Run it on an idle machine.

    python tests/bench/own_database.py [--rows 50000] [--only commit query column sync] [--folder DIR]

Each ratio compares medians from one run, in which the two sides take turns. Both files use WAL and `synchronous=FULL`.
"""

import argparse
import json
import multiprocessing
import os
import sqlite3
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median

from meshnode import BlockingNode
from meshnode.bench.database_workload import children, fill, schema
from meshnode.bench.nodes import free_port
from meshnode.bench.process import memory_mb
from meshnode.node.database.blocking import BlockingDatabase

PARTS = ["commit", "query", "column", "sync"]
NETWORK = {"listen": "127.0.0.1", "mdns_enabled": False}
TIMEOUT_S = 3600
LIVE_WRITES = 50
SCHEMA = schema()
BY_KEY = "SELECT * FROM t0 WHERE id = ?"


def create(node: BlockingNode, path: Path) -> BlockingDatabase:
    db = node.database(path)
    with db.migration(), closing(db.connect()) as sql:
        sql.executescript(SCHEMA)
    return db


def save(sql: sqlite3.Connection) -> None:
    with sql:
        sql.execute("INSERT INTO t1 (parent, title) VALUES (1, 'Saved')")


def compare(name: str, ours: Callable, plain: Callable, rounds: int, clock: Callable = time.perf_counter) -> None:
    times: tuple[list[float], list[float]] = [], []
    for _ in range(rounds):
        for work, taken in zip((ours, plain), times, strict=True):
            start = clock()
            work()
            taken.append(clock() - start)
    ms, baseline_ms = (median(each) * 1000 for each in times)
    report(name, ratio=ms / baseline_ms, ms=ms, baseline_ms=baseline_ms)


def report(name: str, **figures: float) -> None:
    print(json.dumps({"name": name} | {key: round(value, 3) for key, value in figures.items()}), flush=True)


def add_column(node: BlockingNode, db: BlockingDatabase, table: str, definition: str) -> None:
    with closing(db.connect()) as sql:  # a migration block would add its check of all foreign keys to both sides
        sql.execute(f"ALTER TABLE {table} ADD COLUMN c{os.urandom(4).hex()} {definition}")
    node.wait_synced(timeout_s=TIMEOUT_S)


def receive(folder: Path, invite: str, port: int, rows: int) -> None:
    """Run a new device until its file has the rows. It then inserts single rows, each with the time of its write."""
    start = time.perf_counter()
    with BlockingNode.open(folder / "lap", invite=invite, peers=[f"127.0.0.1:{port}"], port=0, **NETWORK) as node:
        db = create(node, folder / "lap.db")
        while not db.query(BY_KEY, [rows // 2]):
            time.sleep(0.1)
        report("first sync", seconds=time.perf_counter() - start, peak_mb=memory_mb(os.getpid(), peak=True))
        node.wait_synced(timeout_s=TIMEOUT_S)
        with closing(db.connect()) as sql:
            for _ in range(LIVE_WRITES):
                time.sleep(0.3)
                with sql:
                    sql.execute("INSERT INTO t2 (code) VALUES (?)", [f"at {time.time()}"])
        node.wait_synced(timeout_s=TIMEOUT_S)


def sync(node: BlockingNode, db: BlockingDatabase, folder: Path, port: int, rows: int) -> None:
    """Serve a new device in another process, and time its writes until a live query here shows them."""
    delays: dict[str, float] = {}

    def arrived(written: list[dict]) -> None:
        for row in written:
            delays.setdefault(row["code"], time.time() - float(row["code"].removeprefix("at ")))

    db.on_live(arrived, "SELECT code FROM t2 WHERE code GLOB 'at *'")
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        process.submit(receive, folder, node.invite().invite, port, rows).result()
    report("live write", ms=median(delays.values()) * 1000, writes=len(delays))


def measure(folder: Path, rows: int, parts: list[str]) -> None:
    port = free_port()
    with BlockingNode.open(folder / "desk", port=port, **NETWORK) as node:
        db = create(node, folder / "desk.db")
        with closing(db.connect()) as sql, closing(sqlite3.connect(folder / "plain.db")) as plain:
            plain.executescript(f"PRAGMA journal_mode = WAL; PRAGMA foreign_keys = ON; PRAGMA fullfsync = ON; {SCHEMA}")
            fill(plain, children(rows))
            fill(sql, children(rows))
            for name in "commit after an import", "commit":
                if "commit" in parts:
                    compare(name, partial(save, sql), partial(save, plain), 200)
                node.wait_synced(timeout_s=TIMEOUT_S)
            if "query" in parts:
                compare("query", lambda: db.query(BY_KEY, [7]), lambda: plain.execute(BY_KEY, [7]).fetchall(), 2000)
        for definition in ("TEXT", "TEXT DEFAULT 'none'") if "column" in parts else ():
            large, tiny = (partial(add_column, node, db, table, definition) for table in ("t0", "tiny"))
            compare(f"ADD COLUMN {definition}", large, tiny, 3, time.process_time)
        if "sync" in parts:
            sync(node, db, folder, port, rows)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=50_000)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--folder", help="a folder on the disk to measure")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.folder) as temporary:
        measure(Path(temporary), options.rows, options.only)
