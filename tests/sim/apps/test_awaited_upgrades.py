"""Writes on a device whose file has yet to be migrated."""

import asyncio

import pytest

from meshnode.errors import BusyError
from sim.apps import commands
from sim.apps.actions import send_bundle
from sim.apps.plan import plan_of
from sim.apps.profiles import Profile, Rule
from sim.apps.run import run
from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow

RENAME = Schema([Table("rowid", ("t0", "t0"))] * 2, [("rename", "t0")])


def test_put_reaches_the_shown_row_and_not_an_older_one_that_waits_under_its_id():
    async def script(mesh):
        a, b = mesh.members
        await act(mesh, a, "cut", "migrate")
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v1')")
        await asyncio.sleep(1)
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (3, 'v2')")
        await act(mesh, a, "connect", "sync")
        assert await commands.put(mesh, b, "t0", 3, "b", mesh.history.issue("v3"))
        assert [(row["tag"], row["b"]) for row in mesh.rows(b)["t0"]] == [("v2", "v3")]

    assert play(script, "migrations", schema=RENAME).findings == []


@pytest.mark.parametrize("is_id_reused", [False, True])
def test_put_refuses_the_id_of_a_shown_row_that_a_newer_version_has_deleted(is_id_reused):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v1'), (4, 'v2')")
        await act(mesh, a, "sync", "migrate")
        await mesh.execute(a, "DELETE FROM t0 WHERE id = 3")
        await act(mesh, a, "sync")
        if is_id_reused:
            await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v3')")
            await act(mesh, a, "sync")
            with pytest.raises(BusyError, match="newer version"):
                await b.node.remove("t0", {"id": 3})
        with pytest.raises(BusyError, match="newer version"):
            await b.node.put("t0", {"id": 3}, {"b": "refused"})
        assert await commands.put(mesh, b, "t0", 4, "b", mesh.history.issue("v4"))

    assert play(script, "migrations", schema=RENAME).findings == []


def test_put_refuses_the_id_of_a_shown_row_whose_delete_awaits_its_authors_upgrade():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v1')")
        await act(mesh, a, "sync", "migrate")
        await mesh.execute(b, "DELETE FROM t0")
        await act(mesh, a, "sync")
        assert [row["tag"] for row in mesh.rows(a)["t0"]] == ["v1"]
        with pytest.raises(BusyError, match="older version"):
            await a.node.put("t0", {"id": 3}, {"b": "refused"})
        for _ in range(2):  # this device's own delete does not wait
            await a.node.put("t0", {"id": 9}, {})
            await a.node.remove("t0", {"id": 9})

    assert play(script, "migrations", "database", "declared_versions", "accepts", "pages").findings == []


def test_setting_a_value_back_under_its_former_name_conflicts_with_an_edit_under_the_new_one():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
        await act(mesh, a, "sync", "migrate")
        await mesh.execute(a, "UPDATE t0 SET title = 'v3'")
        await act(mesh, a, "sync")
        before_ms = mesh.now_ms
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE t0 SET a = 'v4'")
        assert await commands.revert(mesh, b, table="t0", key={"id": 1}, to_ms=before_ms)
        await asyncio.sleep(3)
        await act(mesh, b, "migrate", "sync")
        (conflict,) = await a.node.conflicts()
        assert {conflict.ours.value, conflict.theirs.value} == {"v2", "v3"}

    assert play(script, "migrations", schema=RENAME).findings == []


def test_a_transaction_that_waited_for_the_upgrade_appears_whole_without_an_older_edit_of_one_row():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "sync", "cut")
        keys = await mesh.tasks.write(b, inserts=2)
        await mesh.connect([b, c])
        await asyncio.sleep(5)
        await mesh.migrate(c)
        await mesh.tasks.write(c, edited=keys)
        await mesh.tasks.write(b, edited=keys[:1])
        await asyncio.sleep(1)
        await send_bundle(mesh, c, a)  # so that the rows arrive with the newer version's edits
        await act(mesh, a, "sync")
        assert await mesh.tasks.shown(a) == []
        await mesh.migrate(a)
        await act(mesh, a, "sync")
        assert len(await mesh.tasks.shown(a)) == 2  # the observer checks that both have the newer version's edit

    features = "migrations", "database", "declared_versions", "accepts", "pages", "tasks", "observer"
    assert play(script, *features, devices=3).findings == []


