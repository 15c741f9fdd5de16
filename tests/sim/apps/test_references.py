"""Short histories in which a reference could end up at another row than its writer meant."""

import asyncio

import pytest

from meshnode.engine.apply import early_edits
from sim.apps.actions import heal
from sim.apps.commands import choose
from sim.apps.profiles import Profile, Rule
from sim.apps.scenarios import SCHEMA, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow

TABLES = [Table("rowid", ("t0", "t1"))] * 2
DENSE = Schema(TABLES, [], profile=Profile(dense=("t0", "t1")))
MERGING = Schema(TABLES, [], profile=Profile({"t0": Rule(("u",), "merge")}))


def tags(mesh, table="t0"):
    return [row["tag"] for row in mesh.rows(mesh.members[0])[table]]


def test_references_follow_a_merged_row_that_takes_the_other_tag():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "cut")
        await mesh.execute(a, "INSERT INTO t0 (id, tag, u) VALUES (1, 'v1', 'x')")
        await mesh.execute(a, "INSERT INTO t1 (tag, r0) VALUES ('v2', 1)")
        await b.stop()
        await mesh.execute(b, "INSERT INTO t0 (id, tag, u) VALUES (2, 'v3', 'x')")
        await act(mesh, a, "sync")
        assert tags(mesh) == ["v3"]

    assert play(script, schema=MERGING).findings == []


def test_references_follow_a_row_without_a_tag_that_gets_one_by_a_merge():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "cut")
        await mesh.execute(a, "INSERT INTO t0 (id, u) VALUES (1, 'x')")
        await mesh.execute(a, "INSERT INTO t1 (tag, r0) VALUES ('v1', 1)")
        await b.stop()
        await mesh.execute(b, "INSERT INTO t0 (id, tag, u) VALUES (2, 'v2', 'x')")
        await act(mesh, a, "sync")
        assert tags(mesh) == ["v2"]

    assert play(script, schema=MERGING).findings == []


def test_a_reference_to_a_row_whose_edit_arrived_before_its_insert(monkeypatch):
    async def script(mesh):
        a, b, c = mesh.members
        await asyncio.sleep(2)  # b learns that the others are connected, and delays its offers
        mesh.cuts.add(frozenset((a, c)))
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE t0 SET w = 2")
        await asyncio.sleep(1)
        assert [(row["tag"], row["w"]) for row in mesh.rows(c)["t0"]] == [(None, 2)]
        await mesh.execute(c, "INSERT INTO t1 (tag, r0) VALUES ('v2', 1)")

    # As when its wait for the insert has ended.
    monkeypatch.setattr(early_edits, "missing_write", lambda *_, **__: None)
    assert play(script, devices=3).findings == []


@pytest.mark.parametrize("schema", [SCHEMA, DENSE], ids=["blocks", "dense"])
def test_an_insert_without_a_base_leaves_an_unseen_row_with_its_id_alone(schema):
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "cut")
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await b.flush()
        bundle = mesh.folder / "bundle"
        async for _ in b.node.export_events(bundle):
            pass
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (2, 'v2')", "INSERT INTO t1 (tag, r0) VALUES ('v3', 2)")
        await asyncio.sleep(1)
        async for _ in a.node.import_events(bundle):  # a checkout that is later than row 2, and lacks it
            pass
        await a.flush()
        await act(mesh, a, "rebuild")
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (2, 'v4')", "INSERT INTO t1 (tag, r0) VALUES ('v5', 2)")
        await act(mesh, a, "sync")
        assert tags(mesh) == ["v1", "v2", "v4"]

    assert play(script, schema=schema).findings == []


DELETE = "DELETE FROM t1 WHERE id = 2"
REWRITES = {
    "id reused": ([DELETE, "INSERT INTO t1 (id, tag) VALUES (2, 'v5')"], ["v1", "v2", "v5"]),
    "saved again": ([DELETE, "INSERT INTO t1 (id, tag, a) VALUES (2, 'v' || 2, 'v5')"], ["v1", "v2", "v2"]),
    "replaced in part": (["REPLACE INTO t1 (id, tag, a) VALUES (2, 'v' || 2, 'v5')"], ["v1", "v2", "v2"]),
    "replaced entirely": (["REPLACE INTO t1 (id, tag) VALUES (2, 'v5')"], ["v1", "v2", "v5"]),
}


