"""Histories in which a write races with a key change, or with a renumbering."""

import asyncio

import pytest

from meshnode.app_files.adoption.showing.arrivals import Arrivals
from sim.apps.disruptions import send_bundle
from sim.identity import actions
from sim.identity.histories import apart, paired
from sim.identity.run import play
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow


def test_a_key_change_that_is_captured_after_the_rows_delete_has_arrived_is_a_conflict():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('work', 101)")
        await a.stop()
        with a.connect() as db:
            db.execute("PRAGMA journal_mode = DELETE")
        await a.start()
        await mesh.execute(b, "DELETE FROM labels")
        await asyncio.sleep(1)
        await mesh.execute(a, "UPDATE labels SET name = 'job'")
        with a.connect() as db:
            db.execute("BEGIN EXCLUSIVE")  # so that the node cannot read that write yet
            await send_bundle(mesh, b, a)
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        async with a.isolated():
            await mesh.choose(a, conflict, conflict.theirs)
        assert mesh.rows(a)["labels"] == []

    assert play(history).findings == []


def test_a_chosen_child_is_not_displaced_by_one_that_returns_with_its_parent():
    async def history(mesh):
        insert = "INSERT INTO lines (list, no, tag, title) VALUES (1, 1, {}, '{}')"
        a, b = await apart(mesh, "INSERT INTO lists (id, tag) VALUES (1, 101)")
        await mesh.execute(a, insert.format(201, "Milk"))
        await actions.sync(mesh, a)
        mesh.cut(b)
        for statement in ("DELETE FROM lines", insert.format(202, "Tea"), "DELETE FROM lists"):
            await mesh.execute(a, statement)
            await asyncio.sleep(2)
        await mesh.execute(b, "UPDATE lines SET title = 'Oat milk'")
        await actions.sync(mesh, a)
        (conflict,) = await b.node.conflicts()
        async with b.isolated():
            await mesh.choose(b, conflict, conflict.ours)
        assert [(row["tag"], row["title"]) for row in mesh.rows(b)["lines"]] == [(201, "Oat milk")]

    assert play(history, "dense_ids").findings == []


def test_a_new_child_follows_its_parent_without_showing_a_null_first():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('work', 101)")
        await mesh.execute(a, "UPDATE labels SET name = 'job'")
        await mesh.execute(b, "INSERT INTO items (tag, label) VALUES (201, 'work')")
        await asyncio.sleep(1)
        await send_bundle(mesh, b, a)
        await asyncio.sleep(1)
        assert [row["label"] for row in mesh.rows(a)["items"]] == ["job"]
        await send_bundle(mesh, a, b)
        await actions.sync(mesh, a)
        assert await b.node.conflicts() == []

    assert play(history, schema=Schema(on_delete=("", "ON DELETE SET NULL", ""))).findings == []


@pytest.mark.parametrize("on_delete", ["ON DELETE SET NULL", "ON DELETE CASCADE"])
def test_a_new_child_follows_a_parent_whose_old_key_was_deleted_again(on_delete):
    async def history(mesh):
        a, b, c = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('work', 101)")
        await mesh.execute(a, "UPDATE labels SET name = 'job'")
        await mesh.execute(b, "INSERT INTO items (tag, label) VALUES (201, 'work')")
        await asyncio.sleep(1)
        await mesh.execute(c, "DELETE FROM labels")
        await asyncio.sleep(1)
        await send_bundle(mesh, c, b)
        await send_bundle(mesh, a, b)
        await actions.sync(mesh, a)
        rows = mesh.rows(b)
        assert ([row["name"] for row in rows["labels"]], [row["label"] for row in rows["items"]]) == (["job"], ["job"])

    assert play(history, schema=Schema(on_delete=("", on_delete, "")), devices=3).findings == []


