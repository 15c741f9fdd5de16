"""Histories in which a node reads a user's write together with a migration."""

import asyncio

import pytest

from sim.apps.disruptions import copy_file, send_bundle
from sim.chance import Chance
from sim.identity import actions
from sim.identity.histories import apart, paired
from sim.identity.log import Intent
from sim.identity.run import play
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow


def test_a_cleared_cell_conflicts_with_a_delete_that_has_arrived_first():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO items (tag, note) VALUES (101, 'Cold')")
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "UPDATE items SET note = NULL")
        await mesh.execute(a, "DELETE FROM items")
        await asyncio.sleep(0.1)
        await send_bundle(mesh, a, b)
        await actions.sync(mesh, a)
        assert len(await b.node.conflicts()) == 1

    assert play(history, schema=Schema(migrations=(("add", "lists"),))).findings == []


def test_a_row_that_was_deleted_before_a_rename_is_listed_as_it_comes_back():
    async def history(mesh):
        a, b, c = mesh.devices
        for device in (a, b):
            await mesh.join(device)
        await mesh.execute(a, "INSERT INTO items (tag, note) VALUES (101, 'Cold')")
        await actions.sync(mesh, a)
        mesh.cut(b)
        await mesh.execute(a, "DELETE FROM items")
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE items SET extra = 'Paid'")
        await mesh.join(c)
        for device in (a, c):
            await actions.migrate(mesh, device, None)
        await asyncio.sleep(3)
        await actions.sync(mesh, a)
        (conflict,) = await c.node.conflicts()
        assert conflict.ours.value["remark"] == "Cold"
        async with c.isolated():
            await mesh.choose(c, conflict, conflict.ours)

    assert play(history, schema=Schema(migrations=(("rename", "items"),)), devices=3).findings == []


LIST = "INSERT INTO lists (id, tag, title) VALUES ({}, {}, '{}')"


def test_ids_that_are_reused_one_by_one_after_a_migration_are_new_rows():
    async def history(mesh):
        a, b = await apart(mesh, LIST.format(1, 101, "Rent"), LIST.format(2, 102, "Power"))
        await mesh.execute(a, "UPDATE lists SET extra = 'Paid'")
        await b.stop()
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists WHERE id = 1", LIST.format(1, 103, "Rent"))
        await mesh.execute(b, "DELETE FROM lists WHERE id = 2", LIST.format(2, 104, "Power"))

    assert play(history, schema=Schema(migrations=(("add", "items"),))).findings == []


def test_a_line_of_a_list_that_reuses_an_id_after_a_migration_is_a_new_row():
    line = "INSERT INTO lines (list, no, tag, title) VALUES (2, 1, {}, 'Milk')"

    async def history(mesh):
        a, b = await apart(mesh, LIST.format(1, 101, "Rent"), LIST.format(2, 102, "Food"), line.format(201))
        await mesh.execute(a, "UPDATE lines SET extra = 'Paid'")
        await b.stop()
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists WHERE id = 2", LIST.format(2, 103, "Food"), line.format(202))

    assert play(history, schema=Schema(migrations=(("add", "items"),))).findings == []


def test_a_column_whose_rename_is_unproven_gets_its_values_once_their_author_has_migrated():
    async def history(mesh):
        a, b = await apart(mesh, LIST.format(1, 101, "Rent"))
        await b.stop()
        await actions.migrate(mesh, b, None)
        await actions.migrate(mesh, b, None)
        await b.start()
        await mesh.execute(a, "INSERT INTO lists (id, tag, note) VALUES (2, 102, 'May')")
        await mesh.connect([a, b])
        await mesh.wait()
        assert [row["note"] for row in mesh.rows(b)["lists"]] == [None, None]

    assert play(history, schema=Schema(migrations=(("rebuild", "lists"), ("rename", "lists")))).findings == []


