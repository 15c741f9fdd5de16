"""Histories in which a key is deleted and inserted again, while another device deletes or migrates its row."""

import asyncio

import pytest

from sim.apps.actions import send_bundle
from sim.apps.commands import choose, revert
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow

RENAMING = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")])
DERIVING = Schema([Table("text", ("t0", "t0"))] * 2, [("derive", "t0")])
ROWS = "INSERT INTO t0 (id, a, price) VALUES ('k', 'v1', 20), ('other', 'v2', 40)"
DELETE = "DELETE FROM t0 WHERE id = 'k'"


async def migrate_and_reinsert(mesh, device):
    await act(mesh, device, "migrate")
    for statement in (DELETE, "INSERT INTO t0 (id, b) VALUES ('k', 'v3')"):
        await mesh.execute(device, statement)
        await asyncio.sleep(1)


def shown(mesh, device):
    return {value for row in mesh.rows(device)["t0"] if row["id"] == "k" for value in row.values()}


@pytest.mark.parametrize(
    ("schema", "release"),
    [(TEXT_KEYS, []), (RENAMING, []), (TEXT_KEYS, ["release"])],
    ids=["convert", "rename", "release"],
)
def test_a_migration_does_not_put_deleted_values_in_the_new_row(schema, release):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, ROWS)
        await act(mesh, a, "sync", *release)
        await migrate_and_reinsert(mesh, b)
        await act(mesh, a, *release, "migrate", "sync")
        assert shown(mesh, a) & {"v1", 20, 21, "v3"} == {"v3"}
        assert await b.node.conflicts() == []

    assert play(script, "migrations", schema=schema).findings == []


def test_an_offline_migration_does_not_delete_the_new_row():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, ROWS)
        await act(mesh, a, "sync", "cut")
        await migrate_and_reinsert(mesh, b)
        await mesh.execute(a, "UPDATE t0 SET b = 'v4' WHERE id = 'other'")  # dates the migration after the insert
        await asyncio.sleep(3)
        await act(mesh, a, "migrate", "sync")
        assert "v3" in shown(mesh, a)

    assert play(script, "migrations", schema=TEXT_KEYS).findings == []


def test_an_offline_migration_does_not_discard_a_third_devices_edit_of_a_deleted_row():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, ROWS)
        await act(mesh, a, "sync", "cut")
        for device in (b, c):
            await act(mesh, device, "migrate")
        mesh.cut(c)
        await mesh.execute(b, DELETE)
        await asyncio.sleep(1)
        await mesh.execute(c, "UPDATE t0 SET b = 'v3' WHERE id = 'k'")
        await mesh.connect([b, c])
        await asyncio.sleep(5)
        await mesh.execute(a, "UPDATE t0 SET b = 'v4' WHERE id = 'other'")  # dates the migration after the edit
        await asyncio.sleep(3)
        await act(mesh, a, "migrate", "sync")
        assert "v3" in [each.ours.value["b"] for each in await c.node.conflicts()]

    assert play(script, "migrations", devices=3, schema=TEXT_KEYS).findings == []


def test_an_insert_over_a_hidden_row_keeps_its_equal_values_against_a_delete():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "cut")
        await mesh.execute(a, "INSERT INTO t0 (id, u) VALUES ('other', 'x')")
        await asyncio.sleep(1)
        await mesh.execute(b, "INSERT INTO t0 (id, u, price) VALUES ('k', 'x', 20)")
        await asyncio.sleep(3)
        mesh.cut(c)
        await mesh.execute(c, DELETE)
        await mesh.connect([a, b])
        await asyncio.sleep(5)
        assert shown(mesh, a) == set()
        await mesh.execute(a, "INSERT INTO t0 (id, a, price) VALUES ('k', 'v1', 20)")
        await asyncio.sleep(1)
        await mesh.execute(c, "INSERT INTO t0 (id, b) VALUES ('k', 'v2')")
        await act(mesh, a, "sync")

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


def test_an_id_that_is_reused_within_one_clock_tick_is_no_conflict():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
        await mesh.execute(a, "DELETE FROM t0", "INSERT INTO t0 (id, a) VALUES (1, 'v2')")
        await act(mesh, a, "sync")
        assert [row["a"] for row in mesh.rows(b)["t0"]] == ["v2"]
        assert await a.node.conflicts() == []

    assert play(script, "database").findings == []


@pytest.mark.parametrize("edits", [("a = NULL", "b = 'v3'"), ("b = 'v3'", "a = NULL")], ids=["first", "last"])
def test_a_cleared_cell_is_not_lost_when_two_edits_restore_its_row(edits):
    async def script(mesh):
        a, *editors = mesh.members
        await mesh.execute(a, ROWS)
        await act(mesh, a, "sync", "migrate")  # so the delete waits in the other stores, and their files keep the row
        await mesh.execute(a, DELETE)
        await act(mesh, a, "sync")
        for device, edit in zip(editors, edits, strict=True):
            await act(mesh, device, "cut")
            await mesh.execute(device, f"UPDATE t0 SET {edit} WHERE id = 'k'")
            await asyncio.sleep(5)

    assert play(script, "migrations", schema=TEXT_KEYS, devices=3).findings == []


