"""Histories after which every device must list the same conflicts, and be able to resolve them."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from support.evicted import evict_all_as_0_5_0

from sim.apps.commands import choose, put
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow

RENAMING = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")])
EDIT, OTHER_EDIT, DELETE = "UPDATE t0 SET a = 'v3'", "UPDATE t0 SET a = 'v4'", "DELETE FROM t0"


def test_wait_does_not_succeed_before_a_member_was_asked_for_a_deleted_row():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, b, "sync", "release")
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, a, "sync", "compact")
        await mesh.execute(b, "UPDATE t0 SET b = 'v2'")
        await act(mesh, b, "release")
        assert (await b.node.wait(timeout_s=3)).complete
        await b.stop()
        await asyncio.sleep(1)
        assert "deleted rows" in (await a.node.wait(timeout_s=0)).reason

    assert play(script, schema=TEXT_KEYS).findings == []


def test_every_device_lists_a_delete_that_is_signed_after_a_later_edit():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id, a, b) VALUES ('k', 'v1', 'v2')")
        await act(mesh, a, "sync", "cut", "rebuild")
        await mesh.execute(a, "DELETE FROM t0")
        await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
        await act(mesh, a, "sync")
        (conflict,) = await b.node.conflicts()
        assert [each.id for each in await a.node.conflicts()] == [conflict.id]
        async with mesh.deciding(b):
            await b.node.resolve_conflict(conflict.id, prefer="b")
        await mesh.wait()
        assert await a.node.conflicts() == []
        assert [(row["a"], row["b"]) for row in mesh.rows(a)["t0"]] == [("v3", "v2")]

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_choice_follows_a_rename_in_a_released_file():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await mesh.execute(b, "INSERT INTO t0 (id, a) VALUES ('k', 'v2')")
        await act(mesh, a, "sync", "release", "migrate", "release", "sync")
        (conflict,) = await a.node.conflicts()
        async with a.undone():
            await a.node.resolve_conflict(conflict.id, prefer="a")
            await a.flush()
            assert mesh.rows(a)["t0"][0]["title"] == "v1"

    assert play(script, "migrations", schema=RENAMING).findings == []


def test_a_member_with_every_column_of_a_deleted_row_completes_it_after_a_full_eviction():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, w) VALUES ('p', 1)")
        await act(mesh, a, "sync")
        await evict_all_as_0_5_0(b.node, "t0", mesh.now_ms)
        columns = "id, tag, a, b, price, u, w, r0, r1"
        await mesh.execute(b, f"INSERT INTO t0 ({columns}) VALUES ('k', 'v1', 'v2', 'v3', 40, 'x', 1, 'p', 'p')")
        await act(mesh, a, "sync")
        await evict_all_as_0_5_0(a.node, "t0", mesh.now_ms)
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 'k'")
        await mesh.execute(a, "UPDATE t0 SET a = 'v5' WHERE id = 'k'")

    assert play(script, schema=TEXT_KEYS).findings == []


async def write_apart(mesh, *writes):
    """Sync a row, and then run each device's statement while they are disconnected."""
    await mesh.execute(mesh.members[0], "INSERT INTO t0 (id, a, b) VALUES ('k', 'v1', 'v2')")
    await act(mesh, mesh.members[0], "sync", "cut")
    for device, statement in writes:
        await mesh.execute(device, statement)
        await asyncio.sleep(1)


async def only_conflict(mesh):
    await act(mesh, mesh.members[0], "sync")
    (ours,), (theirs,) = [await device.node.conflicts() for device in mesh.members]
    assert ours.id == theirs.id
    return ours


@pytest.mark.parametrize(("other", "order"), [(OTHER_EDIT, 1), (DELETE, 1), (DELETE, -1)])
def test_a_file_that_still_has_the_loser_adds_no_conflict_to_a_rebuilt_store(other, order):
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh, *[(a, EDIT), (b, other)][::order])
        for transfer in (a.node.export_events, b.node.import_events):
            async for _ in transfer(mesh.folder / "bundle"):
                pass
        await act(mesh, a, "rebuild")
        await only_conflict(mesh)

    assert play(script, schema=TEXT_KEYS).findings == []


