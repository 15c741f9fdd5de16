"""Histories in which a file is released or put back, or its store is restored, and two rows have had one id."""

import asyncio
from contextlib import suppress

import pytest

from meshnode.errors import UsageError
from sim.apps.disruptions import copy_file, send_bundle
from sim.chance import Chance
from sim.identity import actions
from sim.identity.histories import apart, pair_used_files, paired
from sim.identity.log import Intent
from sim.identity.run import play
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow

INSERT = "INSERT INTO lists (id, tag, title, note) VALUES ({}, {}, 'Invoice', '{}')"
MOVE = "UPDATE lists SET id = 9 WHERE id = {0}"
LINE = "INSERT INTO lines (list, no, tag, title) VALUES ({}, 1, {}, 'Milk')"


def test_a_new_row_in_a_backup_stays_apart_from_a_similar_one_with_its_id():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "first"))
        await b.until_closed()
        b.file_copy = b.file.read_bytes()
        await mesh.execute(a, INSERT.format(2, 102, "March"))
        await actions.sync(mesh, a)
        await b.stop()
        await b.put_file_back()
        await mesh.execute(b, INSERT.format(2, 103, "March"))

    assert play(history).findings == []


def test_a_row_that_reused_an_id_in_a_released_file_stays_apart_after_the_store_is_lost():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists", INSERT.format(1, 102, "March"))
        await mesh.execute(a, "UPDATE lists SET title = 'Paid'")
        await b.rebuild()
        await actions.release(mesh, b, None)

    assert play(history).findings == []


def test_a_row_that_a_restored_store_lacks_waits_although_another_has_its_id():
    async def history(mesh):
        a, b, c = await paired(mesh, INSERT.format(1, 100, "first"))
        await actions.back_up(mesh, b, None)
        mesh.cut(a)
        await mesh.execute(c, INSERT.format(2, 101, "March"))
        await asyncio.sleep(3)
        await mesh.execute(a, INSERT.format(2, 102, "April"))
        mesh.cut(c)
        await mesh.execute(c, "DELETE FROM lists WHERE id = 2")
        await b.restore(with_file=False)
        await mesh.connect([a, b])
        await asyncio.sleep(60)
        await actions.sync(mesh, a)
        assert [row["tag"] for row in mesh.rows(a)["lists"]] == [100, 102]

    assert play(history, devices=3).findings == []


def test_a_row_that_was_saved_by_replace_is_listed_against_a_delete_after_the_store_is_lost():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"))
        await mesh.execute(a, "DELETE FROM lists")
        await b.stop()
        await mesh.execute(b, INSERT.format(1, 101, "April").replace("INSERT", "REPLACE"))
        await actions.rebuild(mesh, b, Chance(0, "rebuild"))
        await actions.sync(mesh, a)
        (conflict,) = await b.node.conflicts()
        assert (conflict.ours.value["note"], conflict.theirs.value) == ("April", None)

    assert play(history).findings == []


def test_the_only_row_of_a_released_and_migrated_file_gets_no_child_of_the_former():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists", INSERT.format(1, 102, "April"))
        await actions.migrate(mesh, b, None)
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 1)")

    assert play(history, schema=Schema(migrations=(("add", "labels"),))).findings == []


@pytest.mark.parametrize("migration", [None, "add", "rename"])
def test_a_row_that_reused_an_id_in_a_released_file_gets_no_edit_of_the_former(migration):
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 100, "first"), INSERT.format(2, 101, "March"))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists WHERE id = 2", INSERT.format(2, 102, "March"))
        if migration:
            await actions.migrate(mesh, b, None)
        await mesh.execute(a, "UPDATE lists SET extra = 'Paid' WHERE id = 2")

    assert play(history, schema=Schema(autoincrement=True, migrations=((migration, "lists"),))).findings == []


