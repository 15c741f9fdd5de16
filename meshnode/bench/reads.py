"""The CPU time of typed reads, as a multiple of sqlite3's for the same objects from the same database."""

import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from typing import Final

from meshnode.bench.homes import open_read_only
from meshnode.bench.plan import BenchPlan
from meshnode.bench.results import Reads, median_result, safe_ratio
from meshnode.node.blocking import BlockingNode
from meshnode.runtime.reader_pool import CACHE_KIB
from meshnode.tables.typed.live_query import LiveQuery

_SELECT: Final = "SELECT id, title, body, done, folder FROM notes"
_BY_KEY: Final = f"{_SELECT} WHERE id = ?"
_PAGE: Final = 20
_FOLDERS: Final = 100
_BATCH: Final = 1000
_TURNS: Final = 5  # the node and sqlite3 alternate, because a machine's speed drifts


@dataclass
class Note:
    id: str
    title: str = ""
    body: str = ""
    done: bool = False
    folder: int = 0


def reads(folder: Path, plan: BenchPlan) -> tuple[Reads, ...]:
    """Grow one table to each of the plan's sizes, and measure the reads at each."""
    with BlockingNode.open(folder / "reads", listen="127.0.0.1", mdns_enabled=False) as node:
        notes = node.table("notes", Note).create(key="id", indexes=[("folder", "title")])
        results = []
        for rows in plan.read_rows:
            for start in range(notes.count(), rows, _BATCH):
                notes.upsert(*map(_note, range(start, min(start + _BATCH, rows))))
            results.append(median_result([measure_reads(node, plan.ceiling_s) for _ in range(plan.rounds)]))
        return tuple(results)


def measure_reads(node: BlockingNode, seconds: float) -> Reads:
    """Measure each read of the table `notes` for about `seconds`."""
    notes, file = node.table("notes", Note), node._node.storage.file
    rows = notes.count()
    keys = [_note(number).id for number in range(0, rows, max(rows // 100, 1))]
    with open_read_only(file.path) as database:
        database.execute(f"PRAGMA cache_size = -{CACHE_KIB}")

        def plain(sql: str, *values: object) -> list[Note]:
            found = database.execute(sql, values)
            return [Note(key, title, body, bool(done), folder) for key, title, body, done, folder in found]

        def ratio(ours: Callable[[str], Sequence[object]], theirs: Callable[[str], Sequence[object]]) -> float:
            if ours(keys[0]) != theirs(keys[0]):
                raise AssertionError("the node and sqlite3 have read different rows")
            taken = [[_cost(read, keys, seconds / _TURNS / 2) for read in (ours, theirs)] for _ in range(_TURNS)]
            return safe_ratio(*map(sum, zip(*taken, strict=True)))

        def after_writes() -> float:
            """Compare running a query again after each write. Each side goes first half of the time."""
            with closing(LiveQuery([file], _BY_KEY, keys[:1], Note)) as live:
                live.poll()
                taken: dict[Callable[[], object], float] = {live.poll: 0.0, lambda: plain(_BY_KEY, keys[0]): 0.0}
                for number in range(len(keys)):
                    notes.patch(keys[0], body=f"edit {time.time_ns()}")
                    for read in list(taken)[:: 1 if number % 2 else -1]:
                        taken[read] += _thread_cost(read)
                return safe_ratio(*taken.values())

        return Reads(
            rows=rows,
            get=ratio(lambda key: [notes.get(key)], lambda key: plain(_BY_KEY, key)),
            page=ratio(
                lambda _: list(notes.rows({"folder": 7}, order_by="title", limit=_PAGE)),
                lambda _: plain(f"{_SELECT} WHERE folder = 7 ORDER BY title, id LIMIT {_PAGE}"),
            ),
            scan=ratio(lambda _: list(notes.rows()), lambda _: plain(f"{_SELECT} ORDER BY id")),
            offset=ratio(
                lambda _: list(notes.rows(offset=rows // 2, limit=_PAGE)),
                lambda _: plain(f"{_SELECT} ORDER BY id LIMIT {_PAGE} OFFSET {rows // 2}"),
            ),
            query=ratio(lambda key: node.query(_BY_KEY, [key], row=Note), lambda key: plain(_BY_KEY, key)),
            live=after_writes(),
        )


def _note(number: int) -> Note:
    return Note(f"r{number:06}", f"title {number}", "x" * 70, number % 2 == 0, number % _FOLDERS)


def _cost(read: Callable[[str], object], keys: Sequence[str], seconds: float) -> float:
    """Return the CPU seconds of one read, on all threads, after repeating it for `seconds`."""
    end, began = time.perf_counter() + seconds, time.process_time()
    for calls, key in enumerate(cycle(keys), 1):
        read(key)
        if time.perf_counter() > end:
            return (time.process_time() - began) / calls
    return 0.0


def _thread_cost(read: Callable[[], object]) -> float:
    began = time.thread_time()
    read()
    return time.thread_time() - began