def test_edits_before_and_after_a_delete_are_one_conflict():
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh, (a, EDIT), (b, DELETE), (a, "UPDATE t0 SET b = 'v5'"))
        conflict = await only_conflict(mesh)
        assert conflict.ours.value == {"a": "v3", "b": "v5"}
        async with a.undone():
            await a.node.acknowledge_conflict(conflict.id)
            assert await a.node.conflicts() == []

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_row_that_was_inserted_again_after_a_full_eviction_can_be_restored():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES ('k')")
        await act(mesh, a, "sync")
        for device in mesh.members:
            await evict_all_as_0_5_0(device.node, "t0", mesh.now_ms)
        await asyncio.sleep(1)
        await mesh.execute(a, DELETE)
        await a.flush()
        await write_apart(mesh, (a, EDIT), (b, DELETE))

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_delete_after_a_rebuild_keeps_an_unseen_edit():
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh, (b, EDIT))
        await act(mesh, a, "rebuild")
        await mesh.execute(a, DELETE)
        await act(mesh, a, "sync")
        assert {"a": "v3"} in [each.theirs.value for each in await a.node.conflicts()]

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("prefer", ["a", "b"])
def test_a_clash_in_two_merged_rows_is_one_conflict(prefer):
    async def script(mesh):
        a, b = mesh.members
        mesh.cut(a)
        for device in (a, b):
            await mesh.execute(device, f"INSERT INTO t0 (id, u) VALUES ('{device.name}', 'x')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'of a'")
        await mesh.execute(b, "UPDATE t0 SET a = 'of b'")
        await choose(mesh, a, await only_conflict(mesh), prefer)
        await act(mesh, a, "sync")
        assert await a.node.conflicts() == await b.node.conflicts() == []
        assert [row["a"] for row in mesh.rows(b)["t0"]] == [f"of {prefer}"]

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_file_that_is_put_back_twice_lists_its_old_value_once():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "copy_file")
        for _ in range(2):
            assert await put(mesh, b, "t0", "k", "a", "newer")
            await mesh.wait()
            await act(mesh, a, "put_file_back", "sync")
        assert len(await a.node.conflicts()) == 1

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize(("prefer", "values"), [("a", ["edited"]), ("b", [])])
def test_an_edit_against_the_delete_of_two_merged_rows_is_one_conflict(prefer, values):
    async def script(mesh):
        a, b = mesh.members
        mesh.cut(a)
        for device in (a, b):
            await mesh.execute(device, "INSERT INTO t0 (id, u) VALUES (1, 'x')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'edited'")
        await mesh.execute(b, DELETE)
        await choose(mesh, a, await only_conflict(mesh), prefer)
        await act(mesh, a, "sync")
        assert await a.node.conflicts() == await b.node.conflicts() == []
        assert [row["a"] for row in mesh.rows(b)["t0"]] == values

    assert play(script).findings == []


def test_a_released_file_adds_no_conflict_for_its_insert_that_lost_to_a_delete():
    async def script(mesh):
        a, b = mesh.members
        mesh.cut(a)
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "release")
        for statement in ("INSERT INTO t0 (id, b) VALUES ('k', 'v2')", DELETE):
            await mesh.execute(b, statement)
            await asyncio.sleep(1)
        await mesh.connect(mesh.members)
        await asyncio.sleep(30)
        await act(mesh, a, "release")
        await only_conflict(mesh)

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_chosen_value_is_kept_if_only_another_device_has_recognized_its_rename():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1'), ('other', 'v2')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, f"{EDIT} WHERE id = 'k'")
        await mesh.execute(a, f"{DELETE} WHERE id = 'k'")
        await act(mesh, a, "sync")
        await a.stop()
        await mesh.execute(a, OTHER_EDIT)  # so that the rename seems to convert every value
        await mesh.migrate(a)

    assert play(script, "migrations", schema=RENAMING).findings == []


@pytest.mark.parametrize("editor", [0, 1])
def test_an_orphan_that_was_kept_can_be_deleted_after_compaction(editor):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, DELETE)
        await mesh.execute(b, "INSERT INTO t1 (tag, r0) VALUES ('v2', 1)")
        conflict = await only_conflict(mesh)
        async with mesh.deciding(b):
            await b.node.resolve_conflict(conflict.id, prefer="b")
        await mesh.wait()
        await mesh.execute(mesh.members[editor], "UPDATE t1 SET a = 'v3'")
        await act(mesh, a, "sync", "compact")
        await mesh.execute(a, "DELETE FROM t1")
        await act(mesh, a, "sync")
        assert await b.node.conflicts() == []

    assert play(script).findings == []


