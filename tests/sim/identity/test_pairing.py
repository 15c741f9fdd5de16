"""Pairing two used files moves rows without reordering or fusing them, and a write under an old id is listed."""

from contextlib import suppress

import pytest

from meshnode.errors import UsageError
from sim.identity import actions
from sim.identity.cells import Cell, Parent
from sim.identity.histories import pair_used_files
from sim.identity.log import Intent
from sim.identity.run import play
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow

LIST = "INSERT INTO lists (id, tag, title) VALUES ({}, {}, '{}')"
ITEM = "INSERT INTO items (id, tag, title, list) VALUES ({}, {}, '{}', {})"
LEFTOVER = [LIST.format(1, 102, "Mistake"), ITEM.format(1, 104, "Piano", 1), "DELETE FROM lists WHERE id = 1"]


def check(history, *features, **options):
    assert [f"{each.checker}: {each.text}" for each in play(history, *features, **options).findings] == []


def test_a_devices_rows_keep_their_order():
    async def history(mesh):
        await pair_used_files(
            mesh,
            ["INSERT INTO lists (tag, title) VALUES (101, 'boil'), (102, 'steep')"],
            ["INSERT INTO lists (tag, title) VALUES (201, 'mix'), (202, 'knead'), (203, 'bake')"],
        )

    check(history, "database")


def test_rows_with_one_unique_value_are_not_fused():
    async def history(mesh):
        insert = "INSERT INTO lists (tag, title, code) VALUES ({}, '{}', 'x')"
        await pair_used_files(mesh, [insert.format(101, "Tax return")], [insert.format(102, "Scribble")])

    check(history, "database")


@pytest.mark.parametrize("joiner_has_leftover", [True, False])
def test_a_leftover_child_gets_no_parent_by_its_number(joiner_has_leftover):
    async def history(mesh):
        files = [[LIST.format(1, 101, "Ada")], LEFTOVER]
        await pair_used_files(mesh, *(files if joiner_has_leftover else reversed(files)))
        for device, tag in zip(mesh.devices, (105, 106), strict=True):
            await mesh.execute(device, f"INSERT INTO lists (tag, title) VALUES ({tag}, 'Later {tag}')")

    check(history, "database", "dangling", schema=Schema(autoincrement=True))


@pytest.mark.parametrize("features", [["database"], []])
@pytest.mark.parametrize(
    ("statement", "intent"),
    [
        ("DELETE FROM lists WHERE id = 1", Intent(unseen={101, 103})),
        ("UPDATE lists SET title = 'Doodle' WHERE id = 1", Intent(unseen={101})),
        ("UPDATE items SET title = 'Done' WHERE list = 1", Intent(unseen={103})),
        (ITEM.format("NULL", 104, "Sketch", 1), Intent(meant=[Cell(104, "list", Parent(102))])),
    ],
)
def test_a_write_under_an_old_id_is_listed(features, statement, intent):
    async def history(mesh):
        theirs = [LIST.format(1, 101, "Tax return"), ITEM.format(7, 103, "Receipts", 1)]
        await pair_used_files(mesh, theirs, [LIST.format(1, 102, "Scribble")])
        await mesh.execute(mesh.devices[1], statement, intent=intent)
        await actions.sync(mesh, mesh.devices[0])

    check(history, *features)


def test_a_stale_reference_is_not_offered_the_row_that_took_its_parents_new_id():
    async def history(mesh):
        await pair_used_files(mesh, [LIST.format(1, 101, "Ada")], [LIST.format(1, 102, "Ben")])
        a, b = mesh.devices
        await mesh.execute(b, "DELETE FROM lists WHERE id = 2", LIST.format(2, 103, "Cy"))
        await actions.sync(mesh, a)
        await mesh.execute(b, ITEM.format(1, 201, "Piano", 1))
        await actions.sync(mesh, a)
        assert [(each.column, each.theirs.value) for each in await b.node.conflicts()] == [(None, None)]

    check(history, "database", "dense_ids")