def test_a_revert_shows_a_renamed_column_as_it_was_under_its_new_name():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', 'v2')")
        await act(mesh, a, "sync", "migrate")
        await act(mesh, b, "migrate", "sync")
        await mesh.execute(a, "UPDATE t0 SET title = NULL")
        await act(mesh, a, "sync")
        to_ms = mesh.now_ms
        await asyncio.sleep(1)
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, a, "sync")
        await revert(mesh, b, table="t0", key={"id": "k"}, to_ms=to_ms)  # it also restores 'v2' under the former name
        await act(mesh, a, "sync")
        assert [(row["tag"], row["title"]) for row in mesh.rows(a)["t0"]] == [("v1", None)]

    assert play(script, "migrations", "undo", schema=RENAMING).findings == []


def test_a_side_does_not_count_as_shown_if_a_delete_has_cleared_one_of_its_values():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        for first, second in (("UPDATE t0 SET b = 'v2'", "b = 'v3'"), (DELETE, "u = 'x'")):
            await act(mesh, a, "sync", "cut")
            await mesh.execute(a, first)
            await asyncio.sleep(1)
            await mesh.execute(b, f"UPDATE t0 SET {second}")
        await act(mesh, a, "sync")
        await mesh.execute(a, "INSERT INTO t0 (id, tag, u) VALUES ('k', 'v4', 'z')")
        await act(mesh, a, "sync")
        shown = [each.shown for each in await a.node.conflicts() if each.ours.value == {"b": "v2", "u": "z"}]
        assert shown == ["neither"]

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("value", [None, "v3"])
@pytest.mark.parametrize("arrives_first", [False, True])
def test_restoring_a_parent_shows_or_lists_an_edit_under_a_former_column_name(arrives_first, value):
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, ROWS)
        await act(mesh, a, "sync", "cut")
        await act(mesh, b, "cut")
        for device, statement in ((a, DELETE), (b, "UPDATE t0 SET r0 = 'k' WHERE id = 'other'")):
            await mesh.execute(device, statement)
            await asyncio.sleep(3)
        await act(mesh, b, "migrate")
        await mesh.execute(c, f"UPDATE t0 SET a = {repr(value) if value else 'NULL'} WHERE id = 'k'")
        await asyncio.sleep(3)
        for device in (c, a) if arrives_first else (a, c):  # b restores the row once it has a's delete
            await send_bundle(mesh, device, b)
            await asyncio.sleep(5)
        listed = [{x.ours.value, x.theirs.value} for x in await b.node.conflicts() if x.column]
        if arrives_first:  # the row comes back with the edit
            assert ([row["title"] for row in mesh.rows(b)["t0"] if row["id"] == "k"], listed) == ([value], [])
        else:
            assert {"v1", value} in listed

    assert play(script, "migrations", schema=RENAMING, devices=3).findings == []


@pytest.mark.parametrize(("column", "value"), [("label", "of v1"), ("b", "v4")], ids=["migration", "edit"])
def test_an_empty_cell_of_the_new_row_does_not_silently_take_a_value_of_the_deleted_one(column, value):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1'), ('other', 'v2')")
        await act(mesh, a, "sync", "cut")
        await act(mesh, b, "migrate")
        await asyncio.sleep(3)
        for statement in (DELETE, "INSERT INTO t0 (id, tag) VALUES ('k', 'v3')"):
            await mesh.execute(b, statement)
            await asyncio.sleep(1)
        await mesh.connect([a, b])
        await asyncio.sleep(5)  # the store has the new row, which waits for the file's migration
        if column == "b":
            await mesh.execute(a, "UPDATE t0 SET b = 'v4' WHERE id = 'k'")
            await asyncio.sleep(3)
        await act(mesh, a, "migrate", "sync")
        is_listed = any(value in repr((each.ours.value, each.theirs.value)) for each in await b.node.conflicts())
        assert is_listed or value not in shown(mesh, b)

    assert play(script, "migrations", schema=DERIVING).findings == []


def test_a_delete_conflicts_with_an_edit_whose_copy_under_a_new_name_had_lost():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, ROWS)
        await act(mesh, a, "sync", "cut", "migrate")
        await mesh.execute(b, "UPDATE t0 SET a = 'v3' WHERE id = 'k'")
        await act(mesh, b, "migrate")
        await asyncio.sleep(3)
        await mesh.execute(a, "UPDATE t0 SET title = 'v4' WHERE id = 'k'")
        await act(mesh, a, "sync")
        await mesh.execute(a, DELETE)
        await act(mesh, a, "sync")
        for device in (a, b):
            assert "v3" in repr([(each.ours.value, each.theirs.value) for each in await device.node.conflicts()])

    assert play(script, "migrations", "database", "declared_versions", schema=RENAMING).findings == []


def test_a_restored_value_in_a_column_that_the_file_lacks_is_in_conflict_with_the_next_delete():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('p', 'v1')")
        await asyncio.sleep(5)
        await act(mesh, a, "migrate", "sync")
        await mesh.execute(a, "INSERT INTO t1 (id, tag, extra) VALUES ('k', 'v2', 'v3')")
        await act(mesh, b, "sync", "cut")
        await mesh.execute(b, "UPDATE t0 SET a = 'v4'")
        await mesh.execute(c, "INSERT INTO t1 (id, tag, r0) VALUES ('k', 'v5', 'p')")
        await asyncio.sleep(1)
        await mesh.execute(c, "DELETE FROM t1", "DELETE FROM t0")
        await act(mesh, b, "sync")
        (conflict,) = (each for each in await b.node.conflicts() if each.table == "t0")
        await choose(mesh, b, conflict, "b")  # the child comes back with its parent
        await act(mesh, b, "sync")
        await mesh.execute(b, "DELETE FROM t1")
        await act(mesh, b, "sync")

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("add", "t1")])
    assert play(script, "migrations", schema=schema, devices=3).findings == []