@pytest.mark.parametrize(("statements", "expected"), REWRITES.values(), ids=REWRITES)
def test_a_changed_insert_without_a_base_is_a_new_row(statements, expected):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t1 (id, tag, a) VALUES (1, 'v1', NULL), (2, 'v2', 'v3')")
        await act(mesh, a, "sync", "cut", "rebuild")
        await mesh.execute(b, "INSERT INTO t0 (tag, r1) VALUES ('v4', 2)")
        for statement in statements:
            await mesh.execute(a, statement)
        await act(mesh, a, "sync")
        assert sorted(tags(mesh, "t1")) == expected

    assert play(script, schema=DENSE).findings == []


@pytest.mark.parametrize("rewrite", ["id reused", "replaced entirely"])
def test_a_reused_id_in_a_released_file_is_the_same_as_a_replaced_row(rewrite):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t1 (id, tag) VALUES (2, 'v1')")
        await act(mesh, a, "sync", "release")
        await mesh.execute(b, "INSERT INTO t0 (tag, r1) VALUES ('v2', 2)", "UPDATE t1 SET a = 'v3', b = 'v4'")
        for statement in REWRITES[rewrite][0]:
            await mesh.execute(a, statement)
        await act(mesh, a, "release", "sync")
        assert tags(mesh, "t1") == ["v5"]

    assert play(script, schema=Schema(TABLES, [])).findings == []


def test_a_reference_that_waits_for_a_migration_does_not_give_its_parent_to_the_earlier_id():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2')")
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (1, 'v3')")
        await act(mesh, b, "sync", "migrate", "migrate")
        for device in (b, a):
            await mesh.execute(device, "UPDATE t1 SET r0 = 2")
            await asyncio.sleep(2)
        await mesh.execute(a, "UPDATE t1 SET r0 = 1")
        await act(mesh, a, "migrate")
        assert len(mesh.rows(b)["t1"]) == 1

    assert play(script, "migrations", schema=Schema(TABLES, [("derive", "t1"), ("add", "t1")])).findings == []


def test_a_cycle_whose_history_was_compacted_ends_by_moving_a_row():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2'), (3, 'v3')")
        await act(mesh, a, "sync")
        await mesh.execute(a, "UPDATE t0 SET r0 = 3 WHERE id = 1")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET r0 = 2 WHERE id = 1")
        await a.flush()
        await act(mesh, a, "compact")
        await mesh.execute(b, "UPDATE t0 SET r0 = 1 WHERE id = 2")

    outcome = play(script, "compaction")
    assert outcome.findings == []
    assert outcome.happened["choices refused"] == 1


@pytest.mark.parametrize("is_signed_late", [False, True])
def test_moves_to_two_parents_with_one_id_are_a_conflict(is_signed_late):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        if is_signed_late:  # a's writes will wait in b's store, so that b signs its own over them
            await act(mesh, a, "migrate")
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (7, 'v2')", "UPDATE t1 SET r1 = 7")
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (7, 'v3')")
        if is_signed_late:
            await act(mesh, a, "sync")
        await mesh.execute(b, "UPDATE t1 SET r1 = 7")
        await asyncio.sleep(5)  # or the write could be part of the migration
        await heal(mesh)
        await act(mesh, a, "sync")
        for device in (a, b):
            assert [each.column for each in await device.node.conflicts("t1") if each.kind == "write"] == ["r1"]

    assert play(script, "migrations").findings == []


def test_a_row_that_replaces_a_parent_within_one_transaction_gets_its_children():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v1')", "INSERT INTO t1 (tag, r0) VALUES ('v2', 3)")
        await act(mesh, a, "sync")
        await mesh.execute(a, "DELETE FROM t0", "INSERT INTO t0 (id, tag) VALUES (3, 'v3')")
        await act(mesh, a, "sync")
        assert [(row["tag"], row.get("r0")) for rows in mesh.rows(b).values() for row in rows] == [
            ("v3", None),
            ("v2", 3),
        ]

    deferred = Table("rowid", ("t0", "t0"), ("DEFERRABLE INITIALLY DEFERRED", ""))
    assert play(script, schema=Schema([deferred] * 2, [])).findings == []


def test_a_link_with_the_key_of_a_hidden_one_of_another_parent_is_listed_beside_it():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (5, 'v1')", "INSERT INTO t0 (id, tag) VALUES (1, 'v2')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "INSERT INTO j (x, y, tag) VALUES (1, 5, 'v3')")
        await asyncio.sleep(1)
        await mesh.execute(b, "DELETE FROM t0")
        await asyncio.sleep(1)
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (1, 'v4')")
        await act(mesh, a, "sync")
        await mesh.execute(a, "INSERT INTO j (x, y, tag) VALUES (1, 5, 'v5')")
        await act(mesh, a, "sync")
        listed = {(each.kind, each.ours.value["tag"]) for each in await a.node.conflicts("j")}
        assert listed == {("orphan", "v3"), ("value", "v5")}

    assert play(script).findings == []


