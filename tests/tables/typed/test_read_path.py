"""Reads cost what their answers do, and what a connection remembers between them is never outdated."""

import random
from dataclasses import dataclass

import pytest
from support.damage import unguarded
from support.embedded import embedded

from meshnode import NotFoundError, Where
from meshnode.api.views.common import RowChange
from meshnode.codec import cbor
from meshnode.store.log import event_log
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.key_sql import KeySql
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.sql_query import SqlQuery


@dataclass
class Note:
    id: str
    title: str
    rank: int = 7
    tag: str | None = "new"


@pytest.fixture
async def node(tmp_path):
    async with embedded(tmp_path / "n") as opened:
        yield opened


async def steps(node, read):
    """Return how many instructions SQLite runs for a read."""

    def run(tx):
        counted = []
        tx._connection.set_progress_handler(lambda: counted.append(1), 1)
        read(tx, ReadCache.of(tx))
        tx._connection.set_progress_handler(None, 0)
        return len(counted)

    return await node.storage.read(run)


async def test_a_query_by_key_after_a_write_does_not_depend_on_the_table_or_its_reinserted_rows(node):
    notes = await node.table("notes", Note).create(key="id")
    query = SqlQuery("SELECT id, title, rank, tag FROM notes WHERE id = '1' AND rank > 0", (), Note)
    costs = []
    for size in (3, 300):
        rows = [Note(str(number), "a") for number in range(size)]
        await notes.upsert(*rows)
        await notes.delete_where({})
        await notes.upsert(*rows)
        await steps(node, query.run)
        await notes.patch("1", title="b")
        costs.append(await steps(node, query.run))
    assert costs[1] <= 1.1 * costs[0]  # a scan would cost a hundred times as much


async def test_an_offset_is_counted_by_sqlite_from_the_nearer_end(node):
    notes = await node.table("notes", Note).create(key="id")
    await notes.upsert(*(Note(f"{number:03}", "a") for number in range(600)))
    await steps(node, notes._pages(None, limit=1, offset=290).read)  # finds that every row is live
    plain = await steps(node, lambda tx, _: tx.execute("SELECT * FROM notes ORDER BY id LIMIT 1 OFFSET 290").fetchall())
    assert await steps(node, notes._pages(None, limit=1, offset=290).read) < 1.2 * plain
    assert await steps(node, notes._pages(None, limit=1, offset=599).read) < plain / 4
    for offset in (0, 257, 300, 301, 599, 600, 601):
        assert [row.id async for row in notes.rows(offset=offset)] == [f"{number:03}" for number in range(offset, 600)]


async def test_a_first_query_by_key_does_not_scan_for_the_fields_that_it_returns(node):
    notes = await node.table("notes", Note).create(key="id")
    costs = []
    for size in (2, 3, 300):  # the first round defines the connection's functions
        await notes.upsert(*(Note(str(number), "a") for number in range(size)))
        query = SqlQuery("SELECT id, title, notes.rank, tag FROM notes WHERE id = '1'", (), Note)
        costs.append(await steps(node, lambda tx, _, query=query: query.run(tx, ReadCache().update(tx))))
    assert costs[1] == costs[2]


async def test_a_late_page_after_writes_does_not_count_the_live_rows_again(node, monkeypatch):
    notes = await node.table("notes", Note).create(key="id")
    await notes.upsert(*(Note(f"{number:03}", "a") for number in range(300)))
    await steps(node, notes._pages(None, offset=299).read)
    await notes.upsert(Note("000", "edited"), Note("x", "new"), Note("y", "new"))
    await notes.delete("001")
    monkeypatch.delattr(row_states, "count_live")
    page = await node.storage.read(lambda tx: notes._pages(None, offset=299).read(tx, ReadCache.of(tx)))
    assert [row.id for row in page.rows()] == ["x", "y"]


@pytest.mark.parametrize("order_by", [(), "title"])
async def test_rows_that_plain_sql_inserted_count_towards_neither_limit_nor_offset(node, order_by):
    notes, keys = await node.table("notes", Note).create(key="id"), [f"{number:03}" for number in range(600)]
    await notes.upsert(*(Note(key, "a") for key in (*keys, "002 deleted")))
    await notes.delete("002 deleted")
    assert [row.id async for row in notes.rows(offset=599, order_by=order_by)] == keys[599:]
    with unguarded(node.storage.file.path) as db:
        db.execute("INSERT INTO notes (id, title) VALUES ('0', 'a'), ('002 deleted', 'a'), ('400x', 'a'), ('z', 'a')")
    assert [row.id async for row in notes.rows(order_by=order_by)] == keys
    for offset in (0, 1, 256, 290, 400, 598, 600):
        found = notes.rows(offset=offset, limit=5, order_by=order_by)
        assert [row.id async for row in found] == keys[offset : offset + 5]