def test_a_deliberate_cycle_is_no_conflict_if_another_device_repeats_one_of_its_moves():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES ('k'), ('l')")
        await act(mesh, a, "sync", "cut")
        for device, child, parent in ((b, "l", "k"), (b, "k", "l"), (a, "k", "l")):
            await mesh.execute(device, f"UPDATE t0 SET r0 = '{parent}' WHERE id = '{child}'")
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        assert await a.node.conflicts() == await b.node.conflicts() == []

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_cycle_whose_moves_two_devices_have_written_again_is_listed_on_all_or_none():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(
            a, "INSERT INTO t0 (id, r0) VALUES ('k', NULL), ('l', 'k')", "UPDATE t0 SET r0 = 'l' WHERE id = 'k'"
        )
        for device, child, parent in ((a, "k", "l"), (b, "l", "k")):
            await act(mesh, a, "sync")
            async with mesh.deciding(device):  # as a repair does that restores the row
                await device.node.put("t0", {"id": child}, {"r0": parent})
        await act(mesh, a, "sync", "join", "sync")
        assert len({len(await mesh.conflicts(each)) for each in mesh.members}) == 1

    assert play(script, "late_join", devices=3, schema=TEXT_KEYS).findings == []


def test_a_deliberate_cycle_is_no_conflict_after_one_of_its_keys_is_spelled_differently():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES ('k')", "INSERT INTO t0 (id, r0) VALUES ('l', 'k')")
        await mesh.execute(b, "INSERT INTO t0 (id) VALUES ('m')")
        await mesh.execute(a, "UPDATE t0 SET r0 = 'l' WHERE id = 'k'")
        await act(mesh, a, "sync")
        await mesh.execute(b, "UPDATE t0 SET id = 'K' WHERE id = 'k'")
        await act(mesh, a, "sync")
        assert await a.node.conflicts() == await b.node.conflicts() == []

    assert play(script, schema=Schema([Table("nocase", ("t0", "t0"))] * 2, [])).findings == []


def test_a_cycle_that_is_captured_together_with_a_migration_is_deliberate():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id) VALUES ('k')", "INSERT INTO t0 (id, r0) VALUES ('l', 'k')")
        await act(mesh, a, "sync")
        await a.stop()
        await mesh.execute(a, "UPDATE t0 SET r0 = 'l' WHERE id = 'k'")
        for device in (a, b):
            await mesh.migrate(device)
        await act(mesh, a, "sync")
        assert await a.node.conflicts() == await b.node.conflicts() == []

    assert play(script, "migrations", schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("reinserts", [False, True])
def test_a_cycle_that_an_insert_closes_over_a_dangling_reference_is_deliberate(reinserts):
    async def script(mesh):
        a, b = mesh.members
        if reinserts:
            await mesh.execute(b, "INSERT INTO t0 (id) VALUES ('k')")
        await mesh.execute(b, "INSERT INTO t0 (id, r0) VALUES ('l', 'k')")
        await act(mesh, a, "sync")
        await mesh.execute(a, "DELETE FROM t0 WHERE id = 'k'")
        await act(mesh, a, "sync")
        await mesh.execute(a, "INSERT INTO t0 (id, r0) VALUES ('k', 'l')")
        await act(mesh, a, "sync")
        assert await a.node.conflicts() == await b.node.conflicts() == []

    assert play(script, "dangling", schema=TEXT_KEYS).findings == []


def test_a_cycle_that_an_arriving_row_closes_over_a_dangling_reference_is_listed_everywhere():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, r0) VALUES ('l', 'k'), ('m', NULL)")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET r0 = 'l' WHERE id = 'm'")
        await mesh.execute(b, "INSERT INTO t0 (id, r0) VALUES ('k', 'm')")
        await act(mesh, a, "sync")
        assert [[each.kind for each in await device.node.conflicts()] for device in (a, b)] == [["cycle"]] * 2

    assert play(script, "dangling", schema=TEXT_KEYS).findings == []