def test_choosing_an_edit_brings_its_row_back_beside_the_one_that_reused_its_id_in_a_released_file():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 100, "first"), INSERT.format(2, 101, "March"))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists WHERE id = 2", INSERT.format(2, 102, "April"))
        await mesh.execute(a, "UPDATE lists SET extra = 'Paid' WHERE id = 2")
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        (card,) = await a.node.explain_conflicts([conflict.id])
        assert card.summary == "b rewrote the list “Invoice” while a edited it."
        async with a.isolated():
            await mesh.choose(a, conflict, conflict.ours)
        await actions.sync(mesh, a)
        assert {row["tag"]: row["extra"] for row in mesh.rows(b)["lists"]} == {100: None, 101: "Paid", 102: None}

    assert play(history).findings == []


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_line_of_a_list_that_reused_an_id_in_a_released_file_gets_no_edit_of_the_former(has_arrived):
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"), LINE.format(1, 201))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists", INSERT.format(1, 102, "April"), LINE.format(1, 202))
        await mesh.execute(a, "UPDATE lines SET extra = 'Paid'")
        if has_arrived:
            await send_bundle(mesh, a, b)

    assert play(history).findings == []


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize("is_later", [False, True])
@pytest.mark.parametrize("write", ["DELETE FROM lines", "DELETE FROM lists", "UPDATE lines SET note = 'Oat'"])
def test_a_write_to_a_line_is_kept_when_a_released_file_has_edited_its_list(write, is_later, has_arrived):
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"), LINE.format(1, 201))
        await actions.release(mesh, b, None)
        steps = [(a, write), (b, "UPDATE lists SET extra = 'Paid'")]
        for device, statement in reversed(steps) if is_later else steps:
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        if has_arrived:
            await send_bundle(mesh, a, b)
        await b.adopt()
        await b.flush()

    assert play(history).findings == []


def test_an_edited_line_in_a_backup_stays_apart_from_that_of_a_later_list_with_the_same_id():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "March"), LINE.format(1, 201))
        await copy_file(mesh, b, None)
        await mesh.execute(a, "DELETE FROM lists", INSERT.format(1, 102, "April"), LINE.format(1, 202))
        await actions.sync(mesh, a)
        await b.stop()
        await b.put_file_back()
        await mesh.execute(b, "UPDATE lines SET extra = 'Paid'")

    assert play(history).findings == []


def test_an_edited_row_whose_insert_was_lost_stays_apart_from_another_with_its_id():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "first"))
        await mesh.execute(b, INSERT.format(2, 102, "March"))
        await mesh.execute(a, "INSERT INTO labels (name, tag) VALUES ('red', 301)")
        await a.flush()
        await send_bundle(mesh, a, b)  # its checkout clears the note of the insert
        await b.flush()
        await mesh.execute(a, INSERT.format(2, 103, "April"))
        await b.stop()
        await mesh.execute(b, "UPDATE lists SET extra = 'Paid' WHERE tag = 102")
        await b.rebuild()

    assert play(history).findings == []


@pytest.mark.parametrize(
    "changes",
    [
        [MOVE],
        [MOVE, INSERT.format("{0}", 104, "new")],
        ["DELETE FROM lists WHERE id = {0}", INSERT.format("{0}", 104, "new")],
    ],
    ids=["moved", "moved and reused", "deleted and reused"],
)
@pytest.mark.parametrize("chosen", [1, 2])
def test_a_reference_that_an_accident_has_listed_keeps_its_parent(chosen, changes):
    async def history(mesh):
        lists = [INSERT.format(number, 100 + number, number) for number in (1, 2, 3)]
        a, b = await paired(mesh, *lists, "INSERT INTO items (id, tag, list) VALUES (1, 201, 1)")
        await copy_file(mesh, b, None)
        await mesh.execute(a, "UPDATE items SET list = 2")
        await actions.sync(mesh, a)
        await b.put_file_back()
        await actions.sync(mesh, a)
        await mesh.execute(a, "UPDATE items SET list = 3", *(each.format(chosen) for each in changes))
        await actions.sync(mesh, a)
        (conflict,) = await mesh.conflicts(b)
        async with b.isolated():
            await mesh.choose(b, conflict, conflict.ours if chosen == 1 else conflict.theirs)

    assert play(history, schema=Schema(on_delete=("ON DELETE SET NULL", "", ""))).findings == []


def test_a_new_child_of_a_row_that_was_edited_in_a_released_file_is_a_conflict():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "UPDATE lists SET title = 'April'")
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 1)")
        await actions.sync(mesh, a)
        assert ("lists", "id") in [(each.table, each.kind) for each in await mesh.conflicts(a)]

    assert play(history, schema=Schema(on_delete=("ON DELETE SET NULL", "", ""))).findings == []


def test_changes_of_a_version_that_no_file_has_any_more_wait_until_it_is_migrated_again():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "first"))
        mesh.cut(b)
        await copy_file(mesh, a, None)
        await actions.migrate(mesh, a, None)
        await mesh.execute(a, "INSERT INTO lists (id, tag, due) VALUES (2, 102, 'May')")
        await actions.put_file_back(mesh, a, Chance(0, "file"))
        await mesh.connect([a, b])
        await mesh.wait()
        assert (await b.node.wait(timeout_s=0)).state == "needs attention"

    assert play(history, schema=Schema(migrations=(("add", "lists"),))).findings == []


