"""Short histories that once lost or returned data, under the same oracle as the random runs."""

import asyncio

import pytest

from meshnode.mesh.blobs.exchange import LONGEST_RETRY_S
from sim.apps.actions import send_bundle
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.scenarios import TEXT_KEYS, act, play

pytestmark = pytest.mark.slow


async def insert_over_an_edit_of_a_deleted_row(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(b, "DELETE FROM t0")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await act(mesh, a, "sync")
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v3')")


async def insert_over_a_hidden_row_of_the_same_device(mesh):
    a, b = mesh.members
    await act(mesh, a, "cut")
    await mesh.execute(b, "INSERT INTO t0 (id, tag, u) VALUES ('first', 'v1', 'x')")
    await mesh.execute(a, "INSERT INTO t0 (id, tag, u) VALUES ('k', 'v2', 'x')")
    await act(mesh, a, "sync")
    await mesh.execute(a, "INSERT INTO t0 (id, tag, u) VALUES ('k', 'v3', 'y')")


async def edit_after_a_conflict_within_one_device(mesh):
    await insert_over_a_hidden_row_of_the_same_device(mesh)
    await act(mesh, mesh.members[0], "sync")
    await mesh.execute(mesh.members[0], "UPDATE t0 SET tag = 'v4' WHERE id = 'k'")


async def overwrite_and_delete_of_an_edited_row(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await a.flush()
    await mesh.execute(a, "UPDATE t0 SET b = 'v3'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v4'")
    await b.flush()
    await mesh.execute(b, "DELETE FROM t0")


async def delete_of_a_row_with_a_conflict_after_a_rebuild(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
    await act(mesh, a, "sync", "cut", "rebuild")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "sync")
    await mesh.execute(b, "DELETE FROM t0")
    await act(mesh, b, "sync", "compact")


async def two_released_files_use_one_id(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut", "release")
    await mesh.execute(a, "INSERT INTO t0 (tag, a) VALUES ('v2', 'v3')")
    await act(mesh, a, "release")
    await asyncio.sleep(2)
    await act(mesh, b, "release")
    await mesh.execute(b, "INSERT INTO t0 (tag, b) VALUES ('v4', 'v5')")
    await mesh.connect([a, b])
    await asyncio.sleep(70)  # longer than the dial backoff
    await act(mesh, b, "release", "sync")
    assert [row["tag"] for row in mesh.rows(b)["t0"]] == ["v1", "v2", "v4"]


async def released_file_edits_a_cell_with_an_edit_on_its_way(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, b, "sync", "cut")
    await mesh.execute(b, "UPDATE t0 SET a = 'v2'")
    await asyncio.sleep(1)
    await act(mesh, a, "release")
    await mesh.execute(a, "UPDATE t0 SET a = 'v3'")
    await mesh.connect([a, b])
    await asyncio.sleep(70)  # longer than the dial backoff


async def migration_converts_an_edit_that_is_in_conflict(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, b, "sync", "cut")
    await mesh.execute(b, f"UPDATE t0 SET price = {mesh.history.issue(500)}")
    await mesh.execute(a, f"UPDATE t0 SET price = {mesh.history.issue(800)}")
    await asyncio.sleep(3)
    await act(mesh, a, "migrate")
    await mesh.connect([a, b])
    await asyncio.sleep(70)


async def edit_of_a_losing_cell_in_a_deleted_row(mesh):
    a, b = mesh.members
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
    await mesh.execute(b, "INSERT INTO t0 (id, a) VALUES ('k', 'v2')")
    for device in (a, b):
        await device.flush()
    await send_bundle(mesh, b, a)
    await a.flush()
    await mesh.execute(b, "DELETE FROM t0")
    await mesh.execute(a, "UPDATE t0 SET a = 'v3'")


async def rebuilt_store_meets_the_delete_of_a_row_that_it_inserted(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(b, "DELETE FROM t0")
    await asyncio.sleep(1)
    await act(mesh, a, "rebuild")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")


async def attachment_written_just_before_days_asleep(mesh):
    a, _ = mesh.members
    attachment = mesh.history.issue(str(await a.node.add_attachment(b"v1", name="v1")))
    async with next(iter(a.node._runtime.files._followers.values())).lock:  # the write is not captured at once
        await mesh.execute(a, f"INSERT INTO t0 (id, a) VALUES ('k', '{attachment}')")
        await act(mesh, a, "days_pass")


async def release_with_the_only_copy_of_a_value(mesh):
    await insert_over_a_hidden_row_of_the_same_device(mesh)
    await act(mesh, mesh.members[0], "sync", "release")


async def delete_while_a_rebuilt_store_waits_for_a_peer(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2')")
    await act(mesh, a, "sync", "cut", "rebuild")
    await mesh.execute(a, "DELETE FROM t0 WHERE id = 1")
    await mesh.execute(b, "UPDATE t0 SET a = 'v3' WHERE id = 1")


async def last_row_deleted_while_a_rebuilt_store_waits(mesh):
    a, b = mesh.members
    await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut", "rebuild")
    await mesh.execute(a, "DELETE FROM t0")


async def orphan_whose_parent_would_be_hidden(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag, u) VALUES (1, 'v1', 'x')")
    await act(mesh, b, "sync", "cut")
    await mesh.execute(b, "INSERT INTO t1 (tag, r0) VALUES ('v2', 1)")
    await mesh.execute(a, "DELETE FROM t0", "INSERT INTO t0 (tag, u) VALUES ('v3', 'x')")


async def rebuild_while_the_file_is_released(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "release", "rebuild")
    await mesh.execute(b, "UPDATE t0 SET a = 'v2'")


async def revert_of_an_id_whose_other_row_waits_for_a_migration(mesh):
    a, b = mesh.members
    before_ms = mesh.now_ms
    await act(mesh, b, "migrate", "cut")
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v1')")
    await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (3, 'v2')")
    await act(mesh, a, "sync")
    async with mesh.deciding(a):
        report = await a.node.revert("t0", {"id": 3}, to_ms=before_ms)
    assert (report.deleted, report.skipped) == (1, 1)
    await act(mesh, a, "migrate")


async def late_bundle_that_asks_for_a_large_value(mesh):
    a, b = mesh.members
    await act(mesh, b, "fill_quota")
    await mesh.execute(a, f"INSERT INTO t0 (id, a) VALUES (1, '{mesh.history.issue('x' * 2 * PAYLOAD_BYTES)}')")
    await act(mesh, a, "sync")
    async for _ in b.node.export_events(mesh.folder / "bundle"):
        pass
    await act(mesh, b, "fill_quota", "sync")
    await asyncio.sleep(LONGEST_RETRY_S)
    async for _ in a.node.import_events(mesh.folder / "bundle"):
        pass


async def revert_of_an_id_that_a_hidden_row_has_too(mesh):
    a, b = mesh.members
    await act(mesh, a, "cut")
    before_ms = mesh.now_ms
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v1')")
    await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (3, 'v2')")
    await act(mesh, a, "sync")
    async with mesh.deciding(a):
        report = await a.node.revert("t0", {"id": 3}, to_ms=before_ms)
    assert (report.deleted, report.skipped) == (1, 1)
    assert [row["tag"] for row in mesh.rows(a)["t0"]] == ["v2"]


async def edit_of_a_reinserted_row(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
    await act(mesh, a, "sync")
    await mesh.execute(a, "DELETE FROM t0")
    await act(mesh, a, "sync")
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v2')")
    await act(mesh, a, "sync")
    await mesh.execute(b, "UPDATE t0 SET a = 'v3', lo = 1, hi = 2")
    await act(mesh, a, "sync")
    assert mesh.rows(a)["t0"]


@pytest.mark.parametrize(
    "script",
    [
        insert_over_an_edit_of_a_deleted_row,
        insert_over_a_hidden_row_of_the_same_device,
        edit_after_a_conflict_within_one_device,
        overwrite_and_delete_of_an_edited_row,
        delete_of_a_row_with_a_conflict_after_a_rebuild,
        edit_of_a_losing_cell_in_a_deleted_row,
        rebuilt_store_meets_the_delete_of_a_row_that_it_inserted,
        attachment_written_just_before_days_asleep,
        release_with_the_only_copy_of_a_value,
        delete_while_a_rebuilt_store_waits_for_a_peer,
        rebuild_while_the_file_is_released,
        edit_of_a_reinserted_row,
    ],
)
def test_a_history_with_text_keys_passes(script):
    outcome = play(script, schema=TEXT_KEYS)
    assert outcome.findings == []


@pytest.mark.parametrize(
    "script",
    [
        revert_of_an_id_that_a_hidden_row_has_too,
        late_bundle_that_asks_for_a_large_value,
        last_row_deleted_while_a_rebuilt_store_waits,
        orphan_whose_parent_would_be_hidden,
        two_released_files_use_one_id,
        released_file_edits_a_cell_with_an_edit_on_its_way,
        revert_of_an_id_whose_other_row_waits_for_a_migration,
        delete_while_a_rebuilt_store_waits_for_a_peer,
        rebuild_while_the_file_is_released,
    ],
)
def test_a_history_with_integer_keys_passes(script):
    outcome = play(script)
    assert outcome.findings == []


async def relay_compacts_before_it_passes_a_write_on(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(c, "UPDATE t0 SET a = 'v2'")
    await asyncio.sleep(1)
    await mesh.connect([b, c])
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await asyncio.sleep(1)
    await act(mesh, b, "compact")


def test_wait_ends_behind_a_relay_that_has_compacted():
    outcome = play(relay_compacts_before_it_passes_a_write_on, "relay", devices=3)
    assert outcome.findings == []


async def new_device_is_dialed_by_a_member_that_has_not_heard_of_it(mesh):
    (a, b), c = mesh.members, mesh.devices[2]
    await act(mesh, b, "sync", "cut", "join")
    await c.node.set_config({"peers": []})
    await c.stop()
    mesh.cut(a)
    await mesh.connect([b, c])
    await asyncio.sleep(70)
    assert [peer.name for peer in await b.node.peers() if peer.linked] == ["c"]


def test_a_device_can_introduce_itself_to_a_member_that_dials_it():
    outcome = play(new_device_is_dialed_by_a_member_that_has_not_heard_of_it, "late_join", devices=3)
    assert outcome.findings == []


def test_a_converted_edit_stays_in_its_conflict():
    outcome = play(migration_converts_an_edit_that_is_in_conflict, "migrations")
    assert outcome.findings == []


def test_an_attachment_in_a_released_file_is_kept_until_it_is_adopted_again():
    async def script(mesh):
        a, _ = mesh.members
        await act(mesh, a, "release")
        attachment = mesh.history.issue(str(await a.node.add_attachment(b"v0", name="v0")))
        await mesh.execute(a, f"INSERT INTO t0 (id, a) VALUES (1, '{attachment}')")
        await act(mesh, a, "days_pass", "days_pass")

    assert play(script).findings == []
