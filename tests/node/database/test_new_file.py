"""A new file of `node.database` is empty until the application has created a table."""

import shutil
import sqlite3
from contextlib import closing

import pytest
from support.own_database import ENTRIES, insert, memos, signed, sql, sync_status

from meshnode import BlockingNode

pytestmark = pytest.mark.slow


def is_empty(db):
    queries = ("SELECT count(*) FROM sqlite_master", "PRAGMA user_version", "PRAGMA application_id")
    return all(sql(db, each) == [(0,)] for each in queries)


def in_block(db, memo):
    with db.migration(version=1):
        assert is_empty(db)
        sql(db, ENTRIES)
    sql(db, insert(memo))


def on_first_use(db, memo):
    sql(db, ENTRIES, insert(memo))


def on_a_plain_connection(db, memo):
    with closing(sqlite3.connect(db.path)) as connection:
        connection.executescript(f"{ENTRIES}; {insert(memo)}")


@pytest.mark.parametrize("create", [in_block, on_first_use, on_a_plain_connection])
def test_it_stays_empty_through_pairing_and_restarts_and_then_keeps_its_first_row(mesh, desk, create):
    here = desk.database(desk.home.path / "a.db")
    create(here, "Bus")
    signed(here)
    desk.add_table("prefs", {"name": "TEXT"}, {})
    desk.put("prefs", {"name": "dark"}, {})
    lap = mesh.add("lap", paired=False)
    path = lap.database(lap.home.path / "a.db").path
    lap.join(desk.invite().invite)
    lap.add_table("prefs", {"name": "TEXT"}, {})
    lap = mesh.restart(lap)
    there = lap.database(path)
    with there.live("SELECT 1"), lap.live("SELECT name FROM prefs") as results:
        assert [{"name": "dark"}] in results
    assert is_empty(there)

    create(there, "Tea")
    mesh.wait_synced()
    rows = "SELECT * FROM entries ORDER BY memo"
    assert sql(here, rows) == sql(there, rows)
    assert memos(there) == ["Bus", "Tea"]
    assert sql(there, "SELECT name FROM prefs") == [("dark",)]
    assert sync_status(lap).problems == lap.conflicts() == []


def test_the_first_row_gets_an_id_from_this_devices_block(mesh, desk):
    lap = mesh.add("lap")
    mesh.partition(lap)
    files = [node.database(node.home.path / "a.db") for node in (desk, lap)]
    for db in files:
        on_first_use(db, "Tea")
    assert len({row for db in files for row in sql(db, "SELECT id FROM entries")}) == 2


def test_blocks_that_create_nothing_leave_it_empty_and_in_sync(tmp_path):
    with BlockingNode.open(tmp_path / "home", enabled=False) as node:
        db = node.database(tmp_path / "a.db")
        with db.migration(version=1):
            pass
        with pytest.raises(sqlite3.OperationalError), db.migration(version=2):
            sql(db, "BEGIN", ENTRIES, "SELECT typo")
        signed(db)
        assert is_empty(db)
        assert [file.own_state for file in node.adopted_files()] == ["up to date"]
        assert not node.check().differences


def test_a_first_migration_that_is_killed_pauses_the_file(tmp_path):
    first, copy = tmp_path / "first", tmp_path / "copy"
    with BlockingNode.open(first / "home", enabled=False) as node:
        db = node.database(first / "a.db")
        with db.migration(version=1):
            sql(db, ENTRIES, insert("Half"))
            shutil.copytree(first, copy, ignore=shutil.ignore_patterns("*.lock", "*-shm"))  # what a kill would leave
    with BlockingNode.open(copy / "home", enabled=False) as node:
        db = node.database(copy / "a.db")
        assert [file.cause.code for file in node.adopted_files()] == ["unfinished-migration"]
        with db.migration(version=1):
            sql(db, "UPDATE entries SET memo = 'Whole'")
        assert [(file.problem, file.tables) for file in node.adopted_files()] == [("", ["entries"])]
        assert memos(db) == ["Whole"]


def test_an_empty_file_can_be_renamed(tmp_path):
    with BlockingNode.open(tmp_path / "home", enabled=False) as node:
        node.database(tmp_path / "a.db")
    path = (tmp_path / "a.db").rename(tmp_path / "b.db")
    with BlockingNode.open(tmp_path / "home", enabled=False) as node:
        node.database(path)
        assert [(file.database, file.problem) for file in node.adopted_files()] == [(str(path), "")]