def test_a_chosen_child_under_a_stale_id_does_not_join_a_later_row_with_that_id():
    async def history(mesh):
        await pair_used_files(mesh, [LIST.format(1, 101, "Milk")], [LIST.format(1, 102, "Tea")])
        a, b = mesh.devices
        await mesh.execute(b, "DELETE FROM lists WHERE tag = 102")
        await mesh.execute(b, "INSERT INTO items (tag, list) VALUES (201, 1)")
        await actions.sync(mesh, a)
        await mesh.execute(a, "UPDATE items SET list = NULL", "DELETE FROM lists", LIST.format(1, 103, "Jam"))
        await actions.sync(mesh, a)
        await mesh.execute(a, "DELETE FROM items")
        await actions.sync(mesh, a)
        (conflict,) = await b.node.conflicts()
        async with b.isolated():
            await mesh.choose(b, conflict, conflict.ours)
        assert mesh.rows(b)["items"] == []  # it is hidden with its own parent, whose id is taken

    assert play(history).findings == []


def test_a_child_under_a_stale_id_is_listed_although_a_migration_follows_at_once():
    async def history(mesh):
        await pair_used_files(mesh, [LIST.format(1, 101, "Milk")], [LIST.format(1, 102, "Tea")])
        _, b = mesh.devices
        await b.stop()
        intent = Intent(meant=[Cell(201, "list", Parent(102))])
        await mesh.execute(b, "INSERT INTO items (tag, list) VALUES (201, 1)", intent=intent)
        await actions.migrate(mesh, b, None)

    assert play(history, schema=Schema(migrations=(("rename", "labels"),))).findings == []


def test_an_overwritten_reference_keeps_its_parent_although_that_was_deleted_with_it():
    async def history(mesh):
        await pair_used_files(mesh, [LIST.format(1, 101, "Milk")], [LIST.format(1, 102, "Tea")])
        a, b = mesh.devices
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 1)")
        await actions.sync(mesh, a)
        await mesh.execute(b, "DELETE FROM lists WHERE id = 1")
        await mesh.execute(b, LIST.format(1, 103, "Jam"))
        await actions.sync(mesh, a)
        (conflict,) = (each for each in await b.node.conflicts() if each.column == "list")
        with suppress(UsageError):  # it is refused while the parent is deleted
            await b.node.resolve_conflict(conflict.id, prefer=conflict.theirs.site)
        await actions.sync(mesh, a)
        assert mesh.rows(b)["items"][0]["list"] is None

    assert play(history, schema=Schema(on_delete=("ON DELETE SET NULL", "", ""))).findings == []


def test_a_row_that_is_chosen_after_a_write_under_a_stale_id_has_its_nulls():
    async def history(mesh):
        await pair_used_files(mesh, [LIST.format(1, 101, "Milk")], [LIST.format(1, 102, "Tea")])
        a, b = mesh.devices
        mesh.cut(a)
        await mesh.execute(a, "UPDATE lists SET note = 'Cold' WHERE id = 1")
        await mesh.execute(b, "DELETE FROM lists WHERE id = 1")
        await actions.sync(mesh, a)
        (conflict,) = (each for each in await b.node.conflicts() if each.kind == "value")
        async with b.isolated():
            await mesh.choose(b, conflict, conflict.theirs)
        assert Cell(101, "note", None) in mesh.file(b).cells

    assert play(history).findings == []


def test_a_moved_row_does_not_get_the_id_of_a_deleted_one():
    async def history(mesh):
        a, b = mesh.devices
        line = "INSERT INTO lines (list, no, tag, title) VALUES ({}, 1, {}, '{}')"
        await mesh.join(a)
        await mesh.execute(a, LIST.format(1, 101, "Kept"), LIST.format(2, 102, "Gone"), line.format(2, 201, "Tea"))
        await actions.sync(mesh, a)
        await mesh.execute(a, "DELETE FROM lists WHERE id = 2")
        await actions.sync(mesh, a)
        mesh.create_file(b)
        await mesh.execute(b, LIST.format(1, 103, "New"), line.format(1, 202, "Milk"))
        async with mesh.pairing_later(b):
            pass
        await actions.sync(mesh, a)
        assert [(row["list"], row["title"]) for row in mesh.rows(a)["lines"]] == [(3, "Milk")]

    check(history, "dense_ids")
