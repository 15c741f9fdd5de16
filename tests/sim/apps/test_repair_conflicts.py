"""Every device lists what an automatic repair or a merge of duplicates may have got wrong."""

import asyncio

import pytest

from meshnode.app_files.adoption.rounds import working_copy
from meshnode.engine.delivery import inbox
from sim.apps.commands import choose
from sim.apps.profiles import Profile, Rule
from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("rules", [{}, {"t0": Rule(("u",), "merge")}], ids=["equal", "merged"])
def test_equal_sums_of_two_duplicates_are_a_conflict(rules):
    async def script(mesh):
        a, b = mesh.members
        await a.node.alter_table("t0", merge={"price": "sum"})
        await act(mesh, a, "sync", "cut")
        for device in (a, b):
            await mesh.execute(device, "INSERT INTO t0 (u, price) VALUES ('x', 10)")
        await act(mesh, a, "sync")
        for device in (b, a):
            (conflict,) = await device.node.conflicts()
            assert (conflict.ours.value, conflict.theirs.value) == (10, 10)
        async with mesh.deciding(a):
            await a.node.resolve_conflict(conflict.id, value=20)
        await act(mesh, a, "sync")
        assert [row["price"] for row in mesh.rows(b)["t0"]] == [20]
        assert await b.node.conflicts() == []

    schema = Schema([Table("rowid", ("t0", "t0"), uniques=("(u)",))] * 2, [], profile=Profile(rules))
    assert play(script, schema=schema).findings == []


@pytest.mark.parametrize(("side", "children"), [("ours", set()), ("theirs", {"v2", "v3"})])
def test_the_deleter_decides_about_a_parent_that_a_new_child_brought_back(side, children):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')", "INSERT INTO t1 (tag, r1) VALUES ('v2', 1)")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "DELETE FROM t1", "DELETE FROM t0")
        await mesh.execute(b, "INSERT INTO t1 (tag, r1) VALUES ('v3', 1)")
        await act(mesh, a, "sync", "compact")
        (conflict,) = await a.node.conflicts()
        assert [each.id for each in await b.node.conflicts()] == [conflict.id]
        async with mesh.deciding(a):
            await a.node.settle_conflicts([conflict.id], prefer=getattr(conflict, side).site)
        await act(mesh, a, "sync")
        assert {row["tag"] for row in mesh.rows(b)["t1"]} == children
        assert await b.node.conflicts() == []

    assert play(script).findings == []


def test_choosing_an_orphan_restores_a_parent_whose_key_differs_in_case():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('A', 'v1'), ('B', 'v2')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "DELETE FROM t0")
        await mesh.execute(b, "INSERT INTO t1 (id, tag, r0) VALUES ('c', 'v3', 'a')")
        await act(mesh, a, "sync")
        (conflict,) = await b.node.conflicts()
        async with mesh.deciding(b):
            await b.node.resolve_conflict(conflict.id, prefer=conflict.ours.site)
        await act(mesh, a, "sync")
        assert [row["tag"] for table in ("t0", "t1") for row in mesh.rows(a)[table]] == ["v1", "v3"]

    schema = Schema([Table("nocase", ("t0", "t0"), ("ON DELETE CASCADE", ""))] * 2, [])
    assert play(script, schema=schema).findings == []


def test_a_new_child_brings_back_a_parent_whose_key_differs_in_case():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('A', 'v1'), ('B', 'v2')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "DELETE FROM t0")
        await mesh.execute(b, "INSERT INTO t1 (id, tag, r0) VALUES ('c', 'v3', 'a')")
        await act(mesh, a, "sync")
        assert [row["tag"] for table in ("t0", "t1") for row in mesh.rows(a)[table]] == ["v1", "v3"]
        assert [(each.table, each.key) for each in await a.node.conflicts()] == [("t0", {"id": "A"})]

    assert play(script, schema=Schema([Table("nocase", ("t0", "t0"))] * 2, [])).findings == []


def test_a_restored_parent_keeps_a_losing_edit():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'", "INSERT INTO t1 (r1) VALUES (1)")
        for statement in ("UPDATE t0 SET a = 'v3'", "DELETE FROM t0"):
            await mesh.execute(b, statement)
            await b.flush()
        await mesh.execute(a, "UPDATE t0 SET b = 'v4'")

    assert play(script).findings == []


def test_wait_covers_a_repair_that_needs_the_watermark_of_the_deleter(monkeypatch):
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, c, "sync", "cut")
        await mesh.execute(a, "DELETE FROM t0")
        await mesh.execute(c, "INSERT INTO t1 (tag, r1) VALUES ('v2', 1)")
        monkeypatch.setattr(inbox, "apply_relay_watermarks_untrusted", lambda *_: False)
        await mesh.connect(mesh.members)
        await asyncio.sleep(5)
        assert "deleted parent" in (await c.node.wait(timeout_s=1)).reason
        monkeypatch.setattr(working_copy, "QUIET_WATERMARKS_MS", 0)  # as if the watermark were overdue
        assert "deleted parent" not in (await c.node.wait(timeout_s=1)).reason
        monkeypatch.undo()
        await b.stop()  # watermarks are reported again on the next connection
        await act(mesh, c, "sync")
        assert [row["tag"] for row in mesh.rows(a)["t1"]] == ["v2"]

    assert play(script, "relay", devices=3).findings == []


def test_a_row_that_a_choice_restores_with_an_invalid_pair_of_edits_is_repaired():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "cut")
        mesh.cut(b)
        for device, statement in (
            (a, "UPDATE t0 SET hi = 50"),
            (b, "UPDATE t0 SET lo = 60"),
            (c, "UPDATE t0 SET lo = 10"),
            (c, "DELETE FROM t0"),
        ):
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        for device in (a, b):  # the delete arrives first, so no file has both edits
            await mesh.connect([device, c])
            await asyncio.sleep(30)
        (conflict,) = (each for each in await mesh.conflicts(b) if each.ours.value == {"lo": 60})
        await choose(mesh, b, conflict, "b")
        await act(mesh, a, "sync")
        assert [row["tag"] for row in mesh.rows(a)["t0"]] == ["v1"]

    schema = Schema([Table("text", ("t0", "t0"), has_check=True)] * 2, [])
    assert play(script, devices=3, schema=schema).findings == []


def test_keeping_a_restored_row_that_has_been_merged_leaves_later_edits_alone():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, b, u) VALUES ('k', 'v1', 'v2', 'x')")
        await act(mesh, a, "sync", "cut")
        for device, statement in (
            (b, "DELETE FROM t0"),
            (b, "INSERT INTO t0 (id, u) VALUES ('l', 'x')"),
            (a, "INSERT INTO t1 (id, r0) VALUES ('child', 'k')"),
        ):
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        await mesh.execute(b, "UPDATE t0 SET b = 'v3'")
        await act(mesh, a, "sync")
        assert [(row["id"], row["tag"], row["b"]) for row in mesh.rows(a)["t0"]] == [("l", "v1", "v3")]

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [], profile=Profile(rules={"t0": Rule(("u",), "merge")}))
    outcome = play(script, "profile", schema=schema)
    assert outcome.findings == []
    assert outcome.happened["sides chosen"]
