"""A Decimal column compares as a number in every query."""

import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.attached import attached, serving_node
from support.embedded import embedded

from meshnode import Where
from meshnode.errors import UsageError
from meshnode.node.local import LocalNode


@dataclass
class Item:
    id: str
    shelf: str
    price: Decimal


ROWS = [("tea", "a", "9.50"), ("kettle", "b", "100.25"), ("pot", "b", "20.75"), ("cup", "c", "9.5"), ("jug", "d", "30")]
ITEMS = [Item(key, shelf, Decimal(price)) for key, shelf, price in ROWS]
LOCAL_SCHEMA = """
CREATE TABLE offers (id TEXT, price REAL);
INSERT INTO offers VALUES ('tea', 8.5), ('pot', 110);
CREATE VIEW priced AS SELECT id, price AS cost FROM items;
CREATE VIEW "dear ones" (name) AS SELECT id FROM priced WHERE cost > 10;
"""
QUERIES = [
    "SELECT max(price), min( items.price ) , count(DISTINCT price), 1 + max(price) * 2 FROM items",
    "SELECT upper(id), price FROM items WHERE price > :ten ORDER BY price",
    "SELECT * FROM items ORDER BY 3, 1",
    "SELECT main.items.id FROM items ORDER BY price, id",
    'SELECT id FROM "main"."items" ORDER BY price, id',
    'SELECT shelf, max("price") AS most FROM items GROUP BY shelf HAVING most > 10 ORDER BY most',
    "SELECT shelf FROM items GROUP BY shelf HAVING sum(price) > :ten ORDER BY MAX(price)DESC",
    "SELECT id, :ten FROM items WHERE price * 2 BETWEEN :ten AND 50 ORDER BY id",
    "SELECT id FROM items WHERE coalesce(nullif(price, 30), 0) < 21 ORDER BY id",
    "SELECT id FROM items ORDER BY CASE WHEN shelf = 'a' THEN 25 ELSE price END -- max(price",
    "SELECT id FROM items AS i ORDER BY (SELECT max(price) FROM items WHERE shelf = i.shelf), id",
    "SELECT id FROM items WHERE price > (SELECT avg(price) FROM items)",
    "SELECT id FROM items WHERE price IN (SELECT min(price) FROM items) ORDER BY id",
    "SELECT count(*) FROM ((SELECT price FROM items) JOIN offers) WHERE EXISTS (SELECT price FROM items)",
    "SELECT min(price, 25), max(10 , price), iif(shelf = 'b', price, 0) > 3 FROM items ORDER BY id",
    "SELECT id FROM items WHERE price > 10 UNION ALL SELECT id FROM items WHERE price IN (9.5, :ten) ORDER BY 1",
    "SELECT price FROM items WHERE shelf = 'b' UNION SELECT price FROM items WHERE shelf = 'd' ORDER BY 1",
    "SELECT coalesce((SELECT max(price) FROM items), 0) BETWEEN 50 AND 200",
    "SELECT id FROM items WHERE abs(price) > 10 AND -price < 0 AND (price) < 99 ORDER BY id",
    "SELECT id FROM items, (SELECT max(price) AS most FROM items) WHERE price = most",
    "SELECT id FROM items ORDER BY max(price) FILTER (WHERE id > 'd') OVER (PARTITION BY shelf), id",
    "SELECT max(p) > 50 FROM (SELECT min(price) p FROM items GROUP BY shelf)",
    "WITH c AS (SELECT price FROM items) SELECT max(price), 'max(price) :ten' FROM c",
    "SELECT typeof(max(price)) FROM (SELECT total(price) AS price FROM items GROUP BY shelf)",
    "SELECT typeof(max(o.price)), max(i.price) FROM items AS i JOIN offers AS o USING (id)",
    "SELECT id FROM items AS i JOIN offers AS o USING (id) WHERE i.price < o.price",
    "SELECT id FROM priced GROUP BY id ORDER BY max(cost), id",
    'SELECT name FROM "dear ones" ORDER BY name',
    "WITH items AS (SELECT 1) SELECT count(*) FROM priced",
]


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    async with embedded(tmp_path / "n") as node:
        await (await node.table("items", Item).create(key="id")).upsert(*ITEMS)
        yield node


def as_number(value: Any) -> Any:
    with suppress(ValueError):
        return float(value)
    return value


async def test_queries_agree_with_a_column_of_numbers(node: LocalNode) -> None:
    with closing(sqlite3.connect(node.storage.file.path)) as own:
        own.executescript(LOCAL_SCHEMA)
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.row_factory = sqlite3.Row
        plain.executescript(f"CREATE TABLE items (id TEXT, shelf TEXT, price REAL); {LOCAL_SCHEMA}")
        plain.executemany("INSERT INTO items VALUES (?, ?, ?)", ROWS)
        for sql in QUERIES:
            rows = await node.query(sql, {"ten": Decimal(10)})
            found = [{name: as_number(value) for name, value in row.items()} for row in rows]
            assert found == list(map(dict, plain.execute(sql, {"ten": 10}))), sql


async def test_a_report_keeps_every_digit(node: LocalNode) -> None:
    report, price = make_dataclass("Report", [("most", Decimal)]), Decimal("100.250000000000000000001")
    await node.table("items", Item).upsert(Item("urn", "a", price))
    assert await node.query("SELECT max(price) AS most FROM items", row=report) == [report(price)]


async def test_conditions_and_dict_rows(node: LocalNode) -> None:
    where = Where("id != ? AND price * 2 > ? AND ifnull(price, 0) < 200", "jug", Decimal(20))
    assert [row["id"] async for row in node.table("items").rows(where, order_by="price")] == ["pot", "kettle"]
    with pytest.raises(UsageError, match=r"invalid condition 'cost > \?'"):
        await node.table("items").count(Where("cost > ?", Decimal(1)))
    for invalid in ("SELECT max(price FROM items", "SELECT price FROM items WHERE " + "(" * 2000):
        with pytest.raises(UsageError):
            await node.query(invalid)


async def test_the_declaration_follows_renames_and_changes_of_type(node: LocalNode) -> None:
    await node.alter_table("items", rename_columns={"price": "cost"})
    await node.table("items", make_dataclass("Older", [("id", str)])).create(key="id")
    for name in ("price", "cost"):
        assert await node.query(f"SELECT max({name}) AS most FROM items") == [{"most": "100.25"}]
    await node.table("items", make_dataclass("Newer", [("id", str), ("cost", str)])).create(key="id")
    assert await node.query("SELECT max(cost) AS most FROM items") == [{"most": "9.50"}]


@pytest.mark.slow
async def test_other_processes_compare_them_too(node: LocalNode, tmp_path: Path) -> None:
    sql = "SELECT max(price) AS most FROM items"
    assert (await node.run_query(sql)).rows == [{"most": "100.25"}]
    async with serving_node(tmp_path / "desk") as desk, attached(tmp_path, desk.home.path) as app:
        await (await app.table("items", Item).create(key="id")).upsert(*ITEMS)
        assert await app.query(sql) == [{"most": "100.25"}]
