"""Histories in which a store is set back, while the application's file has writes that are not signed."""

import asyncio
import shutil
import sqlite3
from contextlib import closing

import pytest

import meshnode
from meshnode.home.directory import Home
from meshnode.node.local import open_local
from meshnode.recovery.integrity.repair_service import repair_home
from sim.apps.actions import heal
from sim.apps.commands import choose
from sim.apps.scenarios import SCHEMA, TEXT_KEYS, act, play

pytestmark = pytest.mark.slow


async def back_up_with_an_unsigned_write(mesh, device):
    await mesh.execute(device, "INSERT INTO t0 (id, a) VALUES ('k', 'v1'), ('other', NULL)")
    await act(mesh, device, "sync")
    await device.stop()
    await mesh.execute(device, "UPDATE t0 SET b = 'unsigned' WHERE id = 'other'")
    await asyncio.to_thread(meshnode.backup, device.backup, device.home)
    await act(mesh, device, "copy_file", "sync")


async def lose_disk(mesh, device):
    await act(mesh, device, "sync", "cut")
    await device.lose_home()
    device.file.unlink()


@pytest.mark.parametrize("write", ["UPDATE t0 SET a = 'v3' WHERE id = 'k'", "DELETE FROM t0 WHERE id = 'k'"])
@pytest.mark.parametrize("writes_first", [False, True], ids=["after the restore", "before the restore"])
def test_a_write_that_is_signed_with_one_from_the_backup_does_not_replace_lost_writes(write, writes_first):
    async def script(mesh):
        a, _ = mesh.members
        await back_up_with_an_unsigned_write(mesh, a)
        await mesh.execute(a, "UPDATE t0 SET a = 'v2' WHERE id = 'k'")
        await lose_disk(mesh, a)
        if writes_first:
            a.file.write_bytes(a.file_copy)
            await mesh.execute(a, write)
            await act(mesh, a, "copy_file", "pause")
            a.file.unlink()
        await asyncio.to_thread(meshnode.restore, a.backup, a.home)
        if writes_first:
            a.file.write_bytes(a.file_copy)
        else:
            await mesh.execute(a, write)
        await a.start()

    assert play(script, schema=TEXT_KEYS).findings == []


def test_lost_writes_still_replace_those_from_before_the_backup():
    async def script(mesh):
        a, _ = mesh.members
        await back_up_with_an_unsigned_write(mesh, a)
        await mesh.execute(a, "DELETE FROM t0 WHERE id = 'k'", "UPDATE t0 SET b = 'v2'")
        await lose_disk(mesh, a)
        await asyncio.to_thread(meshnode.restore, a.backup, a.home)
        await a.start()
        await act(mesh, a, "sync")
        assert await a.node.conflicts() == []

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("loss", ["rebuild", "restore"])
def test_a_row_that_was_deleted_after_a_forgotten_release_returns_with_a_conflict(loss):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1'), (2, 'v2')")
        await act(mesh, b, "sync", "back_up", "release")
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 1")
        await asyncio.sleep(1)
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (3, 'v3')")
        if loss == "rebuild":
            await act(mesh, b, "rebuild")
        else:
            await b.lose_home()
            await asyncio.to_thread(meshnode.restore, b.backup, b.home)
        await heal(mesh)
        await act(mesh, b, "sync")
        (conflict,) = await b.node.conflicts()
        await b.node.resolve_conflict(conflict.id, prefer=conflict.ours.site)
        await act(mesh, b, "sync")
        assert [row["id"] for row in mesh.rows(a)["t0"]] == [2, 3]

    assert play(script).findings == []


def test_a_released_file_is_not_compared_with_the_positions_of_a_rebuilt_log():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id, a) VALUES (1, 'v1'), (2, 'v2')")
        await act(mesh, b, "sync", "release")
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 1")
        await b.stop()
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES (3), (4), (5)")  # these arrive before b's own rows
        home = Home(b.home)
        with closing(sqlite3.connect(home.database_path)) as db:
            db.execute("DROP TABLE meshnode_log")
        await repair_home(home, lambda: open_local(home, writing=True))
        await heal(mesh)
        await act(mesh, b, "sync")
        assert [each.key for each in await b.node.conflicts()] == [{"id": 1}]

    assert play(script).findings == []


