"""Histories in which devices drop their history, lose their store, or hear of a write only through others."""

import asyncio

import pytest
from support.evicted import evict_all_as_0_5_0

import meshnode
from sim.apps.actions import heal, send_bundle
from sim.apps.commands import put
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


async def conflict_hidden_by_a_third_write(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, b, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await asyncio.sleep(2)
    mesh.cut(a)
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await b.flush()
    await send_bundle(mesh, b, c)
    await c.flush()
    await mesh.execute(c, "UPDATE t0 SET a = 'v4'")
    await mesh.connect([a, c])
    await asyncio.sleep(70)  # longer than the dial backoff
    await act(mesh, c, "compact")
    mesh.cut(a)
    await mesh.connect([b, c])
    await asyncio.sleep(70)


async def winner_replaced_in_the_file(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "sync")
    await mesh.execute(b, "UPDATE t0 SET a = 'v4'")


async def row_of_a_conflict_deleted_in_the_file(mesh):
    await winner_replaced_in_the_file(mesh)
    await act(mesh, mesh.members[0], "sync")
    await mesh.execute(mesh.members[2], "DELETE FROM t0")
    for device in mesh.members:
        await act(mesh, device, "sync", "compact")


async def key_changed_after_an_unseen_edit(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await a.flush()
    await mesh.execute(a, "UPDATE t0 SET b = 'v3'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v4'")
    await b.flush()
    await mesh.execute(b, "UPDATE t0 SET id = 2")


async def conflict_lost_with_the_store(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "sync", "rebuild")
    await act(mesh, b, "sync", "rebuild")


async def deleted_row_lacks_values(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, c, "sync", "cut")
    await mesh.execute(a, "DELETE FROM t0")
    await act(mesh, b, "pause", "compact")
    await mesh.execute(c, "UPDATE t0 SET b = 'v2'")


async def row_duplicated_after_release(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
    await act(mesh, b, "sync", "release")
    await mesh.execute(a, "UPDATE t0 SET a = 'v3'")


async def rows_duplicated_after_losing_the_store(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
    await act(mesh, a, "sync", "cut")
    await act(mesh, b, "cut", "rebuild")
    await act(mesh, c, "rebuild")
    await mesh.connect([b, c])
    await asyncio.sleep(70)  # longer than the dial backoff
    assert "connect the other devices" in (await b.node.adopted_files())[0].problem
    await mesh.execute(a, "DELETE FROM t0")


async def own_insert_signed_again_after_losing_the_store(mesh):
    a, b, c = mesh.members
    mesh.cut(c)
    await mesh.execute(b, "INSERT INTO t0 (tag, a) VALUES ('v1', 'v2')")
    await act(mesh, a, "pause", "cut")
    await act(mesh, b, "rebuild")
    await mesh.connect([b, c])
    await asyncio.sleep(70)
    assert mesh.rows(c)["t0"]
    await mesh.execute(a, "DELETE FROM t0")


async def rebuild_after_peers_dropped_an_own_write(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync")
    await mesh.execute(b, "DELETE FROM t0")
    for device in mesh.members:
        await act(mesh, device, "sync", "compact")
    await act(mesh, a, "rebuild")


async def conflict_with_content_that_peers_replaced(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, b, "sync", "fill_quota")
    await mesh.execute(a, f"UPDATE t0 SET a = '{mesh.history.issue('x' * 2 * PAYLOAD_BYTES)}'")
    await act(mesh, b, "pause", "cut")
    await mesh.execute(b, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(c, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "pause", "compact")
    await act(mesh, c, "compact")


@pytest.mark.parametrize(
    "script",
    [
        conflict_hidden_by_a_third_write,
        conflict_lost_with_the_store,
        winner_replaced_in_the_file,
        row_of_a_conflict_deleted_in_the_file,
        key_changed_after_an_unseen_edit,
        rebuild_after_peers_dropped_an_own_write,
        conflict_with_content_that_peers_replaced,
        row_duplicated_after_release,
        deleted_row_lacks_values,
        rows_duplicated_after_losing_the_store,
        own_insert_signed_again_after_losing_the_store,
    ],
)
def test_a_history_that_once_failed_passes(script):
    outcome = play(script, devices=3)
    assert outcome.findings == []


def test_rows_that_no_connected_member_has_are_signed_again_if_the_user_says_so():
    async def script(mesh):
        a, b, c = mesh.members
        mesh.cut(c)
        await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
        await act(mesh, a, "pause", "cut", "rebuild")
        await act(mesh, b, "rebuild")
        await mesh.connect([b, c])
        await asyncio.sleep(70)
        assert mesh.rows(c)["t0"] == []
        await b.node.adopt_file(b.file, existing="copy")
        await act(mesh, b, "pause")
        assert [row["a"] for row in mesh.rows(c)["t0"]] == ["v2"]

    assert play(script, devices=3).findings == []


@pytest.mark.parametrize("waits", [True, False], ids=["wait", "background"])
def test_a_deleted_row_is_fetched_through_a_relay_that_has_dropped_it_too(waits):
    async def script(mesh):
        a, b, c = mesh.members
        large = mesh.history.issue("x" * 2 * PAYLOAD_BYTES)
        await mesh.execute(a, f"INSERT INTO t0 (id, a) VALUES (1, '{large}')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, "DELETE FROM t0")
        await act(mesh, b, "pause")
        await evict_all_as_0_5_0(b.node, "t0", mesh.now_ms)
        await c.node.evict("t0", before_ms=mesh.now_ms)
        await mesh.execute(a, "UPDATE t0 SET b = 'v2'")
        await mesh.connect(mesh.members)
        await (mesh.wait() if waits else asyncio.sleep(70))
        (conflict,) = await c.node.conflicts()
        async with mesh.deciding(c):
            await c.node.resolve_conflict(conflict.id, prefer="a")
        assert [(row["a"], row["b"]) for row in mesh.rows(c)["t0"]] == [(large, "v2")]

    assert play(script, "relay", devices=3).findings == []


def test_a_key_that_a_new_device_inserts_after_all_have_dropped_its_deleted_row():
    async def script(mesh):
        a, b, c = mesh.devices
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync")
        await mesh.execute(a, "DELETE FROM t0")
        for device in (a, b):
            await act(mesh, device, "sync", "compact")
        await act(mesh, c, "cut", "join")
        await mesh.execute(c, "INSERT INTO t0 (id, b) VALUES ('k', 'v2')")
        await act(mesh, c, "pause", "sync")
        assert "partial" in {each.kind for each in await b.node.notices()}

    assert play(script, "late_join", devices=3, schema=TEXT_KEYS).findings == []


def test_wait_ends_behind_relays_if_no_member_has_the_content_of_a_conflict():
    async def script(mesh):
        a, b, *_ = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
        await act(mesh, b, "sync", "fill_quota")
        await mesh.execute(a, f"UPDATE t0 SET a = '{mesh.history.issue('x' * 2 * PAYLOAD_BYTES)}'")
        await act(mesh, b, "pause")
        await mesh.execute(b, "UPDATE t0 SET a = 'v2'")
        await act(mesh, a, "pause", "rebuild")

    assert play(script, "relay", devices=4).findings == []


@pytest.mark.parametrize("write", ["UPDATE t0 SET a = 'v4' WHERE id = 1", "DELETE FROM t0 WHERE id = 1"])
def test_a_file_without_its_store_has_not_seen_an_edit_just_because_that_predates_its_checkout(write):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1'), (2, NULL)")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2' WHERE id = 1")
        await act(mesh, b, "pause")
        await b.node.put("t0", {"id": 2}, {"w": 1})  # causes a checkout
        await act(mesh, b, "rebuild")
        await mesh.execute(b, write)

    assert play(script).findings == []


def test_an_insert_overwrites_an_event_that_has_waited_through_a_compaction():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, b, "fill_quota")
        await mesh.execute(a, f"INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', '{'x' * 2 * PAYLOAD_BYTES}')")
        for sql in ("INSERT INTO t1 (id) VALUES ('k')", "UPDATE t1 SET w = 1", "UPDATE t1 SET w = 2"):
            await mesh.execute(a, sql)
            await asyncio.sleep(1)
        await act(mesh, b, "compact")
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES ('k', 'v2')")
        await b.flush()

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_released_file_keeps_the_identity_of_an_edited_row_after_its_store_is_lost():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, b, "sync", "release", "rebuild")
        await mesh.execute(b, "UPDATE t0 SET a = 'v2'")
        await mesh.execute(a, "DELETE FROM t0")

    assert play(script).findings == []


def test_a_file_without_its_store_gives_a_row_the_id_of_one_that_it_has_never_shown():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
        await act(mesh, b, "sync", "cut", "rebuild")
        await mesh.execute(a, "INSERT INTO t0 (id, tag, r0) VALUES (2, 'v3', NULL), (3, 'v4', 2)")
        await mesh.execute(b, "UPDATE t0 SET id = 2")

    assert play(script).findings == []


def test_a_restored_file_has_the_only_values_of_a_deleted_row():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, b, "sync", "copy_file")
        await mesh.execute(a, "DELETE FROM t0")
        for device in (a, b):
            await act(mesh, device, "sync", "compact")
        await act(mesh, b, "put_file_back", "sync")
        assert len(await a.node.conflicts()) == 1

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("loss", ["restore", "rebuild"])
def test_evict_does_not_shut_out_what_a_lost_store_has_yet_to_fetch(loss):
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, b, "back_up")
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
        await act(mesh, b, "sync", "cut", loss)
        await b.flush()
        early = await b.node.evict("t0", before_ms=mesh.now_ms)
        await act(mesh, b, "sync")
        assert early.horizon is None
        assert "meshnode wait" in early.warnings[0]
        await act(mesh, b, "cut")
        assert (await b.node.evict("t0", before_ms=mesh.now_ms)).horizon

    assert play(script).findings == []


async def release_without_base(mesh, device):
    await act(mesh, device, "release")
    sql = "DELETE FROM meshnode_meta WHERE name GLOB 'kept_binding_*'"
    await device.node._runtime.storage.transact(lambda _, tx: tx.execute(sql))


@pytest.mark.parametrize("loss", ["release", "rebuild"])
def test_a_row_that_was_deleted_without_triggers_returns_with_a_conflict(loss):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1'), (2, 'v2')")
        await act(mesh, b, "sync", "cut")
        await (release_without_base(mesh, b) if loss == "release" else act(mesh, b, "rebuild"))
        await b.stop()
        if loss == "rebuild":
            await act(mesh, b, "migrate")
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 1")
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (3, 'v3')")
        await heal(mesh)
        await act(mesh, b, "sync")
        (conflict,) = await b.node.conflicts()
        await b.node.resolve_conflict(conflict.id, prefer=conflict.ours.site)
        await act(mesh, b, "sync")
        assert [row["id"] for row in mesh.rows(a)["t0"]] == [2, 3]

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("rebuild", "t0")])
    assert play(script, "migrations", schema=schema).findings == []


def test_a_rebuilt_store_does_not_replace_the_writes_that_it_has_lost():
    async def script(mesh):
        a, b = mesh.members
        mesh.cut(a)
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await mesh.execute(b, "INSERT INTO t0 (id, a) VALUES ('k', 'v2')")
        await act(mesh, a, "sync", "cut", "rebuild")
        assert await put(mesh, a, "t0", "k", "a", "unaware")

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_row_that_returns_to_its_author_counts_as_shown():
    async def script(mesh):
        a, _ = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a, b) VALUES (1, 'v1', 'v2')")
        await act(mesh, a, "sync")
        await release_without_base(mesh, a)
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, a, "release", "sync")
        await mesh.execute(a, "UPDATE t0 SET a = 'v3'")
        await a.flush()
        (conflict,) = await a.node.conflicts()
        assert conflict.shown == "theirs"
        assert "may have been deleted" in str(await a.node.explain_conflicts([conflict.id]))

    assert play(script).findings == []