def test_a_cycle_that_a_restored_parent_closes_is_listed_by_the_device_that_deleted_it():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, r0) VALUES ('k', NULL), ('l', 'k')")
        await mesh.execute(a, "UPDATE t0 SET r0 = 'l' WHERE id = 'k'")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "DELETE FROM t0 WHERE id = 'k'")
        await mesh.execute(b, "INSERT INTO t0 (id, r0) VALUES ('m', 'k')")
        await act(mesh, a, "sync")
        assert [row["id"] for row in mesh.rows(a)["t0"]] == ["k", "l", "m"]
        on_a, on_b = [{each.kind for each in await device.node.conflicts()} for device in (a, b)]
        assert on_a == on_b

    assert play(script, "dangling", schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("lost", ["UPDATE t0 SET a = 'v4'", DELETE], ids=["edit", "delete"])
def test_a_device_that_never_had_a_renamed_column_lists_its_conflicts(lost):
    async def script(mesh):
        a, b, c = mesh.devices
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, lost)
        await mesh.execute(a, EDIT)
        async with mesh.pairing_later(c, release=1):
            pass
        await act(mesh, a, "sync")
        for device in (a, b):
            await mesh.migrate(device)
        await act(mesh, a, "sync")
        (conflict,) = await a.node.conflicts()
        assert [each.id for each in await c.node.conflicts()] == [conflict.id]
        async with c.undone():
            assert "use its new name" in (await c.node.put("t0", {"id": "k"}, {"a": "v5"})).warnings[0]

    assert play(script, "migrations", "late_join", "database", devices=3, schema=RENAMING).findings == []


def test_an_edit_that_a_delete_has_replaced_is_listed_once_with_the_row_that_a_later_write_hides():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES (1)", "INSERT INTO t1 (id) VALUES (3)")
        await mesh.execute(a, "INSERT INTO j (x, y) VALUES (1, 3)")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(c, "UPDATE j SET tag = 'v1'")
        await asyncio.sleep(1)
        await mesh.execute(a, "DELETE FROM j")
        await asyncio.sleep(1)
        await mesh.execute(b, "DELETE FROM t0")  # b records in the link that its parent is gone
        await act(mesh, a, "sync")
        assert len(await a.node.conflicts()) == 1

    assert play(script, "dangling", devices=3).findings == []


def test_equal_references_to_two_rows_that_had_one_id_are_two_conflicts():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES (1), (2), (3)", "INSERT INTO t1 (id) VALUES (5)")
        for parent in (2, 3):
            await act(mesh, a, "sync", "cut")
            await mesh.execute(a, "DELETE FROM t0 WHERE id = 1")
            await act(mesh, a, "sync", "cut")
            await mesh.execute(a, f"INSERT INTO t0 (id, tag) VALUES (1, 'v{parent}')", "UPDATE t1 SET r1 = 1")
            await asyncio.sleep(1)
            await mesh.execute(b, f"UPDATE t1 SET r1 = {parent}")
        await act(mesh, a, "sync")
        assert [(each.ours.value, each.theirs.value) for each in await a.node.conflicts()] == [(1, 3), (1, 3)]

    assert play(script).findings == []


def test_a_conflict_of_two_equal_rows_stays_listed_once_when_a_third_row_with_their_id_changes():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, "DELETE FROM t0")
        await asyncio.sleep(1)
        await mesh.execute(a, "UPDATE t0 SET b = 'v2'")
        await act(mesh, a, "sync", "cut")
        for device in mesh.members:
            await mesh.execute(device, "INSERT INTO t0 (id, u) VALUES (1, 'y')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'v3'")
        await mesh.execute(b, "UPDATE t0 SET a = 'v4'")
        await act(mesh, a, "sync")
        (incomplete,) = (each for each in await a.node.conflicts() if each.kind == "incomplete")
        await choose(mesh, a, incomplete, "b")
        await mesh.wait()
        for device in mesh.members:
            assert [each.column for each in await device.node.conflicts()] == ["a"]

    assert play(script).findings == []


def test_a_cut_of_events_that_a_device_has_leaves_it_no_conflict_between_a_delete_and_a_migrations_result():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', NULL), (2, 'v2', 'v3')")
        for value in ("v4", "v5"):
            await act(mesh, a, "sync")
            await mesh.execute(a, f"UPDATE t0 SET a = '{value}' WHERE id = 2")
        await act(mesh, b, "sync", "cut")
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 1")
        await act(mesh, a, "migrate")
        await asyncio.sleep(3)
        await act(mesh, c, "migrate", "compact")
        await asyncio.sleep(3)
        await act(mesh, b, "sync", "migrate", "sync")
        assert (await mesh.conflicts(a), await mesh.conflicts(b)) == ([], [])

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("derive", "t0")])
    assert play(script, "database", "migrations", "compaction", devices=3, schema=schema).findings == []


