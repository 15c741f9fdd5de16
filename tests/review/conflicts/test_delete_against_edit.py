"""A delete against an offline edit leaves the whole row or none (protocol §5.10)."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from support.attached import attached
from support.nodes import PATIENCE_S
from support.table_mesh import Devices, devices

from meshnode import Config, Home, Node, NotFoundError, UsageError
from meshnode.control.server import ControlServer
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow


@dataclass
class Note:
    id: str
    title: str = ""
    body: str = ""


@dataclass
class Pinnable(Note):
    pinned: bool = False


@dataclass
class Name:
    name: str


async def start(mesh: Devices, *keys: str) -> tuple[Node, Node]:
    a, b = await mesh.start("a"), await mesh.start("b")
    await (await a.table("notes", Note).create(key="id")).upsert(*(Note(key, "Milk", "2 l") for key in keys))
    await mesh.sync()
    return a, b


async def delete_then_edit(mesh: Devices, deleter: Node, editor: Node, *keys: str) -> None:
    """Edit later than the delete, so that the edit wins the merge."""
    await editor.set_online(False)
    for key in keys:
        deleted = await deleter.table("notes", Note).delete(key)
        while (await editor.table("notes", Note).patch(key, title="Oat milk")).hlc <= deleted.hlc:
            pass
    await mesh.sync()


async def shown(node: Any, row: type[Any] = Note) -> list[Any]:
    """Return the rows, after checking that all typed reads agree."""
    notes = node.table("notes", row)
    rows = [each async for each in notes.rows()]
    assert await node.query("SELECT * FROM notes ORDER BY id", row=row) == rows
    assert await node.query("SELECT id AS name FROM notes ORDER BY id", row=Name) == [Name(each.id) for each in rows]
    assert [each async for each in notes.rows(order_by="id", limit=1)] == rows[:1]
    assert await notes.count() == len(rows)
    return rows


async def resolve(node: Node, key: str, prefer: str) -> None:
    (conflict,) = [each for each in await node.conflicts() if each.key == {"id": key}]
    await node.resolve_conflict(conflict.id, prefer=prefer)


async def test_the_row_is_absent_everywhere_until_the_conflict_is_resolved(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await start(mesh, "k", "l", "m", "n", "z")
        live, since = a.live("SELECT * FROM notes WHERE id = 'k'", row=Note), await b.seq()
        assert await anext(live) == [Note("k", "Milk", "2 l")]
        await delete_then_edit(mesh, a, b, "k", "l", "m", "n")
        c = await mesh.start("c")
        await mesh.sync()
        assert await anext(live) == []
        for node in (a, b, c):
            assert await shown(node) == [Note("z", "Milk", "2 l")]
            assert await node.table("notes", Note).get("k") is None
            assert await node.table("notes").get("k") == {"id": "k", "title": "Oat milk", "body": None}
        for node in (a, b):
            assert ["typed tables hide" in each.detail for each in await node.conflicts()] == [True] * 4
        change = await anext(b.table("notes", Note).changes(since=since))
        assert (change.key, change.exists, change.row) == ({"id": "k"}, False, None)
        with pytest.raises(NotFoundError):
            await b.table("notes", Note).patch("l", body="1 l")  # which it has never read

        await b.table("notes", Pinnable).create(key="id")  # replaces the editor's definition
        await mesh.sync()
        assert await shown(a) == await shown(b) == [Note("z", "Milk", "2 l")]

        await resolve(a, "k", prefer="b")
        await resolve(b, "l", prefer="b")
        await resolve(b, "m", prefer="a")
        await c.table("notes", Note).upsert(Note("n", "Oat milk", "new"))
        await mesh.sync()
        restored = [Note(key, "Oat milk", "2 l") for key in "kl"]
        for node in (a, b, c):
            assert await shown(node) == [*restored, Note("n", "Oat milk", "new"), Note("z", "Milk", "2 l")]
            assert await node.table("notes").get("m") is None
        assert await anext(live) == restored[:1]
        assert [each.key for each in await a.conflicts() if each.key["id"] in "klm"] == []


async def test_preferring_an_edit_that_lost_restores_an_untyped_row(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await start(mesh, "n")
        large = {"body": "x" * 700_000, "photo": b"y" * 700_000}  # more than one event can carry
        await a.alter_table("notes", add_columns={"picture": "BLOB"})
        await a.put("notes", {"id": "n"}, {"body": large["body"]})
        await a.put("notes", {"id": "n"}, {"picture": large["photo"]})
        await a.alter_table("notes", rename_columns={"picture": "photo"})
        await mesh.sync()
        await b.set_online(False)
        edited = await b.put("notes", {"id": "n"}, {"title": "Oat milk"})
        while (await a.put("notes", {"id": "clock"}, {})).hlc <= edited.hlc:
            pass
        await a.remove("notes", {"id": "n"})
        await mesh.sync()
        assert await b.get("notes", {"id": "n"}) is None
        await resolve(b, "n", prefer="b")
        await mesh.sync()
        for node in (a, b):
            assert await node.table("notes", Note).get("n") == Note("n", "Oat milk", "x" * 700_000)
            assert await node.table("notes").get("n") == {"id": "n", "title": "Oat milk", **large}


async def test_another_device_can_use_a_deleted_key_again(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await start(mesh, "k", "l", "m")
        await a.table("notes", Note).delete_where({})
        await mesh.sync()
        assert (await b.table("notes", Note).upsert(Note("k", "before the upgrade", "kept"))).events == 1
        await a.table("notes", Pinnable).create(key="id")
        await mesh.sync()
        await b.table("notes", Note).upsert(Note("l", "by version 1"))
        await b.put("notes", {"id": "m"}, {"body": "untyped"})
        await mesh.sync()
        expected = [Pinnable("k", "before the upgrade", "kept"), Pinnable("l", "by version 1")]
        for node in (a, b):
            rows = [row async for row in node.table("notes", Pinnable).rows()]
            assert rows == [*expected, Pinnable("m", body="untyped")]
            assert await node.conflicts() == []

        await a.table("notes", Note).patch("m", body="the insert is overwritten")
        await b.table("notes", Note).patch("k", title="written with more columns than the insert")
        await mesh.sync()
        assert [row.id for row in await shown(a)] == [row.id for row in await shown(b)] == ["k", "l", "m"]

        await a.table("notes", Note).patch("k", title="edited by its first deleter")
        await mesh.sync()
        await delete_then_edit(mesh, b, a, "k")
        await resolve(a, "k", prefer="a")
        assert await a.table("notes", Note).get("k") == Note("k", "Oat milk", "kept")


async def test_an_attached_app_hides_the_row_too(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await start(mesh, "n")
        await a.table("notes", Pinnable).create(key="id")
        await mesh.sync()
        await delete_then_edit(mesh, b, a, "n")
        home = tmp_path / "a"
        async with ControlServer(a, Home(home, Config())), attached(tmp_path, home, "main") as app:
            await app.caught_up(timeout_s=PATIENCE_S)
            assert await shown(app) == []
            with pytest.raises(NotFoundError):
                await app.table("notes", Note).patch("n", body="1 l")
            await app.table("notes", Note).upsert(Note("n", "Oat milk", "1 l"))
            assert await shown(app) == await shown(a) == [Note("n", "Oat milk", "1 l")]


async def test_compaction_keeps_what_restoring_a_row_needs(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await start(mesh, "k", "l", "confirmed")
        await a.table("notes", Note).delete("confirmed")
        await a.table("notes", Note).patch("k", body="3 l")
        await a.table("notes", Note).patch("k", body="2 l")
        await mesh.sync()
        await b.set_online(False)
        for key in "kl":
            await a.table("notes", Note).delete(key)
            await b.table("notes", Note).patch(key, title="Oat milk")
        assert (await a.compact()).events == 2  # the confirmed row and "3 l"
        await mesh.sync()
        for node in (a, b):
            await node.compact()
            await node.evict("notes", before_ms=wall_ms())
            assert await shown(node) == []
        await resolve(a, "k", prefer="b")
        await resolve(b, "l", prefer="b")
        await mesh.sync()
        assert await shown(a) == await shown(b) == [Note(key, "Oat milk", "2 l") for key in "kl"]
        assert (await a.compact()).events >= 4  # at least each row's insert and edit


@pytest.mark.parametrize("index", [0, 1], ids=["deleter", "editor"])
async def test_a_device_that_lost_the_row_fetches_it(tmp_path: Path, index: int) -> None:
    async with devices(tmp_path) as mesh:
        a, b = both = await start(mesh, "n")
        assert (await both[index].evict("notes", before_ms=wall_ms(), everything=True)).events == 1
        await delete_then_edit(mesh, a, b, "n")
        await resolve(both[index], "n", prefer="b")
        await mesh.sync()
        assert await shown(a) == await shown(b) == [Note("n", "Oat milk", "2 l")]
        assert (await both[index].check()).count == 0


async def test_a_row_that_every_device_has_erased_is_not_restored_in_part(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = both = await start(mesh, "n")
        for node in both:
            assert (await node.evict("notes", before_ms=wall_ms(), everything=True)).events == 1
        await delete_then_edit(mesh, a, b, "n")
        for node in both:
            with pytest.raises(UsageError, match="may lack some of the deleted row's values"):
                await resolve(node, "n", prefer="b")


async def test_compaction_does_not_hide_a_reused_key_after_an_upgrade(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await start(mesh, "n")
        await a.table("notes", Note).delete("n")
        await mesh.sync()
        await b.table("notes", Note).upsert(Note("n", "Tea", "green"))
        notes = await b.table("notes", Pinnable).create(key="id")
        await mesh.sync()
        await notes.patch("n", title="Coffee", body="black")
        await mesh.sync()
        for node in (a, b):
            await node.compact()
            assert await shown(node) == [Note("n", "Coffee", "black")]
