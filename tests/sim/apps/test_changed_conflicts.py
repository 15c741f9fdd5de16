"""Histories in which a row with a conflict is deleted, inserted again or repaired."""

import asyncio

import pytest

from sim.apps.actions import send_bundle
from sim.apps.commands import choose
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow
SCHEMA = Schema([Table("text", ("t0", "t0"), has_check=True)] * 2, [("convert", "t0")])


async def choosing_a_delete_clears_other_losers(mesh):
    a, b = mesh.members
    await act(mesh, a, "cut")
    await mesh.execute(a, "INSERT INTO t0 (id, tag, w) VALUES ('k', 'v1', 1)")
    for sql in ("INSERT INTO t0 (id) VALUES ('k')", "DELETE FROM t0", "INSERT INTO t0 (id, tag) VALUES ('k', 'v2')"):
        await mesh.execute(b, sql)
        await b.flush()
    await act(mesh, a, "sync")
    (on_row,) = (each for each in await b.node.conflicts() if each.column is None)
    await choose(mesh, b, on_row, "b")


async def edit_of_a_row_that_was_inserted_again_unseen(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, w) VALUES ('k', 1)")
    await act(mesh, a, "sync", "migrate")  # a's further writes wait in b's store
    for sql in ("DELETE FROM t0", "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')"):
        await mesh.execute(a, sql)
        await asyncio.sleep(3)
    await mesh.execute(b, "UPDATE t0 SET w = 2")
    await asyncio.sleep(3)
    assert [(each.ours.value, each.theirs.value) for each in await a.node.conflicts()] == [(None, {"w": 2})]


async def chosen_values_make_the_restored_row_invalid(mesh):
    a, b = mesh.members
    await act(mesh, a, "cut")
    await mesh.execute(a, "INSERT INTO t0 (id, tag, lo, hi) VALUES ('k', 'v1', 1, 2)")
    await mesh.execute(b, "INSERT INTO t0 (id, tag, lo, hi) VALUES ('k', 'v2', 1, 9)")
    await act(mesh, a, "sync")
    for sql in ("UPDATE t0 SET lo = 5", "DELETE FROM t0"):
        await mesh.execute(b, sql)
        await act(mesh, a, "sync")
    (conflict,) = await b.node.conflicts()
    await choose(mesh, b, conflict, "a")
    await act(mesh, a, "sync")
    for device in (a, b):  # the repair shows the row again, and lists the chosen value that it has displaced
        assert [(row["tag"], row["lo"], row["hi"]) for row in mesh.rows(device)["t0"]] == [("v1", 5, 9)]
        assert [{each.ours.value, each.theirs.value} for each in await device.node.conflicts()] == [{2, 9}]


async def store_lost_after_repairing_an_invalid_row(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, lo, hi) VALUES ('k', 0, 90)")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, f"UPDATE t0 SET hi = {mesh.history.issue(20)}")
    await mesh.execute(b, f"UPDATE t0 SET lo = {mesh.history.issue(50)}")
    await act(mesh, b, "sync", "rebuild", "sync")
    for device in (a, b):
        assert [(each.kind, {each.ours.value, each.theirs.value}) for each in await device.node.conflicts()] == [
            ("write", {20, 90})
        ]