def test_a_row_that_has_returned_to_a_file_is_not_given_to_a_later_parent_with_the_same_id():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "first"), "INSERT INTO items (tag, list) VALUES (201, 1)")
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM items")
        await b.rebuild()
        await actions.sync(mesh, a)
        await mesh.execute(a, "UPDATE items SET list = NULL", "DELETE FROM lists", INSERT.format(1, 102, "new"))
        await actions.sync(mesh, a)
        (conflict,) = await mesh.conflicts(b)
        async with b.isolated():
            with pytest.raises(UsageError, match="deleted or hidden"):
                await mesh.choose(b, conflict, conflict.theirs)

    assert play(history).findings == []


@pytest.mark.parametrize("write", ["DELETE FROM lists WHERE id = {}", "UPDATE lists SET note = 'May' WHERE id = {}"])
@pytest.mark.parametrize("deletes_last", [False, True])
def test_a_write_under_a_stale_id_in_a_released_file_is_listed(write, deletes_last):
    async def history(mesh):
        await pair_used_files(mesh, [INSERT.format(1, 101, "March")], [INSERT.format(1, 102, "April")])
        _, b = mesh.devices
        await actions.release(mesh, b, None)
        if deletes_last:  # then the written row may be another
            await mesh.execute(b, "DELETE FROM lists WHERE tag = 102")
        await mesh.execute(b, write.format(1), intent=Intent(unseen={101}))

    assert play(history).findings == []


def test_a_backup_that_is_migrated_again_does_not_bring_back_a_replaced_value():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "old"))
        await copy_file(mesh, a, None)
        await mesh.execute(a, "UPDATE lists SET note = 'new'")  # it is signed only under the column's next name
        await actions.migrate(mesh, a, None)
        await actions.sync(mesh, a)
        await actions.migrate(mesh, b, None)
        await a.put_file_back()
        await mesh.wait()

    assert play(history, schema=Schema(migrations=(("rename", "lists"), ("add", "lists")))).findings == []


def test_a_child_follows_a_key_change_that_is_found_after_the_store_is_lost():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('red', 301)")
        await mesh.execute(a, "INSERT INTO items (tag, label) VALUES (201, 'red')")
        await b.stop()
        await mesh.execute(b, "UPDATE labels SET name = 'pink'")
        await b.rebuild()

    assert play(history, schema=Schema(on_delete=("", "ON DELETE SET NULL", ""))).findings == []


@pytest.mark.parametrize("is_answered", [False, True])
def test_an_edited_row_whose_insert_was_lost_stays_apart_from_an_older_one_with_its_id(is_answered):
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "first"), INSERT.format(2, 102, "March"))
        await mesh.execute(b, "DELETE FROM lists WHERE id = 2", INSERT.format(2, 103, "April"))
        await mesh.execute(a, "INSERT INTO labels (name, tag) VALUES ('red', 301)")
        await a.flush()
        await send_bundle(mesh, a, b)  # its checkout clears the notes
        await b.flush()
        await b.stop()
        await mesh.execute(b, "UPDATE lists SET extra = 'Paid' WHERE id = 2")
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 2)")
        await actions.rebuild(mesh, b, Chance(0, "device"))
        if is_answered:
            await b.node.adopt_file(b.file, existing="copy")

    assert play(history).findings == []


def test_a_listed_row_that_refers_to_itself_or_to_a_later_row_is_chosen_with_its_parent():
    async def history(mesh):
        rows = "INSERT INTO items (id, tag, after) VALUES (1, 101, NULL), (2, 102, NULL)"
        a, b = await apart(mesh, rows)
        await mesh.execute(b, "DELETE FROM items", "INSERT INTO items (id, tag, after) VALUES (1, 103, 2), (2, 104, 2)")
        await mesh.execute(a, "DELETE FROM items")
        await actions.rebuild(mesh, b, Chance(0, "device"))
        await actions.sync(mesh, a)
        conflicts = await b.node.conflicts()
        assert {each.ours.value["tag"] for each in conflicts} == {103, 104}
        async with b.isolated():
            for each in conflicts:
                await mesh.choose(b, each, each.ours)

    assert play(history).findings == []


