"""Ordering and limits, and row types that gain fields."""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field, make_dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.attached import attached, serving_node
from support.embedded import embedded
from support.table_mesh import devices, run_sql

from meshnode import BlockingNode, RegistrationError, Table, UsageError, Where
from meshnode.node.local import LocalNode


@dataclass
class V1:
    id: str
    title: str


@dataclass
class V2:
    id: str
    title: str
    pinned: bool = False
    label: str = "it's\0new"
    price: Decimal = Decimal("9.5")
    stars: int | None = 3
    tags: list[str] = field(default_factory=list)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    async with embedded(tmp_path / "n") as node:
        yield node


async def ids(table: Table[Any], where: Any = None, **options: Any) -> str:
    return " ".join([str(row.id) async for row in table.rows(where, **options)])


async def test_rows_are_ordered_and_limited(node: LocalNode) -> None:
    notes = await node.table("notes", V1).create(key="id")
    rows = [V1(f"{number:03}", "abc"[number % 3]) for number in range(300)]
    await notes.upsert(*rows)
    by_title = sorted(rows, key=lambda row: row.title, reverse=True)
    assert [row async for row in notes.rows(order_by="-title")] == by_title
    assert await ids(notes, order_by=["title", "-id"], limit=2, offset=1) == "294 291"
    assert await ids(notes, {"title": "b"}, limit=2) == "001 004"
    assert [row async for row in notes.rows(offset=10, limit=270)] == rows[10:280]
    assert await ids(notes, limit=0) == await ids(notes, offset=300) == ""
    for options, why in (
        ({"order_by": "id; DROP TABLE notes"}, "V1 has no such field"),
        ({"order_by": 5}, "`order_by` must be"),
        ({"limit": -1}, "`limit` must be"),
        ({"offset": "1"}, "`offset` must be"),
    ):
        with pytest.raises(UsageError, match=why):
            await ids(notes, **options)
    with pytest.raises(UsageError, match="no such column"):
        await ids(node.table("notes"), order_by="colour")


def test_a_blocking_table_orders_and_limits(tmp_path: Path) -> None:
    with BlockingNode.open(tmp_path, port=0, listen="127.0.0.1", mdns_enabled=False) as node:
        notes = node.table("notes", V1).create(key="id")
        notes.upsert(V1("a", "1"), V1("b", "3"), V1("c", "2"))
        assert list(notes.rows(order_by="-title", limit=1, offset=1)) == [V1("c", "2")]


async def test_decimals_compare_as_exact_numbers(node: LocalNode) -> None:
    notes = await node.table("notes", V2).create(key="id")
    prices = {"a": "10", "b": "9.50", "c": "-2", "d": "1E+2", "e": "10.00000000000000000001"}
    await notes.upsert(*(V2(key, "", price=Decimal(price)) for key, price in prices.items()))
    assert await ids(notes, order_by="price") == "c b a e d"
    assert await ids(notes, {"price": Decimal("9.5")}) == "b"
    assert await ids(notes, Where("price > ?", Decimal(10))) == await ids(notes, Where("10 < notes.price")) == "d e"
    dearest = await node.query("SELECT * FROM notes WHERE price < 50 ORDER BY price DESC LIMIT 2", row=V2)
    assert [str(row.price) for row in dearest] == [prices["e"], "10"]
    assert (await notes.delete_where(Where("price BETWEEN ? AND ?", 9, Decimal("10.0")))).events == 2

    keyed: Any = await node.table("keyed", make_dataclass("Keyed", [("id", Decimal)])).create(key="id")
    await keyed.upsert(*(keyed.row_type.python(Decimal(each)) for each in ("10", "9", "9.0")))
    assert await ids(keyed, order_by="id") == "9 9.0 10"


