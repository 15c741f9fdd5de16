"""`node.live(…)` yields the result of a SELECT whenever it changes."""

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import aclosing, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from support.embedded import embedded

from meshnode.errors import RowError, UsageError
from meshnode.node.local import LocalNode
from meshnode.tables.typed import live_query

PATIENCE_S = 30.0


@dataclass
class Total:
    n: int
    label: str | None = None


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    async with embedded(tmp_path / "n") as node:
        await node.add_table("t", {"id": "TEXT"}, {"n": "INTEGER"})
        await node.add_table("s.u", {"id": "TEXT"}, {"n": "INTEGER"})
        yield node


async def following(results: AsyncIterator[list[Any]]) -> list[Any]:
    async with asyncio.timeout(PATIENCE_S):
        return await anext(results)


async def test_columns_with_one_name_are_refused_before_the_rows_are_read(node: LocalNode) -> None:
    endless = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT n AS a, 1 AS a FROM c"
    with pytest.raises(UsageError, match="several columns named 'a'"):
        await following(node.live(endless))


async def test_yields_the_initial_result_and_each_change(node: LocalNode) -> None:
    table = node.table("t")
    results = node.live("SELECT count(*) AS n FROM t WHERE n > ?", (1,))
    assert await following(results) == [{"n": 0}]
    coming = asyncio.ensure_future(following(results))
    await table.upsert({"id": "a", "n": 1})  # the result is unchanged
    await table.upsert({"id": "b", "n": 2})
    assert await coming == [{"n": 1}]
    for number in range(20):  # updates may be coalesced, but the last result is current
        await table.upsert({"id": f"c{number}", "n": 9})
    seen = [await following(results)]
    while seen[-1] != [{"n": 21}]:
        seen.append(await following(results))
    assert len(seen) < 20
    assert sorted(seen, key=lambda rows: rows[0]["n"]) == seen
    await results.aclose()  # type: ignore[attr-defined]


async def test_unrelated_writes_do_not_rerun_the_query(node: LocalNode, monkeypatch: pytest.MonkeyPatch) -> None:
    query = live_query.LiveQuery([node.storage.file], "SELECT id FROM t WHERE n = :n", {"n": 1}, dict)
    runs = []
    run = query._run
    monkeypatch.setattr(query, "_run", lambda tx: runs.append(1) or run(tx))
    assert (query.poll(), query.reads_local_tables) == ([], False)
    await node.put("s.u", {"id": "x"}, {"n": 1})
    assert (query.poll(), len(runs)) == (None, 1)
    await node.put("t", {"id": "x"}, {"n": 2})
    assert (query.poll(), len(runs)) == (None, 2)  # rerun, with the same result
    await node.put("t", {"id": "x"}, {"n": 1})
    assert (query.poll(), len(runs)) == ([{"id": "x"}], 3)
    query.close()


async def test_unreplicated_tables_are_polled(node: LocalNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_query, "LOOK_S", 0.01)
    with closing(sqlite3.connect(node.storage.file.path, isolation_level=None)) as own:
        own.execute("CREATE TABLE own (label TEXT)")
        results = node.live("SELECT count(*) AS n, max(label) AS label FROM own", row=Total)
        assert await following(results) == [Total(0)]
        coming = asyncio.ensure_future(following(results))
        own.execute("INSERT INTO own VALUES ('x')")  # sends no change notification
        assert await coming == [Total(1, "x")]
        await results.aclose()  # type: ignore[attr-defined]


async def test_only_a_select_can_be_live(node: LocalNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshnode.tables.typed.sql_query.LIVE_ROWS", 3)
    for text, why in (
        ("DELETE FROM t", "only a SELECT can be run"),
        ("PRAGMA user_version", "only a SELECT can be run"),
        ("ATTACH 'x' AS y", "only a SELECT can be run"),
        ("SELECT * FROM pragma_table_info('t')", "only a SELECT can be run"),
        ("SELECT 1; SELECT 2", "one statement"),
        ("SELECT zzz FROM t", "no such column: zzz"),
        ("SELECT n, n FROM t", "several columns named 'n'"),
        ("SELECT ?", "Incorrect number of bindings"),
        ("", "not a SELECT"),
        ("WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT n FROM c", "more than 3 rows"),
    ):
        with pytest.raises(UsageError, match=why):
            await following(node.live(text))
    with pytest.raises(UsageError, match="parameter for 'SELECT \\?': nan"):
        await following(node.live("SELECT ?", [float("nan")]))
    with pytest.raises(RowError, match=r"column 'n' of table .SELECT 'x' AS n.: expected int, got 'x'"):
        await following(node.live("SELECT 'x' AS n", row=Total))
    assert await following(node.live('SELECT 1 AS "a b"')) == [{"a b": 1}]


async def test_closing_interrupts_an_endless_query(node: LocalNode) -> None:
    endless = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) AS n FROM c"
    task = asyncio.ensure_future(following(node.live(endless)))
    done, _ = await asyncio.wait({task}, timeout=0.1)
    assert not done
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_query_that_is_cancelled_while_it_opens_does_not_run(node: LocalNode) -> None:
    files, calls = await node._query_files(), []
    opening, cancelled, closed = (threading.Event() for _ in range(3))

    class SlowQuery(live_query.LiveQuery):
        def __init__(self) -> None:
            super().__init__(files, "SELECT called()", (), dict)
            self._reader._connection.create_function("called", 0, lambda: calls.append(1))
            opening.set()
            cancelled.wait(PATIENCE_S)

        def close(self) -> None:
            super().close()
            closed.set()

    task = asyncio.create_task(live_query.run_once(SlowQuery))
    assert await asyncio.to_thread(opening.wait, PATIENCE_S)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    cancelled.set()
    assert await asyncio.to_thread(closed.wait, PATIENCE_S)
    assert calls == []


@dataclass
class Task:
    id: str
    title: str
    done: bool = False


async def test_a_partial_row_is_reported_once_and_shown_when_complete(
    node: LocalNode, caplog: pytest.LogCaptureFixture
) -> None:
    tasks = await node.table("tasks", Task).create(key="id")
    await node.put("tasks", {"id": "a"}, {"done": 1})
    async with aclosing(node.live("SELECT * FROM tasks ORDER BY id", row=Task)) as results:
        assert await following(results) == []
        await tasks.upsert(Task("b", "Dig"))
        assert await following(results) == [Task("b", "Dig")]
        await node.put("tasks", {"id": "a"}, {"title": "Water"})
        assert await following(results) == [Task("a", "Water", True), Task("b", "Dig")]
    (report,) = (each for each in caplog.messages if each.startswith("row-skipped"))
    assert "column 'title'" in report
    assert "{'id': 'a'}" in report
    with pytest.raises(RowError, match="column 'title'"):  # the query is at fault, not a row
        await following(node.live("SELECT id FROM tasks", row=Task))


async def test_a_feed_shows_a_partial_row_as_absent(node: LocalNode, caplog: pytest.LogCaptureFixture) -> None:
    tasks = await node.table("tasks", Task).create(key="id")
    async with aclosing(tasks.changes(since=await node.seq())) as changes:
        await node.put("tasks", {"id": "a"}, {"done": 1})
        change = await anext(changes)
        assert (change.row, change.exists, change.new) == (None, False, {"done": True})
        await node.put("tasks", {"id": "a"}, {"title": "Water"})
        assert (await anext(changes)).row == Task("a", "Water", True)
    assert "row-skipped" in caplog.text