@pytest.mark.parametrize("others", [0, 3])
def test_a_cell_that_is_cleared_just_after_its_column_is_renamed_conflicts_with_a_delete(others):
    async def history(mesh):
        insert = "INSERT INTO lists (tag, note) VALUES ({}, 'May')"
        a, b = await apart(mesh, *(insert.format(101 + each) for each in range(1 + others)))
        await mesh.execute(a, "DELETE FROM lists WHERE id = 1")
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "UPDATE lists SET remark = NULL WHERE id = 1")
        await asyncio.sleep(0.1)
        await send_bundle(mesh, a, b)

    assert play(history, schema=Schema(migrations=(("rename", "lists"),))).findings == []


def test_an_edit_that_lost_to_a_delete_is_listed_without_a_renames_outdated_copy():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag, note) VALUES ('work', 101, 'Old')")
        await mesh.execute(b, "UPDATE labels SET note = 'New'")
        await actions.migrate(mesh, a, None)
        await asyncio.sleep(3)
        await mesh.execute(a, "UPDATE labels SET title = 'Job'")
        await asyncio.sleep(3)
        await mesh.execute(b, "DELETE FROM labels")
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        async with a.isolated():
            await mesh.choose(a, conflict, conflict.ours)
        assert [(row["title"], row["note"]) for row in mesh.rows(a)["labels"]] == [("Job", "New")]

    assert play(history, schema=Schema(migrations=(("rename", "labels"),))).findings == []


def test_an_update_under_a_stale_id_is_listed_although_it_is_read_with_a_migration():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO lists (id, tag) VALUES (1, 100)")
        await mesh.execute(b, "INSERT INTO lists (id, tag, note) VALUES (2, 101, 'Milk')")
        await asyncio.sleep(1)
        await mesh.execute(a, "INSERT INTO lists (id, tag) VALUES (2, 102)")
        await actions.sync(mesh, a)
        await a.stop()
        await mesh.execute(a, "UPDATE lists SET note = 'Tea' WHERE id = 2", intent=Intent(unseen={101}))
        await actions.migrate(mesh, a, None)

    assert play(history, schema=Schema(migrations=(("add", "lists"),))).findings == []


def test_a_delete_under_a_stale_id_that_is_read_with_a_rename_offers_the_renamed_value():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO lists (id, tag, note) VALUES (1, 100, 'Bread')")
        await mesh.execute(b, "INSERT INTO lists (id, tag, note) VALUES (2, 101, 'Milk')")
        await asyncio.sleep(1)
        await mesh.execute(a, "INSERT INTO lists (id, tag, note) VALUES (2, 102, 'Tea')")
        await actions.sync(mesh, a)
        await a.stop()
        await mesh.execute(a, "DELETE FROM lists WHERE id = 2", intent=Intent(unseen={101}))
        await actions.migrate(mesh, a, None)
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        async with a.isolated():
            await mesh.choose(a, conflict, conflict.theirs)
        assert [row["note"] for row in mesh.rows(a)["lists"]] == ["Bread", "Milk", "Tea"]

    assert play(history, schema=Schema(migrations=(("rename", "lists"),))).findings == []


def test_a_hidden_row_is_equal_on_devices_of_which_one_has_proof_of_a_rename():
    insert = "INSERT INTO labels (name, tag, note, code) VALUES ('{}', {}, '{}', '{}')"

    async def history(mesh):
        a, b = await apart(mesh, insert.format("red", 100, "Hot", "w"))
        await mesh.execute(b, insert.format("home", 101, "Cosy", "x"))
        await asyncio.sleep(1)
        await mesh.execute(a, insert.format("work", 102, "Busy", "x"))
        await actions.sync(mesh, a)
        await a.stop()
        await actions.migrate(mesh, a, None)
        await actions.migrate(mesh, a, None)
        await a.start()
        for _ in range(2):
            await actions.migrate(mesh, b, None)
            await asyncio.sleep(3)
        await actions.sync(mesh, a)
        await mesh.execute(b, "DELETE FROM labels WHERE name = 'home'")
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        await a.node.acknowledge_conflict(conflict.id)
        await actions.sync(mesh, a)
        assert [row["note"] for row in mesh.rows(b)["labels"]] == ["Hot", "Busy"]

    schema = Schema(unique=("labels",), migrations=(("rebuild", "labels"), ("rename", "labels")))
    assert play(history, schema=schema).findings == []


