"""A reader whose application writes to the file, or migrates it."""

import asyncio

import pytest

from meshnode.errors import BehindError
from sim.apps.profiles import Profile
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("edit", "undo"),
    [
        ("UPDATE t0 SET b = 'v2'", "UPDATE t0 SET b = NULL"),
        ("INSERT INTO t0 (id) VALUES ('new')", "DELETE FROM t0 WHERE id = 'new'"),
        ("DELETE FROM t0", None),
    ],
)
def test_wait_fails_until_the_edit_is_undone_or_the_device_may_write(edit, undo):
    async def script(mesh):
        a, reader = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync")
        await mesh.execute(reader, edit)
        result = await reader.node.wait(timeout_s=300)
        assert not result.complete
        assert "has edits that do not sync, because this device may not write" in result.reason
        with pytest.raises(BehindError, match="may not write"):
            await reader.node.wait_synced()
        if undo:
            await mesh.execute(reader, undo)
        else:
            await a.node.set_role("b", "member")
            await act(mesh, a, "sync")
        result = await reader.node.wait(timeout_s=300)
        assert (result.complete, result.warnings) == (True, [])

    assert play(script, "reader", schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("when_closed", [False, True])
def test_a_migrated_value_does_not_stay_in_a_row_that_was_inserted_again(when_closed):
    async def script(mesh):
        a, _ = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "migrate")
        for statement in ("DELETE FROM t0", "INSERT INTO t0 (id, tag) VALUES ('k', 'v2')"):
            await mesh.execute(a, statement)
            await asyncio.sleep(3)

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("derive", "t0")], profile=Profile(when_closed=when_closed))
    assert play(script, "reader", "migrations", schema=schema).findings == []


def test_a_reader_that_is_installed_offline_gets_the_starter_rows_of_the_mesh():
    async def script(mesh):
        a, reader = mesh.devices
        await mesh.starter_rows.change(a, "rename", "label", "todo")
        await mesh.starter_rows.change(a, "delete", "lane", "done")
        mesh.cut(reader)
        await mesh.join(reader)
        await mesh.connect(mesh.members)
        result = await reader.node.wait(timeout_s=300)
        assert result.complete, result.reason

    assert play(script, "reader", "late_join", "database", "starter_rows").findings == []


def test_a_readers_starter_row_yields_to_a_twin_that_was_both_deleted_and_edited():
    async def script(mesh):
        a, b, reader = mesh.devices
        await act(mesh, a, "sync", "cut")
        for device, action in ((a, "delete"), (b, "rename")):
            await mesh.starter_rows.change(device, action, "lane", "todo")
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        mesh.cut(reader)
        await mesh.join(reader)
        await mesh.connect(mesh.members)
        result = await reader.node.wait(timeout_s=30)
        assert result.complete, result.reason

    assert play(script, "reader", "late_join", "database", "starter_rows", devices=3).findings == []


def test_a_migrated_row_gets_updates_although_its_dangling_reference_has_got_a_parent():
    async def script(mesh):
        a, reader = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag, a, r0) VALUES (1, 'v1', 'v2', 7)")
        await act(mesh, a, "sync")
        async with mesh.deciding(a):  # unlike the application's insert, this leaves the child as it is
            await a.node.put("t0", {"id": 7}, {"w": 1})
        await act(mesh, a, "sync", "migrate")
        await mesh.execute(a, "UPDATE t1 SET a = 'v3'")
        await act(mesh, a, "sync")
        await act(mesh, reader, "migrate")
        await mesh.execute(a, "UPDATE t1 SET b = 'v4'")
        await mesh.wait()
        assert [(row["a"], row["b"]) for row in mesh.rows(reader)["t1"]] == [("v3", "v4")]

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("derive", "t1")])
    assert play(script, "reader", "database", "migrations", "dangling", schema=schema).findings == []


@pytest.mark.parametrize("features", [("database",), ()], ids=["declared", "undeclared"])
def test_a_readers_result_gives_way_if_the_writer_was_hiding_the_row(features):
    async def script(mesh):
        a, b, reader = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('j', 'v1'), ('k', 'v2')")
        await act(mesh, a, "sync")
        await act(mesh, reader, "cut", "migrate")
        mesh.cut(a)
        for device, key in ((a, "j"), (b, "k")):
            await mesh.execute(device, f"UPDATE t0 SET u = 'x' WHERE id = '{key}'")
            await asyncio.sleep(1)
        await mesh.connect([a, b])
        await asyncio.sleep(3)
        for device in (a, b):
            await act(mesh, device, "migrate")
        await mesh.execute(a, "UPDATE t0 SET u = NULL")
        await asyncio.sleep(3)
        await act(mesh, a, "sync")
        assert [(row["id"], row["label"]) for row in mesh.rows(reader)["t0"]] == [("j", "of v1"), ("k", None)]

    schema = Schema([Table("text", ("t0", "t0"), uniques=("(u)",))] * 2, [("derive", "t0")])
    assert play(script, "reader", "migrations", *features, schema=schema, devices=3).findings == []


def test_a_reader_keeps_its_results_in_a_column_that_the_writers_lack():
    async def script(mesh):
        a, reader = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('j', 'v1'), ('k', 'v2')")
        await act(mesh, a, "sync")
        with reader.connect() as db:
            db.executescript("BEGIN; ALTER TABLE t0 ADD plugin; UPDATE t0 SET plugin = id; COMMIT")
        await act(mesh, reader, "migrate")
        await act(mesh, a, "migrate")
        await asyncio.sleep(10)
        assert [row["plugin"] for row in mesh.rows(reader)["t0"]] == ["j", "k"]
        with reader.connect() as db:
            db.execute("ALTER TABLE t0 DROP plugin")  # so that the files end equal

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("derive", "t0")])
    assert play(script, "reader", "migrations", schema=schema).findings == []