def test_a_conflict_with_a_key_change_offers_only_the_edit():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag, title) VALUES ('work', 101, 'Milk')")
        await mesh.execute(a, "UPDATE labels SET name = 'job'")
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE labels SET note = 'Cold'")
        await actions.sync(mesh, a)
        await mesh.execute(a, "UPDATE labels SET title = 'Tea'")
        await actions.sync(mesh, a)
        (conflict,) = await b.node.conflicts()
        assert conflict.ours.value == {"note": "Cold"}
        async with b.isolated():
            await mesh.choose(b, conflict, conflict.ours)
        assert [(row["name"], row["title"], row["note"]) for row in mesh.rows(b)["labels"]] == [("job", "Tea", "Cold")]

    assert play(history).findings == []


async def restored_for_a_child(mesh):
    a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('work', 101)")
    await mesh.execute(a, "DELETE FROM labels")
    await mesh.execute(b, "INSERT INTO items (tag, label) VALUES (201, 'work')")
    await actions.sync(mesh, a)
    await mesh.execute(b, "DELETE FROM items")
    return a, b


async def moved_while_deleted(mesh):
    a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('home', 101)")
    await mesh.execute(a, "DELETE FROM labels")
    await mesh.execute(b, "UPDATE labels SET name = 'work'")
    await actions.sync(mesh, a)
    return a, b


def test_a_replaced_row_stays_listed_against_a_key_change_that_another_edit_has_outlived():
    async def history(mesh):
        a, b, c = await apart(mesh, "INSERT INTO labels (name, tag, note) VALUES ('work', 101, 'Urgent')")
        await mesh.execute(b, "REPLACE INTO labels (name, tag, extra) VALUES ('work', 101, 'Red')")
        await asyncio.sleep(1)
        await mesh.execute(a, "UPDATE labels SET name = 'job'")
        await asyncio.sleep(1)
        await mesh.execute(c, "UPDATE labels SET note = NULL")

    assert play(history, devices=3).findings == []


@pytest.mark.parametrize("outlive_delete", [restored_for_a_child, moved_while_deleted])
def test_a_delete_can_still_be_chosen_after_the_row_has_got_another_key(outlive_delete):
    async def history(mesh):
        a, b = await outlive_delete(mesh)
        await mesh.execute(b, "UPDATE labels SET name = 'job'")
        await actions.sync(mesh, a)
        ((device, conflict),) = [(each, conflict) for each in (a, b) for conflict in await each.node.conflicts()]
        async with device.isolated():
            await mesh.choose(device, conflict, conflict.ours if conflict.ours.value is None else conflict.theirs)
        await actions.sync(mesh, a)
        assert mesh.rows(a)["labels"] == []

    assert play(history).findings == []


def test_a_key_change_keeps_a_reference_that_shows_as_null_while_its_parent_is_hidden():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('home', 101)")
        await mesh.execute(a, "INSERT INTO lists (tag, code) VALUES (102, 'x')")
        await mesh.execute(b, "INSERT INTO lists (id, tag, code) VALUES (7, 103, 'x')")
        await mesh.execute(b, "INSERT INTO items (tag, list) VALUES (201, 7)")
        await actions.sync(mesh, a)
        assert mesh.rows(a)["items"][0]["list"] is None
        await mesh.execute(a, "UPDATE items SET id = -5")
        await actions.sync(mesh, a)
        await mesh.execute(a, "UPDATE lists SET code = 'y'")
        await actions.sync(mesh, a)
        assert [(row["id"], row["list"]) for row in mesh.rows(b)["items"]] == [(-5, 7)]

    assert play(history, schema=Schema(unique=("lists",), on_delete=("ON DELETE SET NULL", "", ""))).findings == []


