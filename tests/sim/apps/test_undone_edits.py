"""An undo in an adopted file ends no conflict, and drops no value, that its user has not decided against."""

import asyncio

import pytest

from sim.apps.commands import put, revert
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


async def conflict_in_a_file(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v3'")
    await asyncio.sleep(1)
    await mesh.execute(b, "UPDATE t0 SET a = 'v4'")
    await act(mesh, a, "sync")


@pytest.mark.parametrize(
    ("statement", "undoer", "times"),
    [("DELETE FROM t0", 1, 1), ("DELETE FROM t0", 0, 1), ("DELETE FROM t0", 1, 3), ("UPDATE t0 SET a = 'v5'", 1, 1)],
    ids=["delete-undo", "delete-undone-elsewhere", "delete-undo-redo-undo", "edit-undo"],
)
def test_undoing_a_statement_leaves_an_earlier_conflict_open(statement, undoer, times):
    async def script(mesh):
        await conflict_in_a_file(mesh)
        device = mesh.members[undoer]
        await mesh.execute(mesh.members[1], statement)
        await act(mesh, device, "sync")
        for _ in range(times):
            await asyncio.sleep(2)
            latest = (await device.node.activity(limit=1)).transactions[0]
            assert await revert(mesh, device, transaction=latest.id)
            await act(mesh, device, "sync")
        for each in mesh.members:
            listed = [(x.column, {x.ours.value, x.theirs.value}) for x in await each.node.conflicts()]
            assert listed == [("a", {"v3", "v4"})]

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("selection", ["id", "by"])
def test_an_insert_is_not_undone_after_an_edit_in_a_column_that_this_file_lacks(selection):
    shown = []

    async def script(mesh):
        old, new = mesh.members
        await mesh.migrate(new)
        before = mesh.now_ms
        await asyncio.sleep(2)
        await mesh.execute(old, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, old, "sync")
        await asyncio.sleep(2)
        await mesh.execute(new, "UPDATE t0 SET extra = 'v2'")
        await act(mesh, old, "sync")
        own = next(each for each in (await old.node.activity("t0")).transactions if each.name == old.name)
        selections = {"id": {"transaction": own.id}, "by": {"to_ms": before, "by": old.name}}
        await revert(mesh, old, **selections[selection])
        await act(mesh, old, "sync")
        shown.append(([row["extra"] for row in mesh.rows(new)["t0"]], await new.node.conflicts()))

    outcome = play(script, "migrations", schema=Schema([Table("text", ("t0", "t0"))] * 2, [("add", "t0")]))
    assert (shown, outcome.findings) == ([(["v2"], [])], [])


def test_an_edit_is_undone_although_the_latest_event_only_carries_a_value_that_has_lost():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a, b) VALUES ('k', 'v1', 'v2')")
        await act(mesh, c, "sync", "cut")
        await mesh.migrate(a)
        await asyncio.sleep(3)
        await mesh.execute(c, "UPDATE t0 SET a = 'v3'")
        await asyncio.sleep(3)
        await mesh.execute(a, "UPDATE t0 SET title = 'v4', b = 'v5'")
        await act(mesh, a, "sync")
        edit = (await a.node.activity(limit=1)).transactions[0]
        await act(mesh, b, "migrate", "sync")  # its migration moves v3 to `title`, where it loses to v4
        assert await revert(mesh, a, transaction=edit.id)
        assert [row["b"] for row in mesh.rows(a)["t0"]] == ["v2"]

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")])
    assert play(script, "migrations", schema=schema, devices=3).findings == []


def test_undoing_an_insert_keeps_a_large_value_that_the_device_cannot_list():
    async def script(mesh):
        old, new = mesh.members
        await act(mesh, old, "fill_quota")
        await act(mesh, new, "migrate")
        await asyncio.sleep(3)
        await mesh.execute(new, f"INSERT INTO t0 (id, a, extra) VALUES ('k', 'v1', '{'v2':.<7000}')")
        await asyncio.sleep(5)
        assert await revert(mesh, old, transaction=(await old.node.activity(limit=1)).transactions[0].id)

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("add", "t0")])
    assert play(script, "migrations", "blobs", schema=schema).findings == []


def test_a_put_over_a_deleted_row_leaves_the_conflict_in_a_column_that_the_device_lacks():
    async def script(mesh):
        old, editor, deleter = mesh.members
        await mesh.execute(old, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, old, "sync")
        for device in (editor, deleter):
            await act(mesh, device, "migrate", "sync")
        await act(mesh, editor, "cut")
        await mesh.execute(editor, "UPDATE t0 SET extra = 'v2'")
        await asyncio.sleep(1)
        await mesh.execute(deleter, "DELETE FROM t0")
        await act(mesh, old, "sync")
        assert await put(mesh, old, "t0", "k", "b", "v3")

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("add", "t0")])
    assert play(script, "migrations", schema=schema, devices=3).findings == []
