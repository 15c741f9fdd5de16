"""A device that left, was removed or is a copy joins again, with the work that it has done meanwhile."""

import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import patch

import pytest
from support.board import installations, sync
from support.quic import BOB
from support.waiting import wait_until

from meshnode import BlockingNode, Home
from meshnode.app_files.adoption.authoring import signing
from meshnode.errors import MembershipError

pytestmark = pytest.mark.slow
launch = pytest.fixture(installations)


@pytest.fixture
def desk(launch):
    desk = launch("desk")
    desk.add("desk 1", "desk 2", "desk 3", "desk 4")
    return desk


@pytest.fixture
def lap(launch, desk):
    lap = launch("lap", invite=desk.invite())
    lap.add("lap 1", "lap 2")
    sync(desk, lap)
    return lap


def remove_while_away(desk, lap, **options):
    lap.set_online(False)
    cutoff_ms, _ = desk.retire("lap", **options).issued
    wait_until(lambda: time.time() * 1000 > cutoff_ms + 2)


def come_back(node):
    node.set_online(True)
    wait_until(lambda: node.status().retired)


def work(lap):
    lap.add("draft", "mistake")
    for old, new in ("draft", "new"), ("desk 1", "desk 1b"), ("lap 1", "lap 1b"):
        lap.rename(old, new)
    for title in "desk 2", "lap 2", "mistake":
        lap.delete(title)
    lap.flush()


def vote(board):
    board.sql("UPDATE cards SET votes = votes + 1 WHERE title LIKE 'desk 1%'")
    board.flush()


@pytest.mark.parametrize("how", ["left", "removed", "unaware"])
def test_both_sides_keep_their_work(desk, lap, how):
    vote(lap)
    if how == "left":
        lap.node.leave()
    else:
        remove_while_away(desk.node, lap.node)
    desk.add("other")
    desk.rename("desk 3", "desk 3b")
    desk.delete("desk 4")
    for board in desk, lap, lap:
        vote(board)
    work(lap)
    if how == "removed":
        come_back(lap.node)
    lap.rename("new", "newer")
    vote(lap)
    assert lap.titles() == ["desk 1b", "desk 3", "desk 4", "lap 1b", "newer"]
    assert "newer" not in desk.titles()
    assert lap.node.check().differences == []

    lap.node.join(desk.invite())
    lap.node.set_online(True)
    lap.rename("lap 1b", "lap 1c")
    sync(desk, lap)
    for board in desk, lap:
        assert board.titles() == ["desk 1b", "desk 3b", "lap 1c", "newer", "other"]
        assert board.sql("SELECT sum(votes) FROM cards") == [(5,)]
        assert board.node.conflicts() == []
        assert board.node.check().differences == []
        wait_until(lambda board=board: board.node.status().state == "up to date")


def test_edits_on_both_sides_are_conflicts_on_a_third_device_too(launch, desk, lap):
    pad = launch("pad", invite=desk.invite())
    remove_while_away(desk.node, lap.node)
    sync(desk, pad)
    work(lap)
    pad.rename("lap 1", "by pad")
    pad.rename("lap 2", "needed")
    come_back(lap.node)
    lap.node.close()
    lap = launch("lap")
    lap.node.join(desk.invite())
    for board in pad, lap, pad:
        sync(desk, board)
    for board in desk, lap, pad:
        conflicts = board.node.conflicts()
        assert [{each.ours.value, each.theirs.value} for each in conflicts if each.column] == [{"by pad", "lap 1b"}] * 2
        assert len(conflicts) == 4
        assert board.sql("SELECT * FROM cards") == desk.sql("SELECT * FROM cards")


def test_a_removed_device_takes_its_work_to_another_mesh_and_back(launch, desk, lap):
    remove_while_away(desk.node, lap.node)
    work(lap)
    come_back(lap.node)
    lap.add("later")
    lap.rename("new", "newer")
    lap.delete("desk 4")
    titles, pad = lap.titles(), launch("pad")
    lap.node.join(pad.invite())
    sync(pad, lap)
    assert pad.titles() == lap.titles() == titles
    assert pad.node.conflicts() == []
    lap.node.join(desk.invite(), leave_members=True)
    sync(desk, lap)
    assert {title for (title,) in desk.sql("SELECT title FROM cards")} >= set(titles)


def test_writes_that_were_revoked_on_purpose_do_not_return(desk, lap):
    stolen_ms = int(time.time() * 1000) + 2
    wait_until(lambda: time.time() * 1000 > stolen_ms + 2)
    lap.rename("desk 1", "by a thief")
    sync(desk, lap)
    remove_while_away(desk.node, lap.node, at_ms=stolen_ms)
    lap.node.join(desk.invite())
    lap.node.set_online(True)
    sync(desk, lap)
    assert desk.titles()[0] == lap.titles()[0] == "desk 1"


def test_a_readers_invite_loses_nothing_and_digits_work_too(desk, lap):
    remove_while_away(desk.node, lap.node)
    work(lap)
    come_back(lap.node)
    titles = lap.titles()
    with pytest.raises(MembershipError, match="reader"):
        lap.node.join(desk.invite(role="reader"))
    address = desk.node.nearby_open().addresses[0]
    with ThreadPoolExecutor() as pool:
        pairing = pool.submit(lap.node.pair, address)
        wait_until(lambda: lap.node.join_status().code and desk.node.nearby().code)
        code = lap.node.join_status().code
        lap.node.pair_answer(code, yes=True)
        desk.node.nearby_answer(code, yes=True)
        pairing.result()
    sync(desk, lap)
    assert desk.titles() == titles


