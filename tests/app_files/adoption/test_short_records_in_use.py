"""Typed reads and `forget` work on the short records of adopted rows."""

from dataclasses import dataclass

import pytest
from support.adopted_homes import select
from support.damage import execute
from support.nodes import loopback

from meshnode import Node

pytestmark = pytest.mark.slow


@dataclass
class Item:
    id: int
    label: str | None = "unwritten"
    more: str | None = "unwritten"


async def test_a_typed_filter_tells_a_null_from_an_unwritten_cell_as_layouts_are_added(tmp_path):
    app = tmp_path / "app.db"
    execute(app, "CREATE TABLE items (id INTEGER PRIMARY KEY, label TEXT, more TEXT)")
    async with Node(tmp_path / "home", config=loopback()) as node:
        await node.adopt_file(app, whole=False)
        items = node.table("items", Item)
        await node.put("items", {"id": 1}, {"label": None})
        assert [each async for each in items.rows({"label": None})] == [Item(1, None)]
        await node.put("items", {"id": 2}, {"label": None, "more": None})
        await node.put("items", {"id": 3}, {"more": None})
        assert [each async for each in items.rows({"label": None})] == [Item(1, None), Item(2, None, None)]


async def test_forget_leaves_no_short_form_of_a_key(tmp_path):
    app, number = tmp_path / "app.db", 0x1234_5678_9ABC
    execute(app, "CREATE TABLE items (id INTEGER PRIMARY KEY, label TEXT UNIQUE)")
    execute(app, f"INSERT INTO items VALUES (1, 'kept'), ({number}, 'zebra7lantern')")
    store = tmp_path / "home" / "meshnode.db"
    async with Node(store.parent, config=loopback()) as node:
        await node.adopt_file(app, whole=False)
        assert select(store, "SELECT count(*) FROM meshnode_changes WHERE change < x'03'") == [(2,)]
        await node.forget("items", {"id": number})
    assert [each in store.read_bytes() for each in (b"kept", b"7lantern", number.to_bytes(6))] == [True, False, False]
