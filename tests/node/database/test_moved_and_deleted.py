"""An application goes on syncing after its user has moved, copied or deleted its files, or reinstalled it."""

import shutil
import sqlite3
from contextlib import closing

import pytest
from support.board import installations, sync
from support.waiting import wait_until

from meshnode import BlockingNode
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow
launch = pytest.fixture(installations)


def signed_titles(board):
    board.flush()
    (file,) = board.node.adopted_files()
    assert (file.database, file.problem) == (str(board.db.path), "")
    return sorted(row.columns["title"] for row in board.node.rows("tags"))


@pytest.mark.parametrize(
    ("move", "old", "new", "place"),
    [
        (shutil.move, "lap", "new", {"name": "new"}),
        (shutil.copytree, "lap", "new", {"name": "new"}),
        (shutil.move, "lap/home", "lap/sync", {"name": "lap", "home": "sync"}),
        (shutil.move, "lap/board.db", "lap/cards.db", {"name": "lap", "file": "cards.db"}),
        (shutil.copy, "lap/board.db", "lap/cards.db", {"name": "lap", "file": "cards.db"}),
    ],
)
def test_moved_files_are_followed(launch, tmp_path, move, old, new, place):
    lap = launch("lap")
    lap.add("kept", "deleted")
    lap.flush()
    lap.node.close()
    move(tmp_path / old, tmp_path / new)
    lap = launch(**place)
    lap.add("new")
    lap.delete("deleted")
    assert signed_titles(lap) == lap.titles() == ["kept", "new"]


@pytest.mark.parametrize("adopts", [False, True])
def test_the_database_that_is_passed_to_open_is_followed(tmp_path, adopts):
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    with BlockingNode.open(old / "home", database=old / "app.db", enabled=False) as node:
        node.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
        node.put("notes", {"id": "a"}, {"body": "before"})
        if adopts:
            node.adopt()
    old.rename(new)
    with BlockingNode.open(new / "home", database=new / "app.db", enabled=False) as node:
        node.put("notes", {"id": "b"}, {"body": "after"})
    with closing(sqlite3.connect(new / "app.db")) as connection:
        assert connection.execute("SELECT body FROM notes ORDER BY id").fetchall() == [("before",), ("after",)]


def test_a_copied_folder_becomes_another_device_by_joining(launch, tmp_path, monkeypatch):
    # Each copy can make the inviter restart its stream, which it otherwise does only once a minute.
    monkeypatch.setattr("meshnode.sync.sender.GENESIS_REWIND_MS", 100)
    desk = launch("desk")
    lap = launch("lap", invite=desk.invite())
    lap.add("old")
    sync(desk, lap)
    lap.node.close()
    shutil.copytree(tmp_path / "lap", tmp_path / "pad")
    lap, pad = launch("lap"), launch("pad")
    wait_until(lambda: not (lap.node.status().publishing or pad.node.status().publishing))
    lap.add("lap")
    added_ms = wall_ms()
    wait_until(lambda: wall_ms() > added_ms + 1)  # copies that insert in one millisecond make one row, with a conflict
    pad.add("pad")
    pad.node.join(desk.invite())
    lap.node.resume()
    for board in lap, pad, lap:
        sync(desk, board)
    assert desk.titles() == lap.titles() == pad.titles() == ["lap", "old", "pad"]


@pytest.mark.parametrize(("declares", "folder"), [(False, "lap"), (True, "lap"), (False, "moved")])
def test_a_deleted_database_refills_and_keeps_a_new_write(launch, tmp_path, declares, folder):
    lap = launch("lap", declares=declares)
    lap.add("old 1", "old 2")
    lap.flush()
    lap.node.close()
    lap.db.path.unlink()
    lap.folder.rename(tmp_path / folder)
    lap = launch(folder, declares=declares)
    lap.add("new")
    assert signed_titles(lap) == lap.titles() == ["new", "old 1", "old 2"]
    assert lap.node.conflicts() == []


def test_a_write_in_the_transaction_that_creates_the_tables_again_is_kept(launch):
    lap = launch("lap")
    lap.add("old")
    lap.flush()
    lap.node.close()
    lap.db.path.unlink()
    lap = launch("lap", first=[f"INSERT INTO {table} (title) VALUES ('new')" for table in ("cards", "tags")])
    assert signed_titles(lap) == lap.titles() == ["new", "old"]


@pytest.mark.parametrize(("declares", "reinstalls"), [(True, 1), (False, 2)])
def test_pairing_after_a_reinstall_brings_back_nothing_old(launch, declares, reinstalls):
    desk, lap = (launch(name, declares=declares) for name in ("desk", "lap"))
    lap.add("1", "2", "3", "4", "5", "6")
    lap.node.join(desk.invite())
    sync(desk, lap)
    lap.node.set_online(False)
    lap.rename("5", "5 unsent")
    lap.delete("6")
    desk.delete("1")
    desk.rename("2", "2 by desk")
    desk.add("desk")
    for _ in range(reinstalls):
        lap.node.close()
        shutil.rmtree(lap.node.home.path)
        lap = launch("lap", declares=declares)
    lap.add("lap")
    lap.delete("3")
    lap.rename("4", "4 by lap")
    lap.add("undone")
    lap.db.undo()  # the node writes to the file, which must not clear its notes
    lap.node.join(desk.invite())
    sync(desk, lap)
    assert desk.titles() == lap.titles() == ["2 by desk", "4 by lap", "5 unsent", "desk", "lap"]


@pytest.mark.parametrize("lost", ["home", "board.db"])
def test_starter_rows_do_not_return(launch, lost):
    def seeded(name, **options):
        board = launch(name, declares=True, **options)
        with board.db.migration(2):
            if board.sql("PRAGMA user_version") == [(0,)]:
                board.sql("INSERT INTO cards (title) VALUES ('Inbox'), ('Welcome')", "PRAGMA user_version = 2")
        return board

    desk = seeded("desk")
    lap = seeded("lap", invite=desk.invite())
    sync(desk, lap)
    lap.node.close()
    desk.delete("Welcome")
    desk.rename("Inbox", "Today")
    (lap.folder / lost).rename(lap.folder / "trash")
    lap = seeded("lap")
    lap.add("new")
    lap.node.join(desk.invite())
    sync(desk, lap)
    for board in desk, lap:
        assert board.sql("SELECT title FROM cards ORDER BY 1") == [("Today",), ("new",)]