def test_a_released_file_has_not_seen_the_rows_that_it_hid():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "INSERT INTO t0 (id, u, a) VALUES ('a', 'x', 'v1'), ('b', 'y', 'v2')")
        await mesh.execute(b, "INSERT INTO t0 (id, u, a) VALUES ('c', 'x', 'v3'), ('d', 'y', 'v4')")
        await act(mesh, b, "sync", "release")
        await mesh.execute(b, "INSERT INTO t0 (id, u, a) VALUES ('c', 'z', 'v5')")
        await mesh.execute(a, "UPDATE t0 SET u = NULL WHERE id = 'b'")
        await act(mesh, b, "sync", "release", "sync")
        assert "d" not in [each.key["id"] for each in await b.node.conflicts()]  # it cannot have deleted that

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_write_from_the_backup_does_not_let_later_ones_replace_lost_writes():
    async def script(mesh):
        a, _ = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync")
        await a.stop()
        await mesh.execute(a, "UPDATE t0 SET b = 'unsigned'")
        await asyncio.to_thread(meshnode.backup, a.backup, a.home)
        await act(mesh, a, "sync")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
        await act(mesh, a, "sync", "cut")
        await a.lose_home()
        a.file.unlink()
        await asyncio.to_thread(meshnode.restore, a.backup, a.home)
        await a.start()
        await a.flush()
        await mesh.execute(a, "UPDATE t0 SET a = 'v3'")
        await a.flush()

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_conflict_with_a_delete_keeps_a_large_value_of_an_earlier_write():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "cut")
        for device, sql in (
            (b, f"UPDATE t0 SET a = '{mesh.history.issue('x' * 2 * PAYLOAD_BYTES)}'"),
            (a, "UPDATE t0 SET a = 'v2'"),
            (a, "DELETE FROM t0"),
            (b, "UPDATE t0 SET b = 'v3'"),
        ):
            await mesh.execute(device, sql)
            await asyncio.sleep(1)
        for device in (a, b):
            await act(mesh, device, "sync", "compact")

    assert play(script, schema=TEXT_KEYS).findings == []


def test_evict_does_not_trust_the_progress_reports_in_a_backup():
    async def script(mesh):
        a, b, _ = mesh.members
        await act(mesh, b, "sync")
        await asyncio.sleep(200)  # for the reports
        await act(mesh, b, "back_up")
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
        await act(mesh, b, "sync", "cut", "restore")
        assert (await b.node.evict("t0", before_ms=mesh.now_ms)).horizon is None

    assert play(script, devices=3).findings == []


def test_choosing_a_delete_keeps_a_later_edit_of_a_row_that_the_file_hides():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1'), ('l', 'v2')")
        await act(mesh, b, "sync")
        await release_without_base(mesh, b)
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 'k'")
        await act(mesh, b, "release", "sync", "cut")
        (conflict,) = await b.node.conflicts()
        await mesh.execute(b, "UPDATE t0 SET u = 'x' WHERE id = 'l'")
        await mesh.execute(a, "UPDATE t0 SET u = 'x', a = 'v3' WHERE id = 'k'")
        await act(mesh, b, "sync")
        await b.node.resolve_conflict(conflict.id, prefer="b")

    assert play(script, schema=TEXT_KEYS).findings == []
