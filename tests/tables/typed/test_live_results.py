"""A live query of any kind ends up with the result that running its SELECT again gives."""

import asyncio
import random
import sqlite3
from collections.abc import AsyncIterator
from contextlib import ExitStack, aclosing, closing
from pathlib import Path
from typing import Any

import pytest
from support.attached import attached, serving_node
from support.embedded import embedded
from support.laws import SEED
from support.nodes import PATIENCE_S

from meshnode.home.database_file import DatabaseFile
from meshnode.tables.typed.live_query import LiveQuery

REPLICATED = ["a", "b", "s.c", 'd"d']
SOURCES = ["a", "A", "main.b", "[b]", '"s.c"', '"d""d"', "own", "b_view", "both_view"]
SHAPES = [
    "SELECT x.id, x.n FROM {} AS x JOIN {} AS y USING (id)",
    "SELECT x.id, x.n FROM {} AS x NATURAL JOIN {} AS y",
    "SELECT x.id, count(*) AS n FROM {} AS x LEFT JOIN {} AS y USING (n) GROUP BY x.id",
    "SELECT x.id, y.n FROM {} AS x JOIN {} AS y ON x.id = y.id",
    "SELECT 'k0' AS id, count(*) AS n FROM {} AS x JOIN {} AS y USING (id)",
    "SELECT id, n FROM {} WHERE id IN (SELECT id FROM {})",
    "SELECT id, (SELECT count(*) FROM {}) AS n FROM {}",
    "SELECT id, n FROM {} EXCEPT SELECT id, n FROM {}",
    "WITH w AS (SELECT id, n FROM {}) SELECT w.id, w.n FROM w JOIN {} AS y USING (id)",
]
LOCAL_SCHEMA = """
CREATE TABLE own (id TEXT PRIMARY KEY, n INTEGER);
CREATE VIEW b_view AS SELECT id, n FROM b;
CREATE VIEW both_view AS SELECT a.id, a.n FROM a JOIN b_view USING (id);
"""
JOINED = "SELECT count(*) AS n FROM a JOIN b USING (id)"


def random_select(rng: random.Random, depth: int) -> str:
    def source() -> str:
        return f"({random_select(rng, depth - 1)})" if depth and rng.random() < 0.3 else rng.choice(SOURCES)

    return rng.choice(SHAPES).format(source(), source())


async def following(results: AsyncIterator[Any]) -> Any:
    async with asyncio.timeout(PATIENCE_S):
        return await anext(results)


@pytest.mark.slow
async def test_random_queries_agree_with_plain_sqlite_after_every_write(tmp_path: Path) -> None:
    rng = random.Random(SEED or 0)
    selects = [f"{random_select(rng, 2)} ORDER BY 1, 2" for _ in range(60)]
    async with embedded(tmp_path / "n") as node:
        for table in REPLICATED:
            await node.add_table(table, {"id": "TEXT"}, {"n": "INTEGER"})
        with closing(sqlite3.connect(node.storage.file.path, isolation_level=None)) as plain, ExitStack() as stack:
            plain.executescript(LOCAL_SCHEMA)
            live = {sql: stack.enter_context(closing(LiveQuery([node.storage.file], sql, (), dict))) for sql in selects}
            shown = {}
            for _ in range(50):
                table, key, n = rng.choice([*REPLICATED, "own"]), f"k{rng.randrange(3)}", rng.randrange(2)
                if table == "own":
                    plain.execute("REPLACE INTO own VALUES (?, ?)", (key, n))
                elif rng.random() < 0.3:
                    await node.table(table).delete_where({"id": key})
                else:
                    await node.put(table, {"id": key}, {"n": n})
                for sql, query in live.items():
                    if (rows := query.poll()) is not None:
                        shown[sql] = [tuple(row.values()) for row in rows]
                    assert shown[sql] == plain.execute(sql).fetchall(), sql
                    assert query.reads_local_tables or "own" not in sql, sql


async def test_a_renamed_column_is_a_new_result(tmp_path: Path) -> None:
    async with embedded(tmp_path / "n") as node:
        await node.add_table("a", {"id": "TEXT"}, {"n": "INTEGER"})
        await node.put("a", {"id": "k"}, {"n": 1})
        async with aclosing(node.live("SELECT * FROM a")) as results:
            assert await following(results) == [{"id": "k", "n": 1}]
            await node.alter_table("a", rename_columns={"n": "total"})
            assert await following(results) == [{"id": "k", "total": 1}]


@pytest.mark.needs("posix")
def test_a_replaced_file_is_opened_again(tmp_path: Path) -> None:
    for name in ("old", "new"):
        with closing(sqlite3.connect(tmp_path / name)) as plain:
            plain.execute(f"CREATE TABLE a AS SELECT '{name}' AS id")
    with closing(LiveQuery([DatabaseFile(tmp_path / "old")], "SELECT id FROM a", (), dict)) as query:
        assert query.poll() == [{"id": "old"}]
        (tmp_path / "new").replace(tmp_path / "old")
        assert query.poll() == [{"id": "new"}]


async def test_an_attached_app_follows_a_join(tmp_path: Path) -> None:
    async with serving_node(tmp_path / "desk") as node, attached(tmp_path, node.home.path) as app:
        for table in "ab":
            await app.add_table(table, {"id": "TEXT"}, {"n": "INTEGER"})
        async with aclosing(app.live(JOINED)) as results:
            assert await following(results) == [{"n": 0}]
            for table in "ab":
                await node.put(f"notes.{table}", {"id": "k"}, {"n": 1})
            assert await following(results) == [{"n": 1}]


@pytest.mark.slow
async def test_an_own_database_follows_a_join(tmp_path: Path) -> None:
    async with serving_node(tmp_path / "desk") as node:
        with closing(sqlite3.connect(tmp_path / "app.db", check_same_thread=False)) as plain:
            plain.executescript("CREATE TABLE a (id TEXT PRIMARY KEY); CREATE TABLE b (id TEXT PRIMARY KEY)")
            database = await node.database(tmp_path / "app.db")
            async with aclosing(database.live(JOINED)) as results:
                assert await following(results) == [{"n": 0}]
                await asyncio.to_thread(plain.executescript, "INSERT INTO a VALUES ('k'); INSERT INTO b VALUES ('k')")
                assert await following(results) == [{"n": 1}]


@pytest.mark.slow
async def test_follow_query_sees_local_tables_and_new_columns(tmp_path: Path) -> None:
    async with embedded(tmp_path / "n") as node:
        await node.add_table("a", {"id": "TEXT"}, {"n": "INTEGER"})
        await node.put("a", {"id": "k"}, {"n": 1})
        async with aclosing(node.follow_query("SELECT * FROM a")) as results:
            assert (await following(results)).columns == ["id", "n"]
            await node.alter_table("a", add_columns={"note": "TEXT"})
            assert (await following(results)).columns == ["id", "n", "note"]
        with closing(sqlite3.connect(node.storage.file.path, isolation_level=None)) as plain:
            plain.execute("CREATE TABLE b (id TEXT)")
            async with aclosing(node.follow_query(JOINED)) as results:
                before = await following(results)
                plain.execute("INSERT INTO b VALUES ('k')")
                assert before != await following(results) == await node.run_query(JOINED)
