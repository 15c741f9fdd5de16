"""A mesh of 0.5.0 that had a member on an earlier build loses nothing once all devices are upgraded."""

import asyncio
from contextlib import ExitStack
from dataclasses import dataclass

import pytest
from support.adopted_homes import conflicts, sync
from support.command import run_code
from support.damage import execute
from support.nodes import loopback
from support.verbs import done

from compat.builds import FORMATS, OLDEST_RELEASE, Device, sql, until
from compat.test_adopted_homes import KILLED
from compat.test_stored_data import ask
from meshnode import Node

pytestmark = pytest.mark.slow

ROWS = "SELECT id, label, length(data), substr(data, -4) FROM t ORDER BY id"


@dataclass
class Note:
    id: str
    title: str = ""
    body: str = ""
    pinned: bool = False


@pytest.fixture
def desk(tmp_path):
    return tmp_path / "desk"


@pytest.fixture
def old(tmp_path):
    return tmp_path / "old"


def sync_notes(host, *guests):
    """Run the nodes until they have the same notes. Their other tables may differ."""
    with host.running() as address, ExitStack() as running:
        for guest in guests:
            running.enter_context(guest.running(address))
        until(lambda: len({device.run("digest", "notes") for device in (host, *guests)}) == 1, 20)
        host.run("wait", "--live", "--timeout", 20)


@pytest.fixture
def edited_apart(unpack, desk, old, tmp_path):
    unpack("concurrent-edits")
    sync_notes(Device(desk), Device(old), Device(tmp_path / "laptop"))


def test_concurrent_edits_without_ancestry_are_listed(edited_apart, desk):
    listed = {
        each["key"]["id"]: {each["ours"]["value"], each["theirs"]["value"]}
        for each in conflicts(desk)
        if each["column"] == "title"
    }
    assert (listed["newer"], listed["mixed"]) == ({"desk", "laptop"}, {"desk", "old"})


def test_edits_after_the_upgrade_conflict_although_a_member_was_never_upgraded(unpack, desk, tmp_path):
    unpack("concurrent-edits")
    laptop = tmp_path / "laptop"
    for home in (desk, laptop):
        done(home, "put", "notes", "id=mixed", f"body={home.name}")
    sync_notes(Device(desk), Device(laptop))
    at_desk, at_laptop = ([each for each in conflicts(home) if each["column"] == "body"] for home in (desk, laptop))
    assert [(each["ours"]["value"], each["theirs"]["value"], each["certainty"]) for each in at_desk] == [
        ("desk", "laptop", "certain")
    ]
    assert [each["id"] for each in at_laptop] == [at_desk[0]["id"]]


def test_a_device_of_the_last_release_that_still_waits_agrees_with_an_upgraded_one(
    unpack, desk, last_release, tmp_path
):
    unpack("concurrent-edits")
    devices = Device(desk), Device(tmp_path / "laptop", last_release)
    for device in devices:
        device.run("put", "notes", "id=mixed", f"body={device.home.name}")
    sync_notes(*devices)
    at_desk, at_laptop = ({each["id"]: each["column"] for each in device.json("conflicts")} for device in devices)
    assert at_desk == at_laptop
    assert sorted(at_desk.values()) == ["body", "title"]


def test_a_decision_closes_a_conflict_without_ancestry_for_both_authors(edited_apart, desk, tmp_path):
    laptop = tmp_path / "laptop"
    (conflict,) = (each for each in conflicts(laptop) if each["key"] == {"id": "newer"})
    done(laptop, "conflicts", "resolve", conflict["id"], "--prefer", "desk")
    sync_notes(Device(desk), Device(laptop))
    for home in (desk, laptop):
        assert [each for each in conflicts(home) if each["key"] == {"id": "newer"}] == []
        assert {row["id"]: row["title"] for row in ask(home, "rows", "notes")}["newer"] == "desk"


def test_a_table_that_the_member_lacked_arrives(edited_apart, old):
    assert ask(old, "rows", "tags") == [{"id": "food"}]


def test_a_row_that_reuses_a_deleted_key_arrives(edited_apart, desk):
    assert ask(desk, "get", "notes", "id=reused") == {"id": "reused", "title": "new", "body": "text", "pinned": None}


async def test_an_edit_of_a_deleted_row_is_a_conflict_that_restores_the_whole_row(edited_apart, desk):
    async with Node(desk, config=loopback()) as node:
        notes = await node.table("notes", Note).create(key="id")
        assert await notes.get("edited") is None  # only its title is left
        conflict = next(each for each in await node.conflicts() if each.key == {"id": "edited"})
        await node.resolve_conflict(conflict.id, prefer="old")
        assert await notes.get("edited") == Note("edited", "offline", "text", True)


def assert_synced(old, desk, expected):
    sync(old, desk)
    assert sql(old / "app.db", ROWS) == sql(desk / "app.db", ROWS) == expected
    assert conflicts(old) == conflicts(desk) == []
    done(old, "check")


def test_a_large_value_that_the_member_ignored_arrives(unpack, old, desk):
    unpack("ignored-value")
    sync(old, desk)
    for home in (old, desk):
        assert sql(home / "app.db", ROWS) == [("x", "edited", 1_500_000, b"xxxx"), ("y", "own", 1_500_000, b"yyyy")]
        done(home, "check")


@pytest.mark.parametrize("commit", [FORMATS[5], OLDEST_RELEASE])
def test_large_values_that_were_local_reach_a_peer(commit, unpack, old, desk):
    unpack(f"local-values-{commit}")
    assert_synced(old, desk, sql(old / "app.db", ROWS))


def test_local_values_sync_if_their_rows_events_were_evicted(unpack, old, desk):
    unpack("local-values-evicted")
    execute(desk / "app.db", "UPDATE t SET label = 'theirs' WHERE id = 'edited'")
    edited, *others = sql(old / "app.db", ROWS)
    assert_synced(old, desk, [("edited", "theirs", *edited[2:]), *others])


def test_local_values_survive_a_kill_during_the_move(unpack, old, desk):
    unpack(f"local-values-{OLDEST_RELEASE}")
    expected = sql(old / "app.db", ROWS)
    for step in ("app_files.adoption.adopting.store_move._build_store", "home.directory.Home.change_setting"):
        assert asyncio.run(run_code(KILLED, str(old), f"meshnode.{step}")).code == 9
    assert_synced(old, desk, expected)