def test_an_edit_stays_with_its_row_if_the_mesh_has_every_write_from_before_the_last_checkout():
    async def history(mesh):
        a, b = await paired(mesh)
        await mesh.execute(b, INSERT.format(1, 101, "March"))
        await mesh.execute(a, "INSERT INTO labels (name, tag) VALUES ('red', 301)")
        await actions.sync(mesh, a)
        await b.stop()
        await mesh.execute(b, "UPDATE lists SET extra = 'Paid'")
        await actions.rebuild(mesh, b, Chance(0, "device"))
        await actions.sync(mesh, a)
        assert [row["extra"] for row in mesh.rows(a)["lists"]] == ["Paid"]

    assert play(history).findings == []


@pytest.mark.parametrize("table", ["lists", "labels"])
def test_a_key_change_that_is_found_after_the_store_is_lost_conflicts_with_a_delete(table):
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"), "INSERT INTO labels (name, tag) VALUES ('red', 301)")
        await mesh.execute(a, f"DELETE FROM {table}")
        await b.stop()
        await mesh.execute(b, MOVE.format(1) if table == "lists" else "UPDATE labels SET name = 'pink'")
        await b.rebuild()

    assert play(history).findings == []


@pytest.mark.parametrize("table", ["lists", "labels"])
def test_a_delete_that_is_found_after_the_store_is_lost_conflicts_with_a_key_change(table):
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"), "INSERT INTO labels (name, tag) VALUES ('red', 301)")
        await mesh.execute(a, MOVE.format(1) if table == "lists" else "UPDATE labels SET name = 'pink'")
        await b.stop()
        await mesh.execute(b, f"DELETE FROM {table}")
        await b.rebuild()

    assert play(history).findings == []


def test_a_listed_line_that_has_moved_with_its_list_is_not_given_to_a_later_list_with_that_id():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "March"), LINE.format(1, 201))
        await copy_file(mesh, b, None)
        await mesh.execute(a, MOVE.format(1), "UPDATE lines SET list = 9")
        await actions.sync(mesh, a)
        await b.put_file_back()
        await actions.sync(mesh, a)
        await mesh.execute(a, "DELETE FROM lists", INSERT.format(9, 102, "April"))
        await actions.sync(mesh, a)
        (conflict,) = [each for each in await mesh.conflicts(b) if each.table == "lines"]
        async with b.isolated():
            with suppress(UsageError):
                await mesh.choose(b, conflict, conflict.ours)

    assert play(history).findings == []


def test_a_child_follows_an_edited_row_whose_key_change_is_found_after_the_store_is_lost():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"))
        await mesh.execute(a, "INSERT INTO items (tag, list) VALUES (201, 1)")
        await b.stop()
        await mesh.execute(b, MOVE.format(1), "UPDATE lists SET extra = 'Paid'")
        await b.rebuild()

    assert play(history, schema=Schema(on_delete=("ON DELETE SET NULL", "", ""))).findings == []


def test_a_deleted_row_is_listed_whole_after_its_history_is_compacted_and_its_backup_is_put_back_again():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "March"))
        await copy_file(mesh, a, None)
        await mesh.execute(a, "DELETE FROM lists")
        await mesh.execute(b, "DELETE FROM lists")
        await actions.sync(mesh, a)
        await asyncio.sleep(300)  # until the watermarks cover the delete
        await actions.compact(mesh, a, None)
        mesh.cut(a)
        for _ in range(3):
            await actions.put_file_back(mesh, a, Chance(0, "file"))
        await actions.sync(mesh, a)
        assert {(x.ours.value or x.theirs.value).get("note") for x in await mesh.conflicts(a)} == {"March"}

    assert play(history).findings == []


def test_choosing_a_row_that_has_returned_to_a_file_also_clears_its_later_values():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "first"))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists")
        await b.rebuild()
        await actions.sync(mesh, a)
        await mesh.execute(a, "UPDATE lists SET extra = 'Paid'")
        await actions.sync(mesh, a)
        (conflict,) = await mesh.conflicts(b)
        async with b.isolated():
            await mesh.choose(b, conflict, conflict.theirs)

    assert play(history).findings == []


@pytest.mark.parametrize("features", [(), ("dense_ids",)])
def test_a_deleted_line_is_listed_if_it_returns_under_a_doubled_list(features):
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 100, "first"))
        await mesh.execute(a, "DELETE FROM lists", INSERT.format(1, 101, "March"), LINE.format(1, 201))
        await actions.sync(mesh, a)
        mesh.cut(b)
        await actions.rebuild(mesh, b, Chance(0, ""))
        await mesh.execute(a, "DELETE FROM lines")
        await mesh.execute(b, "UPDATE lists SET title = 'Paid'")

    assert play(history, *features).findings == []