@pytest.mark.parametrize("joins_late", [False, True])
def test_an_insert_over_a_hidden_row_keeps_its_edit_under_a_columns_former_name(joins_late):
    async def script(mesh):
        a, b = mesh.members[:2]
        await mesh.execute(a, "INSERT INTO t0 (id, a, b) VALUES ('k', 'v1', 'v2')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, DELETE)
        await asyncio.sleep(1)
        await mesh.execute(b, EDIT)
        await act(mesh, a, "sync")
        for device in mesh.members:
            await act(mesh, device, "migrate")
        await act(mesh, a, "join", "sync")
        while await mesh.migrate(mesh.members[2]):
            await act(mesh, a, "sync")
        await mesh.execute(mesh.members[2], "INSERT INTO t0 (id, title) VALUES ('k', 'v4')")

    features = ["database", "migrations", *(["late_join"] if joins_late else [])]
    assert play(script, *features, devices=3, schema=RENAMING).findings == []


@pytest.mark.parametrize("edits_first", [False, True])
def test_a_delete_keeps_an_unshown_edit_that_a_newer_version_has_moved_to_another_column(edits_first):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "cut")
        steps = [act(mesh, a, "migrate"), mesh.execute(b, "UPDATE t0 SET a = 'v2'")]
        for step in steps[::-1] if edits_first else steps:
            await step
            await asyncio.sleep(3)
        b.program.release = 2  # in one block, so the moved value is too new for a's file
        await b.program.migrate()
        await mesh.connect(mesh.members)
        await asyncio.sleep(5)
        assert [row["title"] for row in mesh.rows(a)["t0"]] == ["v1"]
        await mesh.execute(a, DELETE)
        await asyncio.sleep(5)
        assert "'v2'" in repr(await mesh.conflicts(a))

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0"), ("derive", "t1")])
    assert play(script, "database", "migrations", "declared_versions", schema=schema).findings == []


def test_a_file_that_has_missed_a_reinsert_lists_the_same_conflicts_with_the_next_delete():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, b, w) VALUES ('k', 'v1', 1)")
        await act(mesh, a, "sync", "cut")
        await act(mesh, c, "cut")
        reinsert = "INSERT INTO t0 (id, a) VALUES ('k', 'v2')"
        for device, statement in [(a, DELETE), (a, reinsert), (b, DELETE), (c, "UPDATE t0 SET b = NULL")]:
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        await mesh.connect([b, c])
        await asyncio.sleep(5)

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


def test_a_lost_value_is_listed_once_its_column_exists_although_no_write_has_had_that_column():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, DELETE)
        await asyncio.sleep(1)
        await mesh.execute(a, EDIT)
        await asyncio.sleep(5)
        with closing(sqlite3.connect(a.file, isolation_level=None)) as lock:  # so that the file keeps the row
            lock.execute("BEGIN IMMEDIATE")
            await mesh.connect([a, b])
            await asyncio.sleep(3)
        await mesh.migrate(a)
        await asyncio.sleep(10)
        assert "label" in (await a.node.conflicts())[0].ours.value

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("derive", "t0")])
    assert play(script, "migrations", schema=schema).findings == []


def test_two_editors_of_a_deleted_row_have_a_conflict_each_although_their_rows_are_equal():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a, b) VALUES ('k', 'v1', 'v2')")
        await act(mesh, a, "sync")
        mesh.cut(c)
        for device, statement in (
            (b, DELETE),
            (b, "INSERT INTO t0 (id, a, b) VALUES ('k', 'v3', 'v4')"),
            (c, DELETE),
            (b, "UPDATE t0 SET a = 'v5'"),
            (a, "UPDATE t0 SET b = NULL"),
        ):
            await mesh.execute(device, statement)
            await asyncio.sleep(3)
        await act(mesh, a, "sync")
        listed = await a.node.conflicts()
        assert sorted(sorted((each.ours.name, each.theirs.name)) for each in listed) == [["a", "c"], ["b", "c"]]
        assert len({each.group for each in listed}) == 1

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


def test_a_clash_names_the_same_authors_everywhere_when_the_first_insert_arrives_last_and_loses():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, b, "cut")
        await act(mesh, c, "cut")
        for device, row in (a, "'j', 'v1'"), (c, "'k', 'v2'"), (b, "'k', 'v3'"):
            await mesh.execute(device, f"INSERT INTO t0 (id, tag, u) VALUES ({row}, 'x')")
            await asyncio.sleep(1)
        await mesh.connect([a, b])
        await asyncio.sleep(10)
        await mesh.connect(mesh.members)
        await act(mesh, a, "sync")
        for device in mesh.members:
            (clash,) = [each for each in await mesh.conflicts(device) if each.kind == "unique"]
            assert {clash.ours.name, clash.theirs.name} == {"a", "c"}

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []
