"""The states of peers, files and the node, and what the commands show of them."""

import sqlite3
from contextlib import closing

import pytest
from support.command import meshnode
from support.nodes import until
from support.table_mesh import devices

from meshnode.admin.status.summary import in_brief, with_states
from meshnode.admin.status.wait_result import wait_result
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView, ConflictCounts, PeerView, Status
from meshnode.cli.commands.status import mismatch_lines

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE recipes (id INTEGER PRIMARY KEY, title TEXT UNIQUE, note);
    CREATE TABLE parts (id INTEGER PRIMARY KEY, recipe INTEGER REFERENCES recipes, name);
"""
BREAD = "INSERT INTO recipes VALUES (1, 'Bread', 'rye'); INSERT INTO parts VALUES (1, 1, 'flour');"


def write(path, script):
    with closing(sqlite3.connect(path, timeout=20)) as db:
        db.executescript(script)
    return path


def status_of(peer, **fields):
    lap = PeerView(**{"site": "1", "short": "1", "name": "lap", "role": "member", "linked": True, **peer})
    names = dict.fromkeys(("site", "short", "name", "mesh_tag", "home", "database"), "")
    return with_states(Status(**{"running": True, **names, **fields}, peers=[lap]), 0)


@pytest.mark.parametrize(
    ("peer", "state", "summary", "wait_ends"),
    [
        ({"groups_behind": 3}, "up to date", "Up to date.", True),
        ({"groups_behind": 3, "unconfirmed": 3}, "syncing", "Syncing with lap.", False),
        ({"behind": 1}, "syncing", "Syncing", False),
        ({"ahead": 1}, "syncing", "Syncing", False),
        ({"blobs_behind": 1}, "syncing", "Syncing", False),
        ({"awaits_backlog": True}, "syncing", "Syncing", False),
        ({"linked": False}, "offline", "Up to date, apart from any new changes on lap", True),
        ({"linked": False, "via": "nas"}, "offline", "Up to date, apart from", True),
        ({"linked": False, "behind": 1}, "offline", "lap is off or out of reach. Your changes will be sent", False),
        ({"linked": False, "via": "nas", "relay": "nas"}, "up to date", "Up to date, apart from", True),
        ({"linked": False, "needs_upgrade": True, "behind": 1}, "needs upgrade", "lap runs a release", False),
        ({"stuck": True}, "stalled", "Sync with lap is stalled", False),
        ({"linked": False, "retired": True, "ahead": 1}, "retired", "Up to date.", True),
    ],
)
def test_peer_states(peer, state, summary, wait_ends):
    status = status_of(peer)
    assert status.peers[0].state == state
    assert status.summary.startswith(summary)
    assert wait_result(status, status.peers, 0).complete == wait_ends


@pytest.mark.parametrize(
    ("is_older", "text"), [(True, "Update this application"), (False, "Versions of app.db differ")]
)
def test_only_a_version_that_is_known_to_be_older_asks_for_an_update(is_older, text):
    file = AdoptedFileView(database="app.db", own_state="up to date", versions=["x"], needs_upgrade=is_older)
    assert in_brief(status_of({}, files=[file])).text.startswith(text)


def test_the_summary_is_the_most_urgent_problem():
    conflicts = ConflictCounts(certain=2, cards=2)
    assert status_of({"behind": 1}, conflicts=conflicts).summary.startswith("2 conflicts")
    assert status_of({}, conflicts=conflicts, running=False).summary.startswith("The node is not running")


async def test_advice_about_a_missing_table_is_shown_where_it_is_missing(tmp_path):
    async with devices(tmp_path) as mesh:
        desk, lap = await mesh.start("desk"), await mesh.start("lap", automatic=False)
        await desk.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        await desk.put("notes", {"id": "a"}, {"title": "Milk"})
        await mesh.sync()
        here, there = await desk.status(), await lap.status()
        assert (here.state, there.state) == ("syncing", "needs attention")
        assert ["to fix" in "".join(mismatch_lines(each.mismatches)) for each in (here, there)] == [
            False,
            True,
        ]
        assert here.peers[0].state == (await desk.peers())[0].state == "tables differ"


async def test_peers_agrees_with_the_status_when_no_task_follows_a_file(tmp_path, monkeypatch):
    async with devices(tmp_path) as mesh:
        desk, lap = await mesh.start("desk"), await mesh.start("lap")
        await desk.adopt_file(write(tmp_path / "desk.db", SCHEMA + BREAD), whole=False)
        await lap.adopt_file(write(tmp_path / "lap.db", SCHEMA), whole=False)
        await mesh.sync()
        monkeypatch.setattr("meshnode.util.supervisor.Supervisor.followed", lambda _self: set())
        assert (await lap.peers())[0].state == (await lap.status()).peers[0].state == "syncing"


async def test_a_table_that_every_device_has_left_out_is_not_reported_as_missing(tmp_path):
    async with devices(tmp_path) as mesh:
        desk = await mesh.start("desk")
        await desk.adopt_file(write(tmp_path / "desk.db", SCHEMA + BREAD), whole=False)
        await desk.release_file()
        await desk.adopt_file(tmp_path / "desk.db", whole=False, local=["parts"])
        lap = await mesh.start("lap")
        await lap.adopt_file(write(tmp_path / "lap.db", SCHEMA), whole=False, local=["parts"])
        await mesh.sync()
        status = await lap.status()
        assert (status.held, status.waiting) == (0, {})
        assert [each.verdict for each in (await lap.events()).events if each.table == "parts"] == ["held"]
        assert [each.samples[0].value for each in await lap.metrics() if each.name == "meshnode_held_events"] == [0]
        assert "parts" not in {each.table for each in (*status.lagging, *status.peers[0].groups)}


async def test_status_wait_and_metrics_agree_about_changes_delivered_by_bundle(tmp_path):
    async def lag():
        gauges = {each.name: each.samples for each in await desk.metrics()}
        waited_for = [each.reason for each in (await desk.wait(timeout_s=0)).behind]
        return (await desk.peers())[0].detail, waited_for, gauges["meshnode_peer_behind_seconds"][0].value > 0

    async def carry(sender, receiver, to):
        _ = [each async for each in sender.export_events(tmp_path / f"{to}.bundle", peer=to)]
        _ = [each async for each in receiver.import_events(tmp_path / f"{to}.bundle")]

    async with devices(tmp_path) as mesh:
        desk, lap = await mesh.start("desk"), await mesh.start("lap")
        await desk.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        await mesh.sync()
        for node in desk, lap:
            await node.set_online(False)
        await desk.put("notes", {"id": "a"}, {"title": "Milk"})
        detail, (reason,), is_late = await lag()
        assert (detail, is_late) == ("1 change to send", True)
        assert reason.startswith("not connected, 1 change to send")
        await carry(desk, lap, "lap")
        await carry(lap, desk, "desk")
        assert await lag() == ("", [], False)


async def test_three_healthy_devices_look_healthy(tmp_path):
    async def said(device, *command):
        return (await meshnode(*command, home=tmp_path / device)).out

    async with devices(tmp_path) as mesh:
        desk, lap, _ = nodes = [await mesh.start(name) for name in ("desk", "lap", "shed")]
        await desk.adopt_file(write(tmp_path / "desk.db", SCHEMA), whole=False)
        await lap.adopt_file(write(tmp_path / "lap.db", SCHEMA), whole=False)
        await mesh.sync()
        assert (await lap.status()).available == []
        told = await said("shed", "status")
        assert "desk and lap sync a database with the tables parts and recipes" in told
        assert "`meshnode adopt FILE`" in told

        async def has_arrived():
            return all([(each := await node.status()).rows == 2 and each.state == "up to date" for node in nodes])

        write(tmp_path / "desk.db", BREAD)
        await until(desk, has_arrived)
        await mesh.sync()
        for name in ("desk", "lap"):
            shown = await said(name, "status")
            assert shown.startswith("Up to date, as far as can be seen from outside the application.\n")
            assert " gap" not in shown
            assert "notice " not in shown
            assert ("is the only device" in shown) == (name == "desk")

        await desk.retire("shed")
        assert "shed" not in await said("desk", "status")
        assert (await said("desk", "peers")).splitlines()[-1].split()[1:3] == ["shed", "retired"]


async def test_commands_show_an_adopted_table_as_its_application_does(tmp_path):
    async with devices(tmp_path) as mesh:
        desk = await mesh.start("desk")
        await desk.adopt_file(write(tmp_path / "app.db", SCHEMA + BREAD), whole=False)
        await desk.put("recipes", {"id": 2}, {"title": "Bread", "note": "hidden by the first"})
        await desk.wait_synced()
        assert [each.shown_rows for each in await desk.tables()] == [1, 1]
        assert (await desk.show_table("recipes")).definition.shown_rows == 1
        assert (await desk.status()).shown_rows == 2
        for command in ("events", "table show parts", "get parts id=1 --explain", "history", "conflicts", "digest"):
            result = await meshnode(*command.split(), home=tmp_path / "desk")
            assert (result.code, ":meshnode-" in result.out) == (0, False), command


@pytest.mark.parametrize("version", [0, 1])
async def test_advice_to_upgrade_is_shown_on_the_device_that_is_behind(tmp_path, version):
    async with devices(tmp_path) as mesh:
        desk, lap = nodes = await mesh.start("desk"), await mesh.start("lap")
        await desk.adopt_file(write(tmp_path / "desk.db", SCHEMA), whole=False)
        await lap.adopt_file(write(tmp_path / "lap.db", SCHEMA), whole=False)
        await mesh.sync()
        write(tmp_path / "desk.db", f"BEGIN IMMEDIATE; ALTER TABLE parts ADD n; PRAGMA user_version = {version}; END")
        await mesh.sync()
        for node in nodes:
            status, findings = await node.status(), (await node.doctor(["schema"])).findings
            assert (len(status.mismatches), len(status.files[0].versions)) == (1, version)
            assert (status.state == "needs attention") == (node is lap)
            assert ("to fix" in "".join(mismatch_lines(status.mismatches))) == (node is lap)
            assert ("upgrade the application" in str(findings)) == (node is lap)


async def test_restoring_a_deleted_row_needs_no_attention(tmp_path):
    async with devices(tmp_path) as mesh:
        desk = await mesh.start("desk")
        await desk.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        await desk.put("notes", {"id": "a"}, {"title": "Milk"})
        await desk.remove("notes", {"id": "a"})
        await desk.put("notes", {"id": "a"}, {"title": "Milk"})
        assert [each.is_expected for each in (await desk.status()).notices] == [True]


def test_a_retired_device_is_not_told_to_add_databases():
    available = [AvailableDatabaseView(tables=["notes"], devices=["lap"])]
    assert [status_of({}, available=available, retired=each).available for each in (False, True)] == [available, []]


def test_a_reader_is_told_why_its_changes_are_not_sent():
    file = AdoptedFileView(database="app.db", schema="main", tables=["t"], unsigned=2, own_state="up to date")
    assert "while it is a reader" in status_of({}, role="reader", files=[file]).summary
