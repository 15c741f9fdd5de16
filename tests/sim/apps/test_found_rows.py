"""Histories in which a file is matched with the store again, because it was released or its base was lost."""

import asyncio

import pytest

from sim.apps.actions import heal
from sim.apps.commands import put
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("first", ["'v0'", "NULL"], ids=["inserted", "written later"])
def test_a_cell_that_was_cleared_in_a_file_without_a_base_is_a_conflict(first):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, f"INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', {first})")
        await act(mesh, a, "sync")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
        await act(mesh, b, "sync", "release", "rebuild")
        await mesh.execute(b, "UPDATE t0 SET a = NULL")

    assert play(script).findings == []


def test_two_rows_with_one_id_and_one_equal_text_stay_apart_after_a_rebuild():
    async def script(mesh):
        a, b = mesh.members
        mesh.sandbox.clock_errors_ms[b.home] = 120_000  # so that a's row seems older than b's last checkout
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v0')")
        await act(mesh, b, "sync")
        await b.stop()
        await mesh.execute(a, "INSERT INTO t1 (id, tag, a, u) VALUES (2, 'v1', 'v2', 'X')")
        await mesh.execute(b, "INSERT INTO t1 (id, tag, a, u) VALUES (2, 'v3', 'v4', 'X')")
        await act(mesh, b, "rebuild")

    assert play(script).findings == []


def test_a_row_whose_insert_was_lost_with_the_store_stays_apart_from_another_with_its_id():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v0')")
        await act(mesh, b, "sync", "cut")
        await mesh.execute(a, "INSERT INTO t1 (id, tag, a) VALUES (2, 'v1', 'v2')")
        await mesh.execute(b, "INSERT INTO t1 (id, tag, a) VALUES (2, 'v3', 'v4')")
        await put(mesh, b, "t0", 1, "a", mesh.history.issue("v5"))  # its checkout clears the note
        await b.flush()
        await act(mesh, b, "rebuild")

    assert play(script).findings == []


def test_an_inserted_row_stays_apart_from_one_that_another_device_has_found_since():
    async def script(mesh):
        a, b, _ = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v0')")
        await act(mesh, a, "sync", "release")
        await act(mesh, b, "cut", "rebuild")
        await mesh.execute(b, "INSERT INTO t1 (id, tag, a) VALUES (2, 'v3', 'v4')")
        await mesh.execute(a, "INSERT INTO t1 (id, tag, a) VALUES (2, 'v1', 'v2')")
        await act(mesh, a, "rebuild", "release")
        await asyncio.sleep(70)  # longer than the dial backoff

    assert play(script, devices=3).findings == []


def test_a_restored_row_that_was_compacted_is_not_matched_with_a_later_one_under_its_id():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
        await act(mesh, a, "sync", "copy_file")
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, a, "sync")
        await mesh.execute(b, "INSERT INTO t0 (id, tag, b) VALUES (1, 'v3', 'v4')")
        await act(mesh, a, "sync", "days_pass", "sync", "compact", "put_file_back", "sync")
        assert [each.column for each in await a.node.conflicts() if each.column] == []

    assert play(script, "compaction", "history_days").findings == []


def test_a_write_that_arrives_while_the_file_is_released_is_a_conflict():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, b, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
        await act(mesh, a, "release")
        await mesh.connect([a, b])
        await asyncio.sleep(70)  # longer than the dial backoff
        await heal(mesh)
        await act(mesh, a, "sync")
        assert [(each.ours.value, each.theirs.value) for each in await a.node.conflicts()] == [("v2", "v3")]

    assert play(script, schema=TEXT_KEYS).findings == []


def test_an_edit_of_a_restored_file_is_signed_although_a_newer_version_has_written_the_cell_later():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "copy_file", "migrate")
        await act(mesh, b, "migrate", "sync")
        await mesh.execute(b, "UPDATE t0 SET a = 'v2'")
        await act(mesh, a, "sync")
        mesh.sandbox.clock_errors_ms[a.home] = -120_000
        await act(mesh, a, "put_file_back")
        await mesh.execute(a, "UPDATE t0 SET a = 'v3'")
        await act(mesh, a, "put_file_back", "pause", "migrate")

    assert play(script).findings == []


def test_a_file_that_goes_back_before_a_rename_keeps_an_edit_under_the_former_name():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', 'v2')")
        await act(mesh, b, "sync", "migrate", "copy_file", "migrate")
        await mesh.execute(a, "UPDATE t0 SET a = 'v3'")
        await asyncio.sleep(1)
        await act(mesh, b, "put_file_back")

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("add", "t1"), ("rename", "t0")])
    assert play(script, "migrations", schema=schema).findings == []


def test_a_cleared_cell_is_a_conflict_if_its_row_is_signed_again_before_the_former_value_arrives():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(c, "INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', 'v2')")
        await act(mesh, a, "sync")
        await act(mesh, c, "cut")
        await mesh.execute(a, "UPDATE t0 SET a = NULL")
        await act(mesh, a, "pause", "cut", "rebuild")
        await act(mesh, b, "cut", "rebuild")
        await mesh.connect([a, b])
        await asyncio.sleep(70)  # longer than the dial backoff

    assert play(script, schema=TEXT_KEYS, devices=3).findings == []


def test_the_nulls_of_a_row_that_never_synced_do_not_replace_values_when_its_file_is_put_back():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, "INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', 'v2')")
        await a.stop()
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES ('k')")
        await act(mesh, a, "copy_file")
        await mesh.execute(a, "DELETE FROM t0", "INSERT INTO t1 (id) VALUES ('m')")
        await a.start()
        await act(mesh, a, "pause", "put_file_back")
        await asyncio.sleep(10)
        await act(mesh, a, "sync")
        assert [row["a"] for row in mesh.rows(a)["t0"]] == ["v2"]

    assert play(script, schema=TEXT_KEYS).findings == []
