"""The cost of a read follows its answer. It is counted in steps of SQLite's virtual machine, at two sizes."""

import random
import sqlite3
from contextlib import suppress
from functools import partial

import pytest

from meshnode import NotFoundError
from meshnode.api.views.common import RowChange
from meshnode.store.log import event_log, watermarks
from meshnode.store.sqlite import row_hashes
from meshnode.store.tables import queries

pytestmark = pytest.mark.slow

T, KEY = "t", {"id": "k"}
SIZES = (40, 800)


@pytest.fixture
def steps(monkeypatch):
    """Return a function that awaits work, and returns the steps that it took on all connections."""
    connect, taken = sqlite3.connect, [0]

    def count():
        taken[0] += 1

    class Counting(sqlite3.Connection):
        def set_progress_handler(self, _handler, _steps):
            super().set_progress_handler(count, 1)

    def counting(*arguments, **options):
        connection = connect(*arguments, **{**options, "factory": Counting})
        connection.set_progress_handler(count, 1)
        return connection

    async def measure(work):
        await work()  # fills the caches
        before = taken[0]
        await work()
        assert taken[0] > before
        return taken[0] - before

    monkeypatch.setattr(sqlite3, "connect", counting)
    return measure


async def start(devices, clock, *names):
    nodes = await devices.create(*names)
    for node in nodes:
        await node.add_table(T, {"id": "TEXT"}, {"title": "TEXT", "n": "INTEGER"})
    clock.mark()
    await nodes[0].put(T, KEY, {"title": "written once", "n": 0})
    return nodes


async def grow(node, size):
    """Add edits to one row, and as many other rows."""
    await node.import_rows(T, [RowChange(key=KEY, columns={"n": n}) for n in range(size)])
    await node.import_rows(T, [RowChange(key={"id": f"{size} {n}"}, columns={"n": n}) for n in range(size)])


@pytest.mark.parametrize("read", ["history", "activity", "revert row", "revert table", "undo"])
async def test_the_latest_change_costs_the_same_after_many(steps, devices, clock, read):
    (a,) = await start(devices, clock, "a")

    async def work():
        then = clock.mark()
        await a.put(T, KEY, {"n": -then})
        if read == "history":
            assert (await a.history(T, KEY, limit=1)).entries[0].changes[0].new == -then
        elif read == "activity":
            assert (await a.activity(limit=1)).transactions[0].rows[0].columns == ["n"]
        elif read == "undo":
            event = (await a.history(T, KEY, limit=1)).entries[0].event
            assert (await a.preview_revert(transaction=event)).updated == 1
        else:
            assert (await a.revert(T, KEY if read == "revert row" else None, to_ms=then)).updated == 1

    costs = []
    for size in SIZES:
        await grow(a, size)
        for n in range(600 if read in ("activity", "undo") and not costs else 3):  # more than is read at a time
            clock.mark()
            await a.put(T, KEY, {"n": n})
        costs.append(await steps(work))
    assert costs[1] < 1.2 * costs[0]


async def test_the_rows_of_a_large_transaction_are_counted_without_parsing_their_events(devices, clock, monkeypatch):
    (a,) = await start(devices, clock, "a")
    clock.mark()
    changes = [RowChange(key={"id": str(n)}, columns={"n": n}) for n in range(500)]
    # One row is written again, by an event whose stored form does not tell its key.
    await a.import_rows(T, [*changes, RowChange(key={"id": "499"}, columns={"title": "grow_key"})])
    parsed, parse = [], event_log.parse
    monkeypatch.setattr(event_log, "parse", lambda data: parsed.append(data) or parse(data))
    assert (await a.activity(limit=1)).transactions[0].count == 500
    assert len(parsed) < 50


async def test_a_page_of_a_rows_history_takes_few_steps_in_each_range(steps, devices, clock, monkeypatch):
    monkeypatch.setattr(row_hashes, "RANGE_BITS", 8)
    (a,) = await start(devices, clock, "a")
    costs = []
    for size in SIZES:
        await a.import_rows(T, [RowChange(key=KEY, columns={"title": "x", "n": n}) for n in range(size)])
        costs.append(await steps(partial(a.history, T, KEY, limit=1)))
    assert costs[1] - costs[0] < SIZES[1]


@pytest.mark.parametrize("rival", ["edit", "delete"])
async def test_a_conflict_costs_the_same_after_many_edits(steps, devices, clock, rival):
    costs = []
    for size in SIZES:
        a, b = await start(devices, clock, f"a{size}", f"b{size}")
        await grow(a, size)
        await a.put(T, KEY, {"title": "last", "n": -1})
        await devices.send(a, b)
        await b.put(T, KEY, {"n": -2})
        clock.mark()
        await (a.put(T, KEY, {"n": -3}) if rival == "edit" else a.remove(T, KEY))
        await devices.send(b, a)
        (conflict,) = await a.conflicts(T, content_id="k")
        assert conflict.ancestor.value == -1 if rival == "edit" else "last" in conflict.row_name
        costs.append(await steps(partial(a.conflicts, T, content_id="k")))
    assert costs[1] < 1.2 * costs[0]


async def test_status_costs_the_same_once_the_rows_are_too_many_to_count(steps, devices, clock, monkeypatch):
    monkeypatch.setattr(queries, "ROWS_COUNTED", SIZES[0])
    monkeypatch.setattr(watermarks, "LATEST_LOOKED_AT", SIZES[0])
    (a,) = await start(devices, clock, "a")
    costs = []
    for size in SIZES:
        await grow(a, size)
        costs.append(await steps(a.status))
    assert costs[1] < 1.2 * costs[0]


@pytest.mark.parametrize("seed", range(3))
async def test_pages_of_any_size_give_the_same_history_whatever_the_order_of_arrival(devices, clock, monkeypatch, seed):
    monkeypatch.setattr(row_hashes, "RANGE_BITS", 5)
    rng, nodes = random.Random(seed), await start(devices, clock, "a", "b")
    for n in range(60):
        node = rng.choice(nodes)
        clock.ms += rng.choice((0, 1000))
        if rng.random() < 0.15:
            with suppress(NotFoundError):  # it may be deleted already
                await node.remove(T, KEY)
        else:
            await node.put(T, KEY, rng.choice(({"title": f"v{n}"}, {"n": n}, {"title": "both", "n": n})))
        if rng.random() < 0.1:
            await devices.send(*rng.sample(nodes, 2))
    await devices.send(*nodes)
    await devices.send(*reversed(nodes))

    whole = (await nodes[0].history(T, KEY)).entries
    assert len(whole) > 50
    for node, limit in zip(nodes, (1, 7), strict=True):
        page = await node.history(T, KEY, limit=limit)
        paged = list(page.entries)
        while page.more:
            page = await node.history(T, KEY, limit=limit, before=paged[-1].event)
            paged += page.entries
        assert paged == whole
