"""Versions of an application that have different names for one field."""

from dataclasses import make_dataclass

import pytest
from support.attached import attached, serving_node
from support.embedded import embedded

from meshnode import RegistrationError, UsageError, Where
from meshnode.testing import LocalMesh


def version(*names):
    return make_dataclass("Note", [("id", str), *((name, str, "none") for name in names)])


V1, V2, V3 = version("title"), version("heading"), version("caption", "body")
RENAMED = {V1: None, V2: {"title": "heading"}, V3: {"title": "heading", "heading": "caption"}}


def start(node, row):
    return node.table("notes", row).create(key="id", renamed=RENAMED[row])


@pytest.fixture
async def node(tmp_path):
    async with embedded(tmp_path / "n") as node:
        yield node


async def check_the_old_version_keeps_working(node):
    old = await start(node, V1)
    since = await node.seq()
    await old.upsert(V1("1", "Trip"))
    live = node.live("SELECT title FROM notes WHERE id = '1'")
    assert await anext(live) == [{"title": "Trip"}]
    new = await start(node, V2)
    assert (await anext(new.changes(since=since))).new == {"heading": "Trip"}
    assert (await old.upsert(V1("1", "Trip"))).events == 0
    since = await node.seq()
    async with old.edit("1") as note:
        note.title = "Tour"
    change = await anext(old.changes(since=since))
    assert (change.row, change.new, change.old) == (V1("1", "Tour"), {"title": "Tour"}, {"title": "Trip"})
    assert await anext(live) == [{"title": "Tour"}]
    await live.aclose()
    await start(node, V1)
    await node.table("notes").upsert({"id": "2"})
    assert [row async for row in old.rows(order_by="-title")] == [V1("2"), V1("1", "Tour")]
    assert await node.query("SELECT * FROM notes", row=V1) == [V1("1", "Tour"), V1("2")]
    assert await node.query("SELECT * FROM notes WHERE title = 'none'", row=V1) == [V1("2")]
    assert await old.count({"title": "none"}) == 1
    await old.patch("2", title="Milk")
    await old.delete_where(Where("title = ?", "Tour"))
    assert [row async for row in new.rows()] == [V2("2", "Milk")]


async def test_the_old_version_keeps_working(node):
    await check_the_old_version_keeps_working(node)


async def test_the_old_version_of_an_attached_app_keeps_working(tmp_path):
    async with serving_node(tmp_path / "home"), attached(tmp_path, tmp_path / "home") as app:
        await check_the_old_version_keeps_working(app)


@pytest.mark.parametrize("order", [(V1, V3, V2), (V2, V1, V3), (V3, V2, V1)])
async def test_versions_start_in_any_order(node, order):
    await (await start(node, order[0])).upsert(order[0]("1", "Trip"))
    for row in order * 2:
        assert await (await start(node, row)).get("1") == row("1", "Trip")
    assert [column.name for column in (await node.tables())[0].columns] == ["caption", "body"]


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [(V1, V2), (V2, V1)])
@pytest.mark.parametrize("paired", [True, False])
async def test_versions_pair_in_any_order(first, second, paired):
    async with LocalMesh("desk") as mesh:
        (desk,) = mesh
        await (await start(desk, first)).upsert(first("1", "Trip"))
        lap = await mesh.add("lap", paired=paired)
        if paired:
            await mesh.wait_synced()
        await (await start(lap, second)).upsert(second("2", "Milk"))
        if not paired:
            await lap.join((await desk.invite()).invite)
        await mesh.wait_synced()
        for node, row in ((desk, first), (lap, second)):
            assert [each async for each in (await start(node, row)).rows()] == [row("1", "Trip"), row("2", "Milk")]
            assert [column.name for column in (await node.tables())[0].columns] == ["heading"]


async def test_a_former_name_does_not_make_a_join_ambiguous(node):
    await (await start(node, V2)).upsert(V2("1", "Trip"))
    await (await node.table("books", V1).create(key="id")).upsert(V1("1", "Atlas"))
    assert await node.query("SELECT id, title FROM notes JOIN books USING (id)", row=V1) == [V1("1", "Atlas")]


async def test_a_rename_between_two_pages_loses_no_value(node):
    old = await start(node, V1)
    await old.upsert(*(V1(str(number), "Trip") for number in range(260)))
    rows = old.rows({"title": "Trip"})
    await anext(rows)
    await start(node, V2)
    assert [row.title async for row in rows] == ["Trip"] * 259


async def test_a_wrong_declaration_changes_nothing(node):
    await node.table("notes", version("title", "body")).create(key="id")
    before = await node.tables()
    for row, renamed, error, why in (
        (V2, {"heading": "title"}, UsageError, "still a field"),
        (V2, {"title": "headng"}, UsageError, "not a field"),
        (V2, {"a": "b", "b": "a"}, UsageError, "leads back"),
        (V2, ["title"], UsageError, "must map"),
        (V2, {"key": "id"}, RegistrationError, "cannot be renamed"),
        (version("body"), {"title": "body"}, RegistrationError, "already has a column"),
        (make_dataclass("Note", [("id", str), ("n", int, 0)]), {"title": "n"}, RegistrationError, "INTEGER"),
    ):
        with pytest.raises(error, match=why):
            await node.table("notes", row).create(key="id", renamed=renamed)
    assert await node.tables() == before


async def test_two_fields_cannot_share_a_column(node):
    await start(node, V2)
    with pytest.raises(RegistrationError, match="same column"):
        await node.table("notes", version("title", "heading")).create(key="id")
    with pytest.raises(UsageError, match="two of its names"):
        await node.table("notes").upsert({"id": "1", "title": "a", "heading": "b"})