def test_a_put_writes_the_row_that_the_file_shows_under_an_id():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, "INSERT INTO t1 (id, tag, r0) VALUES (8, 'v2', 1)")
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, a, "sync")
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (8, 'v3')")
        async with a.undone():
            await a.start()
            await a.node.put("t1", {"id": 8}, {"b": "v4"})
            assert [(row["tag"], row["b"]) for row in mesh.rows(a)["t1"]] == [("v3", "v4")]

    assert play(script).findings == []


def test_an_edit_that_is_chosen_over_a_reinsert_keeps_its_parent():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES ('x', 'v1')")
        await act(mesh, a, "sync", "cut")
        for device, statements in [
            (a, ["INSERT INTO t0 (id, tag) VALUES (7, 'v2')"]),
            (b, ["INSERT INTO t0 (id, tag) VALUES (7, 'v3')", "UPDATE t1 SET r1 = 7"]),
            (a, ["DELETE FROM t1"]),
            (a, ["INSERT INTO t1 (id, tag) VALUES ('x', 'v4')"]),
        ]:
            await mesh.execute(device, *statements)
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        assert ("t1", None) in [(each.table, each.column) for each in await b.node.conflicts()]

    assert play(script, schema=Schema([Table("rowid", ("t0", "t0")), Table("text", ("t0", "t0"))], [])).findings == []


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_merged_rows_that_refer_to_two_parents_with_one_id_are_a_conflict(order):
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "cut")
        for device in (a, b):
            await mesh.execute(device, f"INSERT INTO t1 (id, tag) VALUES (1, 'of {device.name}')")
            await asyncio.sleep(1)
        for at, device in enumerate((a, b) if order == "ab" else (b, a)):
            await mesh.execute(device, f"INSERT INTO t0 (id, u, r1) VALUES ({at + 1}, 'x', 1)")
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        assert "r1" in [each.column for each in await a.node.conflicts("t0")]

    schema = Schema(TABLES, [], profile=Profile({"t0": Rule(("u",), "merge")}, dense=("t1",)))
    assert play(script, "profile", schema=schema).findings == []


def test_keeping_an_orphan_that_was_merged_leaves_later_edits_of_the_shown_row():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        for device, statement in [
            (a, "INSERT INTO t0 (id, tag, u) VALUES (1, 'v2', 'x')"),
            (b, "INSERT INTO t0 (id, u, a, r1) VALUES (2, 'x', 'v3', 1)"),
        ]:
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        for statement in ("UPDATE t0 SET a = 'v4', r1 = NULL", "DELETE FROM t1"):
            await mesh.execute(a, statement)
            await act(mesh, a, "sync")
        assert [(each.kind, each.key) for each in await a.node.conflicts()] == [("orphan", {"id": 2})]

    tables = [Table("rowid", ("t0", "t1"), ("", "ON DELETE CASCADE"))] * 2
    assert play(script, schema=Schema(tables, [], profile=MERGING.profile)).findings == []


def test_a_reference_that_lost_before_it_was_signed_keeps_its_parent():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (1, 'v1')", "INSERT INTO t0 (id, tag) VALUES (1, 'v2')")
        await act(mesh, c, "sync", "cut")
        for device, tag in ((c, "v3"), (a, "v4")):
            await mesh.execute(device, f"INSERT INTO t0 (id, tag) VALUES (2, '{tag}')")
            await asyncio.sleep(2)
        await act(mesh, a, "release")
        for device, parent in ((a, 2), (b, 1)):
            await mesh.execute(device, f"UPDATE t1 SET r0 = {parent}")
            await asyncio.sleep(2)
        await act(mesh, a, "release", "sync")
        (conflict,) = await b.node.conflicts()
        await choose(mesh, b, conflict, "a")
        await act(mesh, a, "sync")
        rows = mesh.rows(b)
        assert [row["tag"] for row in rows["t0"] if row["id"] == rows["t1"][0]["r0"]] == ["v4"]

    assert play(script, devices=3, schema=DENSE).findings == []


@pytest.mark.parametrize("accident", ["cut", "release"])
def test_an_equal_reference_to_another_row_is_a_conflict(accident):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (1, 'v1'), (2, 'v4')")
        await act(mesh, b, "sync", accident)
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v2')", "UPDATE t1 SET r0 = 3 WHERE id = 1")
        await asyncio.sleep(1)
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (3, 'v3')", "UPDATE t1 SET r0 = 3 WHERE id = 1")
        await asyncio.sleep(1)
        await heal(mesh)
        await act(mesh, b, "sync")
        assert "r0" in [each.column for each in await b.node.conflicts()]

    assert play(script).findings == []