async def test_new_fields_add_columns_and_filters_agree_with_reads(node: LocalNode) -> None:
    old = await node.table("notes", V1).create(key="id")
    await old.upsert(V1("b", "old"))
    notes = await node.table("notes", V2).create(key="id")
    await notes.upsert(V2("a", "new"), V2("c", "other", True, "a", Decimal(10), None, ["x"]))
    assert await notes.get("b") == V2("b", "old")
    for name in ("pinned", "label", "price", "stars", "tags"):
        default = {name: getattr(V2("", ""), name)}
        assert (await ids(notes, default), await notes.count(default)) == ("a b", 2), name
    assert await ids(notes, {"stars": None}) == "c"
    assert await ids(notes, Where("NOT pinned AND stars = ? AND price < 10", "3")) == "a b"
    assert await ids(notes, order_by="label") == await ids(notes, order_by="stars") == "c a b"
    unpinned = node.live("SELECT * FROM notes WHERE NOT pinned ORDER BY id;", row=V2)
    assert await anext(unpinned) == [V2("a", "new"), V2("b", "old")]
    await notes.patch("a", pinned=True)
    assert await anext(unpinned) == [V2("b", "old")]
    assert (await notes.delete_where({"pinned": False})).events == 1


async def test_filters_use_the_fields_default_and_keep_row_ids_in_a_table_made_with_sql(node: LocalNode) -> None:
    await run_sql(node, "CREATE TABLE t (id TEXT PRIMARY KEY, pinned INTEGER NOT NULL DEFAULT 1)")
    await node.add_table("t", {}, {})
    await node.put("t", {"id": "a"}, {})
    await node.put("t", {"id": "b"}, {"pinned": 1})
    pin = make_dataclass("Pin", [("id", str), ("pinned", bool, False)])
    assert await ids(node.table("t", pin), Where("NOT pinned AND rowid > 0")) == "a"
    assert await node.query("SELECT * FROM t WHERE NOT pinned ORDER BY rowid", row=pin) == [pin("a", False)]


async def test_an_incompatible_change_names_the_field_and_changes_nothing(node: LocalNode) -> None:
    await node.table("notes", V1).create(key="id")
    before = await node.tables()
    for fields, key, why in (
        ([("title", int)], "id", "field 'title' of Next .* int needs .*INTEGER.* but the column is TEXT"),
        ([("body", str)], "id", "field 'body' of Next .* give it a default"),
        ([("title", str)], "title", r"has the key \['id'\], not \['title'\]"),
    ):
        changed = make_dataclass("Next", [("id", str), *fields, ("fine", int, 0)])
        with pytest.raises(RegistrationError, match=why):
            await node.table("notes", changed).create(key=key)
    assert await node.tables() == before


@pytest.mark.slow
async def test_two_versions_work_side_by_side(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        old = await b.table("notes", V1).create(key="id")
        await old.upsert(V1("n", "one"), V1("m", "one"))
        await mesh.sync()
        new = await a.table("notes", V2).create(key="id")
        await new.patch("n", pinned=True)
        await mesh.sync()
        await (await old.create(key="id")).upsert(V1("n", "two"))
        upgraded = await b.table("notes", V2).create(key="id")  # the columns have arrived already
        await b.set_online(False)
        await new.patch("m", pinned=True)
        await upgraded.upsert(replace(V2("m", "one"), title="two"))  # must not write the default over the pin
        await mesh.sync()
        for table in (new, upgraded):
            assert [row async for row in table.rows()] == [V2("m", "two", True), V2("n", "two", True)]
        assert await a.conflicts() == []


@pytest.mark.slow
async def test_an_attached_app_adds_its_columns(tmp_path: Path) -> None:
    async with serving_node(tmp_path / "home"), attached(tmp_path, tmp_path / "home") as app:
        await (await app.table("notes", V1).create(key="id")).upsert(V1("n", "one"))
        notes = await app.table("notes", V2).create(key="id")
        assert [row async for row in notes.rows({"pinned": False, "stars": 3})] == [V2("n", "one")]