async def restored_file_has_a_row_that_is_hidden(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
    await act(mesh, a, "sync", "copy_file", "cut")
    await mesh.execute(a, "DELETE FROM t0")
    await mesh.execute(b, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(b, "INSERT INTO t0 (id) VALUES ('other')")
    await act(mesh, a, "sync", "put_file_back", "sync")
    assert {each.kind: each.value for each in await a.node.conflicts()} == {"incomplete": None, "value": None}


async def released_file_edits_a_row_that_is_incomplete(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
    await act(mesh, b, "sync", "release")
    mesh.cut(a)
    await mesh.execute(c, "DELETE FROM t0")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(b, "UPDATE t0 SET b = 'v3'")
    await act(mesh, a, "sync")


def test_every_device_lists_a_lost_edit_of_an_incomplete_row():
    assert play(released_file_edits_a_row_that_is_incomplete, devices=3, schema=SCHEMA).findings == []


@pytest.mark.parametrize(
    "script",
    [
        choosing_a_delete_clears_other_losers,
        edit_of_a_row_that_was_inserted_again_unseen,
        chosen_values_make_the_restored_row_invalid,
        store_lost_after_repairing_an_invalid_row,
        restored_file_has_a_row_that_is_hidden,
    ],
)
def test_the_history_passes(script):
    assert play(script, "migrations", schema=SCHEMA).findings == []


@pytest.mark.parametrize("prefer", ["a", "b"])
def test_deciding_one_column_leaves_the_conflict_about_another(prefer):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES (1)")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET w = 1, a = 'v1'")
        await mesh.execute(b, "UPDATE t0 SET w = 2, a = 'v2'")
        await act(mesh, a, "sync")
        (conflict,) = (each for each in await a.node.conflicts() if each.column == "w")
        await choose(mesh, b, conflict, prefer)
        await act(mesh, a, "sync")
        assert [each.column for each in await a.node.conflicts()] == ["a"]

    assert play(script).findings == []


async def orphan_whose_parent_is_deleted_again(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await act(mesh, b, "cut")
    await mesh.execute(c, "INSERT INTO t1 (tag, r0) VALUES ('v2', 1)")
    await mesh.execute(b, "DELETE FROM t0")
    await mesh.connect([b, c])
    await asyncio.sleep(10)
    assert await b.node.conflicts()
    await mesh.execute(a, "DELETE FROM t0")
    await act(mesh, a, "sync")
    (conflict,) = await b.node.conflicts()
    assert {conflict.ours.name, conflict.theirs.name} == {"a", "c"}


def test_an_orphan_conflict_names_the_latest_delete():
    assert play(orphan_whose_parent_is_deleted_again, devices=3).findings == []


async def insert_that_arrives_after_a_later_one(mesh):
    a, b = mesh.members
    await act(mesh, a, "sync", "cut")
    for statement in ("INSERT INTO t0 (id) VALUES ('k')", "DELETE FROM t0"):
        await mesh.execute(a, statement)
        await a.flush()
    async for _ in a.node.export_events(mesh.folder / "delete"):
        pass
    for device, value in ((a, "v1"), (b, "v2")):
        await mesh.execute(device, f"INSERT INTO t0 (id, a) VALUES ('k', '{value}')")
        await device.flush()
    async for _ in b.node.import_events(mesh.folder / "delete"):
        pass
    await b.flush()
    assert mesh.rows(b)["t0"] == []


def test_an_insert_that_loses_every_cell_still_makes_a_deleted_row_whole():
    assert play(insert_that_arrives_after_a_later_one, schema=TEXT_KEYS).findings == []


def test_a_choice_replaces_the_value_in_the_file_while_the_rows_parent_waits_for_a_large_value():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        for device, value in ((a, "v2"), (b, "v3")):
            await mesh.execute(device, f"UPDATE t0 SET b = '{value}'")
            await asyncio.sleep(1)
        await act(mesh, a, "sync", "fill_quota")
        await mesh.execute(a, "UPDATE t0 SET b = 'v4'")
        large = mesh.history.issue("x" * 2 * PAYLOAD_BYTES)
        await mesh.execute(b, f"INSERT INTO t0 (id, a) VALUES (2, '{large}')", "UPDATE t0 SET r0 = 2 WHERE id = 1")
        await asyncio.sleep(3)
        (conflict,) = await mesh.conflicts(a)
        await choose(mesh, a, conflict, "b")
        assert [row["b"] for row in mesh.rows(a)["t0"]] == ["v4"]

    assert play(script).findings == []


def test_a_choice_that_restores_a_row_replaces_nothing_in_the_row_that_has_taken_its_id():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES (1), (2), (3)")
        await act(mesh, a, "sync", "cut")
        mesh.cut(b)
        for device, statement in ((a, "UPDATE t0 SET b = 'v1'"), (c, "DELETE FROM t0"), (b, "UPDATE t0 SET b = 'v2'")):
            await mesh.execute(device, f"{statement} WHERE id = 1")
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        await mesh.execute(a, "INSERT INTO t0 (id, tag, b) VALUES (1, 'v3', 'v4')")
        await asyncio.sleep(1)
        (conflict,) = (each for each in await mesh.conflicts(a) if each.column == "b")
        await choose(mesh, a, conflict, "a")
        await act(mesh, a, "sync")
        assert sorted(row["b"] for row in mesh.rows(a)["t0"] if row["b"]) == ["v1", "v4"]

    assert play(script, devices=3).findings == []


def test_a_cleared_cell_stays_listed_when_another_edit_of_its_author_outlives_a_delete():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, b) VALUES ('k', 'v1', 'v2')")
        for first, second in (
            ((a, "UPDATE t0 SET b = NULL"), (b, "UPDATE t0 SET b = 'v3'")),
            ((b, "DELETE FROM t0"), (a, "UPDATE t0 SET a = 'v4'")),
        ):
            await act(mesh, a, "sync", "cut")
            for device, statement in (first, second):
                await mesh.execute(device, statement)
                await asyncio.sleep(1)
        await act(mesh, a, "sync")
        (conflict,) = await a.node.conflicts()
        assert conflict.ours.value == {"a": "v4", "b": None}

    assert play(script, schema=TEXT_KEYS).findings == []


def test_two_edits_that_bring_back_the_same_row_are_listed_once_although_one_has_cleared_a_cell():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a, b, w) VALUES ('k', 'v1', 'v2', 1)")
        await act(mesh, a, "sync", "cut")
        await act(mesh, b, "cut")
        for device, statement in [
            (a, "UPDATE t0 SET a = 'v3', b = NULL, lo = 1, hi = 2"),
            (b, "DELETE FROM t0"),
            (c, "UPDATE t0 SET w = NULL"),
        ]:
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        assert len(await a.node.conflicts()) == 1

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


def test_the_oracle_follows_a_chosen_edit_to_a_new_key_at_which_another_tag_has_won():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('old', 'v1')")
        await act(mesh, a, "sync", "cut")
        for device, statement in [
            (b, "UPDATE t0 SET a = 'v2'"),
            (a, "UPDATE t0 SET tag = 'v3'"),
            (a, "UPDATE t0 SET id = 'new'"),
            (b, "INSERT INTO t0 (id, tag) VALUES ('new', 'v4')"),
        ]:
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        assert [(row["id"], row["tag"]) for row in mesh.rows(a)["t0"]] == [("new", "v4")]
        assert ({"id": "old"}, None) in [(each.key, each.column) for each in await a.node.conflicts()]

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_delete_is_in_conflict_with_each_edit_of_other_columns():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, b, "sync", "cut")
        for edit in ("a = 'v2'", "b = 'v3'"):
            await mesh.execute(b, f"UPDATE t0 SET {edit}")
            await b.flush()
        await asyncio.sleep(1)
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, a, "sync")
        assert {value for each in await a.node.conflicts() for value in each.theirs.value.values()} == {"v2", "v3"}

    assert play(script, schema=TEXT_KEYS).findings == []


def test_inserting_a_key_again_keeps_the_edit_that_lost_to_its_delete():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, b, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
        await asyncio.sleep(1)
        await mesh.execute(b, "DELETE FROM t0")
        await asyncio.sleep(1)
        await send_bundle(mesh, b, a)
        await a.flush()
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v3')")
        await act(mesh, a, "sync")
        assert {"a": "v2"} in [side.value for each in await b.node.conflicts() for side in (each.ours, each.theirs)]

    assert play(script, schema=TEXT_KEYS).findings == []