@pytest.mark.parametrize("encrypt", [False, True])
def test_the_nodes_own_tables_take_writes_while_it_is_retired(tmp_path, encrypt):
    def notes(node):
        return {row["id"]: row["body"] for row in node.query("SELECT * FROM notes")}

    local = {"listen": "127.0.0.1", "mdns_enabled": False}
    with (
        BlockingNode.open(tmp_path / "desk", name="desk", **local) as desk,
        BlockingNode.open(
            Home(tmp_path / "lap", encrypt=encrypt), name="lap", invite=desk.invite().invite, **local
        ) as lap,
    ):
        lap.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
        for key in "abc":
            lap.put("notes", {"id": key}, {"body": "old"})
        lap.wait_synced()
        remove_while_away(desk, lap)
        lap.put("notes", {"id": "a"}, {"body": "unaware"})
        lap.remove("notes", {"id": "b"})
        come_back(lap)
        lap.put("notes", {"id": "d"}, {"body": "long " * 300_000})
        lap.remove("notes", {"id": "c"})
        lap.add_table("later", {"id": "TEXT"}, {"body": "TEXT"})
        lap.put("later", {"id": "e"}, {"body": "new table"})
        lap.check(repair=True)
        lap.join(desk.invite().invite)
        lap.wait_synced()
        assert notes(desk) == notes(lap) == {"a": "unaware", "d": "long " * 300_000}
        assert desk.query("SELECT body FROM later") == [{"body": "new table"}]
        assert desk.conflicts() == lap.conflicts() == []


def test_leaving_strands_no_write_by_accident(desk, lap):
    lap.node.set_online(False)
    lap.add("unsent")
    with pytest.raises(MembershipError, match="no other has confirmed"):
        lap.node.leave()
    lap.node.leave(timeout_s=0)
    lap.node.join(desk.invite())
    lap.node.set_online(True)
    sync(desk, lap)
    assert "unsent" in desk.titles()


def test_leaving_is_refused_while_a_write_cannot_be_signed(desk, lap):
    with closing(sqlite3.connect(lap.db.path, timeout=30)) as app:
        app.executescript("PRAGMA locking_mode = EXCLUSIVE; INSERT INTO tags (title) VALUES ('unsent')")
        lap.node.set_online(False)
        with pytest.raises(MembershipError, match=r"no other has confirmed.*board\.db"):
            lap.node.leave()
    lap.node.set_online(True)
    sync(desk, lap)
    lap.node.leave()
    assert desk.sql("SELECT count(*) FROM tags WHERE title = 'unsent'") == [(1,)]


def upgrade(board):
    with board.db.migration(2):
        board.sql("ALTER TABLE cards ADD COLUMN code TEXT", "UPDATE cards SET code = upper(title)")


def test_a_migration_of_an_unsigned_edit_beats_one_that_arrives_before_it_is_signed(desk, lap):
    remove_while_away(desk.node, lap.node)
    come_back(lap.node)
    lap.rename("lap 2", "lap 2b")
    upgrade(desk)
    desk.add("last")
    upgrade(lap)
    for board in desk, lap:
        board.flush()
    with patch.object(signing, "may_write", return_value=False):
        lap.node.join(desk.invite())
        wait_until(lambda: lap.sql("SELECT 1 FROM cards WHERE title = 'last'"))
    sync(desk, lap)
    for board in desk, lap:
        assert board.sql("SELECT code FROM cards WHERE title = 'lap 2b'") == [("LAP 2B",)]
        assert [{each.ours.value, each.theirs.value} for each in board.node.conflicts()] == [{"LAP 2", "LAP 2B"}]


@pytest.mark.parametrize("knows", [False, True])
def test_a_key_change_and_a_migration_keep_their_meaning(desk, lap, knows):
    for board in desk, lap:
        with board.db.migration(1):
            board.sql("CREATE TABLE pins (id INTEGER PRIMARY KEY, tag REFERENCES tags ON UPDATE CASCADE)")
    sync(desk, lap)
    remove_while_away(desk.node, lap.node)
    if knows:
        come_back(lap.node)
    lap.sql("UPDATE tags SET id = 'moved' WHERE title = 'lap 1'")
    desk.sql("INSERT INTO pins (tag) SELECT id FROM tags WHERE title = 'lap 1'")
    lap.rename("lap 2", "lap 2b")
    for board in desk, lap:
        upgrade(board)
    lap.sql("UPDATE cards SET code = 'typed' WHERE title = 'lap 1'")
    lap.flush()
    lap.node.join(desk.invite())
    lap.node.set_online(True)
    sync(desk, lap)
    for board in desk, lap:
        assert board.sql("SELECT tag FROM pins") == [("moved",)]
        assert board.sql("SELECT code FROM cards WHERE title LIKE 'lap%' ORDER BY title") == [("typed",), ("LAP 2B",)]


def test_a_device_that_a_removed_one_admitted_keeps_its_work(launch, desk):
    lap = launch("lap", invite=desk.invite(role="authority"))
    sync(desk, lap)
    desk.node.set_online(False)
    desk.node.retire("lap")
    pad = launch("pad", invite=lap.invite())
    pad.add("pad")
    sync(lap, pad)
    lap.node.close()
    desk.node.set_online(True)
    pad.node.join(desk.invite())
    sync(desk, pad)
    assert desk.titles() == pad.titles() == ["desk 1", "desk 2", "desk 3", "desk 4", "pad"]


def test_a_device_without_unsent_writes_can_leave_while_offline(desk, lap):
    desk.node.set_role("lap", "authority")
    sync(desk, lap)
    lap.node.set_online(False)
    lap.node.vouch(BOB.public_key.hex(), name="other")  # unlike a write, a record is still sent after leaving
    lap.node.leave()
    assert lap.node.status().retired