@pytest.mark.parametrize("rows", [1, 2])
def test_a_child_does_not_join_the_row_that_replaces_all_of_a_tables_after_a_migration(rows):
    async def history(mesh):
        a, b = await apart(mesh, *(LIST.format(1 + each, 111 + each, "Rent") for each in range(rows)))
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 1)")
        await b.stop()
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists", LIST.format(1, 102, "Power"))

    assert play(history, schema=Schema(migrations=(("add", "labels"),))).findings == []


def test_a_child_does_not_join_a_row_of_a_table_that_a_user_has_refilled_around_a_migration():
    async def history(mesh):
        a, b = await apart(mesh, LIST.format(1, 101, "Rent"), LIST.format(2, 102, "Food"))
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 1)")
        await b.stop()
        await actions.migrate(mesh, b, None)
        for statement in "DELETE FROM lists", LIST.format(1, 103, "Power"), LIST.format(2, 104, "Water"):
            await asyncio.sleep(1)
            await mesh.execute(b, statement)

    assert play(history, schema=Schema(migrations=(("add", "labels"),))).findings == []


def test_a_child_does_not_join_a_row_that_took_its_parents_id_after_a_rebuild():
    async def history(mesh):
        a, b = await apart(mesh, LIST.format(1, 101, "Rent"), LIST.format(2, 102, "Food"))
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 2)")
        await b.stop()
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists WHERE id = 2", LIST.format(2, 103, "Power"))

    assert play(history, schema=Schema(migrations=(("rebuild", "lists"),))).findings == []


def test_a_cell_that_is_cleared_just_after_an_unproven_rename_does_not_return_silently():
    async def history(mesh):
        _, b = await apart(mesh, "INSERT INTO lists (tag, note) VALUES (101, 'May')")
        await actions.migrate(mesh, b, None)
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "UPDATE lists SET remark = NULL")

    assert play(history, schema=Schema(migrations=(("rebuild", "lists"), ("rename", "lists")))).findings == []


def test_a_device_that_lost_its_record_of_a_rename_still_carries_its_own_values_over():
    async def history(mesh):
        a, b = await paired(mesh, "INSERT INTO lists (tag, note) VALUES (101, 'first')")
        await actions.migrate(mesh, a, None)
        await asyncio.sleep(5)
        await mesh.execute(b, "INSERT INTO lists (tag, note) VALUES (102, 'second')")
        await asyncio.sleep(3)
        await b.stop()
        for _ in range(2):
            await actions.migrate(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists WHERE tag = 102")  # without a note, so the row returns
        await actions.rebuild(mesh, b, Chance(0, "rebuild"))

    assert play(history, schema=Schema(migrations=(("rename", "lists"), ("rebuild", "lists")))).findings == []


def test_a_child_in_a_restored_file_keeps_its_parent_while_it_waits_for_the_migration():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO lists (tag) VALUES (101)")
        await mesh.execute(a, "INSERT INTO items (id, tag) VALUES (3, 201)")
        await mesh.execute(b, "INSERT INTO items (id, tag, after) VALUES (3, 202, NULL), (4, 203, 3)")
        await asyncio.sleep(1)
        await copy_file(mesh, b, None)
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "UPDATE items SET remark = 'new'")
        await asyncio.sleep(1)
        await actions.put_file_back(mesh, b, Chance(0, "restore"))
        await send_bundle(mesh, a, b)
        await asyncio.sleep(3)

    assert play(history, schema=Schema(migrations=(("rename", "items"),))).findings == []