def test_a_decision_does_not_replace_a_later_value_that_waits_for_the_upgrade():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, "UPDATE t0 SET b = 'v2'")
        await asyncio.sleep(5)
        await mesh.execute(a, "UPDATE t0 SET b = 'v3'")
        await act(mesh, b, "sync", "migrate")
        await asyncio.sleep(5)
        await mesh.execute(b, "UPDATE t0 SET b = 'v4'")
        await act(mesh, b, "sync")
        assert mesh.rows(c)["t0"][0]["b"] == "v3"
        (conflict,) = await mesh.conflicts(c)
        await commands.choose(mesh, c, conflict, "b")
        await act(mesh, b, "sync")
        assert [{each.ours.value, each.theirs.value} for each in await mesh.conflicts(a)] == [{"v2", "v4"}]

    assert play(script, "migrations", schema=RENAME, devices=3).findings == []


def test_a_row_that_was_hidden_for_a_while_still_knows_which_write_a_waiting_cell_shows():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "sync")
        await act(mesh, b, "cut")
        await mesh.execute(b, "INSERT INTO t0 (tag, u) VALUES ('v1', 'x')")
        await asyncio.sleep(5)
        await mesh.execute(a, "INSERT INTO t0 (tag, u, w) VALUES ('v2', 'x', 1)")
        await mesh.connect([a, c])
        await asyncio.sleep(5)
        await act(mesh, a, "migrate")
        await asyncio.sleep(5)
        await mesh.execute(a, "UPDATE t0 SET w = 2")
        await act(mesh, a, "sync")
        assert [row["tag"] for row in mesh.rows(c)["t0"]] == ["v1"]
        await act(mesh, c, "cut")
        await mesh.execute(b, "UPDATE t0 SET u = 'y'")
        await mesh.connect([a, b])
        await asyncio.sleep(5)
        await mesh.execute(a, "UPDATE t0 SET b = 'v3' WHERE u = 'x'")  # it reaches c while the row is hidden
        await act(mesh, a, "sync")
        for device, value in ((a, 1), (c, 3)):  # c still shows the first 1
            await mesh.execute(device, f"UPDATE t0 SET w = {value} WHERE u = 'x'")
            await act(mesh, a, "sync")
        assert [{each.ours.value, each.theirs.value} for each in await mesh.conflicts(a)] == [{1, 3}]

    profile = Profile({"t0": Rule(("u",), "hide")})
    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("rename", "t0")], profile=profile)
    assert play(script, "migrations", schema=schema, devices=3).findings == []


def test_renumbering_a_parent_leaves_a_child_that_a_newer_version_has_given_another():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, c, "cut")
        await mesh.execute(c, "INSERT INTO t0 (id, tag) VALUES (4, 'v1')")
        await asyncio.sleep(1)
        await mesh.execute(a, "INSERT INTO t0 (id, tag, r1) VALUES (4, 'v2', NULL), (5, 'v3', 4), (6, 'v4', NULL)")
        await asyncio.sleep(3)
        await act(mesh, b, "migrate")
        await mesh.execute(b, "UPDATE t0 SET r1 = 6 WHERE id = 5")
        await asyncio.sleep(3)
        await mesh.connect(mesh.members)
        await asyncio.sleep(10)
        await act(mesh, a, "migrate", "sync")
        assert [row["r1"] for row in mesh.rows(a)["t0"] if row["id"] == 5] == [6]

    assert play(script, "migrations", devices=3, schema=RENAME).findings == []


@pytest.mark.parametrize("seed", [2000, 2003])
def test_a_new_installation_shows_whole_transactions_while_several_older_versions_write(seed):
    features = "observer", "database", "migrations", "tasks", "late_join", "pages"
    outcome = run(plan_of(seed, features, range(155)))
    assert not outcome.findings, outcome.text