@pytest.mark.parametrize("schema", [SCHEMA, TEXT_KEYS], ids=["rowid", "text"])
def test_a_deleted_row_that_only_an_absent_member_has_returns_with_a_conflict(schema):
    async def script(mesh):
        a, b, c = mesh.members
        mesh.cut(c)
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
        await act(mesh, a, "pause", "cut")
        await b.stop()
        await mesh.execute(b, "DELETE FROM t0")
        await act(mesh, b, "rebuild")
        await mesh.connect([b, c])
        await asyncio.sleep(10)
        await act(mesh, b, "sync")
        (conflict,) = await b.node.conflicts()
        assert (conflict.ours.value, conflict.theirs.value["a"]) == (None, "v1")

    assert play(script, devices=3, schema=schema).findings == []


@pytest.mark.parametrize(("is_own", "clock_error_ms"), [(False, 0), (True, 0), (False, -120_000)])
def test_a_value_that_was_cleared_without_a_base_returns_with_a_conflict(is_own, clock_error_ms):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES ('k')")
        await act(mesh, b, "sync")
        await mesh.execute(b if is_own else a, "UPDATE t0 SET a = 'v1'")
        await act(mesh, b, "sync")
        mesh.sandbox.clock_errors_ms[b.home] = clock_error_ms
        await act(mesh, b, "cut", "rebuild")
        await mesh.execute(b, "UPDATE t0 SET a = NULL")
        await mesh.execute(a, "UPDATE t0 SET b = 'v2'")
        await heal(mesh)
        await act(mesh, b, "sync")
        (conflict,) = (each for each in await b.node.conflicts() if each.column == "a")
        await b.node.resolve_conflict(conflict.id, prefer="b")
        await act(mesh, b, "sync")
        assert [(row["a"], row["b"]) for row in mesh.rows(a)["t0"]] == [(None, "v2")]

    assert play(script, schema=TEXT_KEYS).findings == []


EDIT, DELETE = "UPDATE t0 SET a = '{}' WHERE id = 'k'", "DELETE FROM t0 WHERE id = 'k'"


@pytest.mark.parametrize(("lost", "new"), [(EDIT, EDIT), (EDIT, DELETE), (DELETE, EDIT)])
def test_a_home_that_is_copied_back_does_not_replace_its_lost_writes(tmp_path, lost, new):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a, b) VALUES ('k', 'v1', 'v2')")
        await act(mesh, a, "sync", "copy_file")
        await a.stop()
        shutil.copytree(a.home, tmp_path / "copy")
        await mesh.execute(a, lost.format("v3"))
        await lose_disk(mesh, a)
        shutil.copytree(tmp_path / "copy", a.home)
        a.file.write_bytes(a.file_copy)
        await a.start()
        await mesh.execute(a, new.format("v4"))
        await act(mesh, a, "pause", "sync")
        assert [len(await each.node.conflicts()) for each in (a, b)] == [1, 1]
        if lost == DELETE:
            (conflict,) = await b.node.conflicts()
            await b.node.resolve_conflict(conflict.id, prefer="a")
            await act(mesh, b, "sync")
            assert [(row["a"], row["b"]) for row in mesh.rows(a)["t0"]] == [("v4", "v2")]

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("chooser", [0, 1], ids=["on the deleter", "on the editor"])
def test_a_row_without_a_base_that_loses_to_a_delete_is_restored_as_the_file_had_it(chooser):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a, b, w) VALUES ('k', 'v1', 'v2', 1)")
        await act(mesh, a, "sync")
        await mesh.execute(a, "UPDATE t0 SET w = 2")
        await act(mesh, b, "sync", "cut")
        await b.stop()
        await mesh.execute(b, "UPDATE t0 SET a = 'v3', b = NULL, w = 1")
        await asyncio.sleep(1)
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, b, "rebuild", "sync")
        device = mesh.members[chooser]
        (conflict,) = await device.node.conflicts()
        await choose(mesh, device, conflict, "b")
        await act(mesh, b, "sync")
        assert [(row["a"], row["b"], row["w"]) for row in mesh.rows(a)["t0"]] == [("v3", None, 1)]

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_write_after_a_restore_to_before_a_migration_does_not_wait_for_that_migration():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "sync", "back_up", "migrate")
        await asyncio.sleep(5)
        await a.lose_home()
        await a.until_closed()
        a.file.unlink()
        await asyncio.to_thread(meshnode.restore, a.backup, a.home)
        await a.start()
        await asyncio.sleep(5)  # b sends back the record of the migration
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (1, 'v1')")
        assert await mesh.wait() == ""
        assert [row["tag"] for row in mesh.rows(b)["t1"]] == ["v1"]

    assert play(script, "migrations").findings == []