def test_a_row_that_was_inserted_under_a_key_that_has_changed_is_listed_as_it_would_come_back():
    async def history(mesh):
        a, b, c = await apart(mesh, "INSERT INTO lists (tag) VALUES (100)")
        await mesh.execute(a, "INSERT INTO labels (name, tag, extra) VALUES ('home', 101, 'Blue')")
        await asyncio.sleep(1)
        await send_bundle(mesh, a, b)
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE labels SET name = 'house'")
        await asyncio.sleep(1)
        await mesh.execute(c, "INSERT INTO labels (name, tag, title) VALUES ('home', 101, 'Bread')")
        await actions.sync(mesh, a)
        (conflict,) = await c.node.conflicts()
        async with c.isolated():
            await mesh.choose(c, conflict, conflict.ours)

    assert play(history, devices=3).findings == []


def test_choosing_a_row_over_a_delete_that_missed_it_gives_the_listed_nulls_too():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('home', 101)")
        await mesh.execute(a, "DELETE FROM labels")
        await mesh.execute(b, "UPDATE labels SET name = 'work'")
        await actions.sync(mesh, a)
        await mesh.execute(a, "UPDATE labels SET note = 'Later'")
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        async with a.isolated():
            await mesh.choose(a, conflict, conflict.theirs)

    assert play(history).findings == []


def test_a_cell_that_was_cleared_before_a_key_change_is_listed_with_the_edits_after_it():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag, title) VALUES ('home', 101, 'Milk')")
        for device, change in ((a, "title = NULL"), (b, "name = 'work'"), (a, "note = 'Cold'")):
            await mesh.execute(device, f"UPDATE labels SET {change}")
            await asyncio.sleep(2)
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        async with a.isolated():
            await mesh.choose(a, conflict, conflict.ours)
        assert [(row["name"], row["title"], row["note"]) for row in mesh.rows(a)["labels"]] == [("work", None, "Cold")]

    assert play(history).findings == []


@pytest.mark.parametrize("chosen", ["house", "flat"])
def test_two_new_keys_of_a_row_with_a_unique_value_are_a_conflict(chosen):
    async def history(mesh):
        insert = "INSERT INTO labels (name, tag, code) VALUES ('home', 101, 'x')"
        a, b = await apart(mesh, insert, "INSERT INTO items (tag, label) VALUES (201, 'home')")
        for device, name in ((a, "house"), (b, "flat")):
            await mesh.execute(device, f"UPDATE labels SET name = '{name}'", f"UPDATE items SET label = '{name}'")
            await asyncio.sleep(1)
        await actions.sync(mesh, a)
        (conflict,) = (each for each in await a.node.conflicts() if each.kind == "duplicate")
        (card,) = await a.node.explain_conflicts([conflict.id])
        assert [side.fields[0].column for side in card.sides] == ["name", "name"]
        assert [each.unavailable for each in card.choices] == ["", "", ""]
        async with a.isolated():
            await mesh.choose(a, conflict, conflict.ours if chosen == "house" else conflict.theirs)
        await actions.sync(mesh, a)
        (item,), (label,) = mesh.rows(b)["items"], mesh.rows(b)["labels"]
        assert (item["label"], label["name"]) == (chosen, chosen)
        assert "duplicate" not in [each.kind for each in await b.node.conflicts()]

    assert play(history, schema=Schema(unique=("labels",))).findings == []


def test_a_delete_conflicts_with_an_undo_of_the_rows_key_change():
    async def history(mesh):
        a, b = await paired(mesh, "INSERT INTO lists (id, tag, title) VALUES (1, 101, 'Rent')")
        await asyncio.sleep(3)
        await mesh.execute(a, "UPDATE lists SET id = 9")
        await actions.sync(mesh, a)
        async with a.isolated():
            await mesh.undo(a, (await a.node.activity()).transactions[0])
            await mesh.execute(b, "DELETE FROM lists")
            await b.flush()
        await actions.sync(mesh, a)
        assert [each.key for each in await b.node.conflicts()] == [{"id": 1}]

    assert play(history).findings == []