async def test_reads_follow_a_schema_change_and_a_table_that_is_added_again(node):
    await (await node.table("notes", Note).create(key="id")).upsert(Note("a", "t"))
    rows, expected = node.table("notes"), {"id": "a", "title": "t", "rank": 7, "tag": "new"}

    async def check():
        assert [await rows.get("a")] == [row async for row in rows.rows(order_by="rank")] == [expected]
        assert await node.query("SELECT * FROM notes") == [expected]
        assert await node.table("notes", Note).get("a") == Note("a", "t")

    await check()
    await node.alter_table("notes", add_columns={"n": "INTEGER"}, rename_columns={"title": "heading"})
    await rows.patch("a", n=1)
    expected |= {"heading": expected.pop("title"), "n": 1}
    await check()
    await node.remove_table("notes")
    with pytest.raises(NotFoundError):
        await rows.get("a")
    await node.add_table("notes", {}, {})
    await check()


async def test_saving_from_a_base_one_edit_old_parses_only_the_latest_events(node, monkeypatch):
    await node.add_table("t", {"id": "TEXT"}, {"v": "INTEGER"})
    await node.import_rows("t", [RowChange(key={"id": "a"}, columns={"v": number}) for number in range(200)])
    parse, parsed = event_log.parse, []
    monkeypatch.setattr(event_log, "parse", lambda data: parsed.append(1) or parse(data))
    await node.put("t", {"id": "a"}, {"v": -1}, base={"v": 198})
    assert 0 < len(parsed) < 20
    assert len(await node.conflicts()) == 1


@pytest.mark.slow
async def test_all_reads_agree_after_each_random_write(node):
    notes, dice = await node.table("notes", Note).create(key="id"), random.Random(5)
    expected = {}
    for _ in range(120):
        key = dice.choice("abcd")
        if expected.get(key) and dice.random() < 0.3:
            await node.remove("notes", {"id": key})
            expected[key] = {}
        else:
            cells = {"title": "t", "rank": dice.choice([1, 9]), "tag": dice.choice([None, "x"])}
            # Without a title, a row that was deleted reads as absent.
            cells = {
                name: cells[name] for name in cells if dice.random() < 0.5 or (name == "title" and key not in expected)
            }
            await node.put("notes", {"id": key}, cells or (cells := {"rank": 1}))
            expected[key] = expected.get(key, {}) | cells
        rows = [Note(key, **cells) for key, cells in sorted(expected.items()) if "title" in cells]
        assert [row async for row in notes.rows()] == rows
        assert [row async for row in notes.rows(offset=1, limit=2)] == rows[1:3]
        assert await notes.get(key) == next((row for row in rows if row.id == key), None)
        assert await notes.count(Where("rank > 5 AND tag = 'new'")) == sum(r.rank > 5 and r.tag == "new" for r in rows)
        assert await node.query("SELECT * FROM notes ORDER BY rank, id", row=Note) == sorted(rows, key=lambda r: r.rank)


@pytest.mark.parametrize(
    "sql",
    [
        "-- first\n/* second */ select * from notes where rank = 7;",
        "WITH RECURSIVE n(x) AS (SELECT 7) SELECT notes.* FROM notes JOIN n ON rank = x",
        "with/**/sevens as (select * from notes where rank = 7) select * from sevens",
        "WITH notes AS (SELECT id, title FROM main.notes) SELECT * FROM notes",
    ],
)
async def test_any_form_of_select_sees_defaults(node, sql):
    await node.table("notes", Note).create(key="id")
    await node.put("notes", {"id": "a"}, {"title": "t"})
    assert await node.query(sql, row=Note) == [Note("a", "t")]


@pytest.mark.parametrize("names", [["id"], ["long", "b"]])
async def test_sql_converts_keys_as_the_encoder_does(node, names):
    await node.add_table("t", dict.fromkeys(names, "BLOB"), {"n": "INTEGER"})
    texts = ["é" * 12, "a\0b", "1", *("x" * size for size in (0, 23, 24, 127, 128, 255, 256))]
    values = [*texts, b"", b"1", b"\xff" * 30, 0, 1, 24, -1, -25, 2**63 - 1, -(2**63)]
    keys = [dict.fromkeys(names, "k") | {names[0]: value} for value in values]
    await node.table("t").upsert(*(key | {"n": 1} for key in keys))

    def read(tx):
        table = queries.Table(tx, "main", "t")
        encoded = tx.execute(f"SELECT {KeySql(tx, table.destination).encoded()} FROM t ORDER BY 1").fetchall()
        return [key for (key,) in encoded], [row.key for row in table.rows()]

    assert await node.storage.read(read) == (sorted(map(cbor.encode, keys)), sorted(keys, key=cbor.encode))