def test_a_released_files_new_key_conflicts_with_another_devices():
    async def history(mesh):
        a, b = await paired(mesh, "INSERT INTO labels (name, tag, code) VALUES ('work', 101, 'x')")
        await actions.release(mesh, b, None)
        await mesh.execute(a, "UPDATE labels SET name = 'job'")
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE labels SET name = 'office'")
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        assert {conflict.ours.value["name"], conflict.theirs.value["name"]} == {"job", "office"}

    assert play(history, schema=Schema(unique=("labels",))).findings == []


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_delete_whose_id_a_released_file_has_reused_conflicts_with_a_key_change(has_arrived):
    async def history(mesh):
        a, b = await paired(mesh, "INSERT INTO items (id, tag) VALUES (1, 101), (2, 102)")
        await actions.release(mesh, b, None)
        if not has_arrived:
            mesh.cut(b)
        await mesh.execute(a, "UPDATE items SET id = 7 WHERE id = 2")
        await asyncio.sleep(1)
        await mesh.execute(b, "DELETE FROM items WHERE id = 2", "INSERT INTO items (id, tag) VALUES (2, 103)")
        await b.adopt()
        await b.flush()
        await actions.sync(mesh, a)
        assert [each.ours.value for each in await b.node.conflicts() if each.key == {"id": 7}] == [None]

    assert play(history).findings == []


@pytest.mark.parametrize("is_behind", [False, True])
def test_the_other_new_key_of_a_row_stays_listed_when_its_key_changes_again(monkeypatch, is_behind):
    rename = "UPDATE labels SET name = '{}'"

    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag, code) VALUES ('work', 101, 'x')")
        await mesh.execute(a, rename.format("job"))
        await asyncio.sleep(1)
        await mesh.execute(b, rename.format("office"))
        with monkeypatch.context() as patch:
            if is_behind:  # which keeps a new conflict unlisted
                patch.setattr(Arrivals, "observe", lambda self, *_: setattr(self, "is_behind", True))
            await mesh.connect([a, b])
            await asyncio.sleep(3)
            await mesh.execute(a, rename.format("career"))
            await asyncio.sleep(3)
        await actions.sync(mesh, a)
        (conflict,) = await a.node.conflicts()
        assert {conflict.ours.value["name"], conflict.theirs.value["name"]} == {"office", "career"}

    assert play(history, schema=Schema(unique=("labels",))).findings == []


def test_a_key_change_that_is_captured_after_another_has_arrived_is_a_conflict():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('work', 101)")
        await a.stop()
        with a.connect() as db:
            db.execute("PRAGMA journal_mode = DELETE")
        await a.start()
        await mesh.execute(b, "UPDATE labels SET name = 'office'")
        await asyncio.sleep(1)
        await mesh.execute(a, "UPDATE labels SET name = 'job'")
        with a.connect() as db:
            db.execute("BEGIN EXCLUSIVE")  # so that the node cannot read that write yet
            await send_bundle(mesh, b, a)
        await actions.sync(mesh, a)
        assert [each.key for each in await a.node.conflicts()] == [{"name": "job"}]

    assert play(history).findings == []


def test_giving_a_child_the_other_parent_with_its_id_conflicts_with_the_renumbering():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO lists (id, tag) VALUES (1, 100)", "INSERT INTO items (tag) VALUES (301)")
        await mesh.execute(b, "INSERT INTO lists (id, tag) VALUES (2, 101)")
        await asyncio.sleep(1)
        await mesh.execute(a, "INSERT INTO lists (id, tag) VALUES (2, 102)", "UPDATE items SET list = 2")
        await a.flush()
        await send_bundle(mesh, a, b)
        await b.flush()
        assert mesh.rows(b)["items"][0]["list"] is None  # its parent is hidden
        await send_bundle(mesh, b, a)
        await a.flush()
        await mesh.execute(b, "UPDATE items SET list = 2")

    assert play(history, "counted_ids", schema=Schema(on_delete=("ON DELETE SET NULL", "", ""))).findings == []
