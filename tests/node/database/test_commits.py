"""Commits stay apart although the node follows them later, and can be undone and redone."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime

import pytest
from support.own_database import ENTRIES, held_back, insert, memos, sql

from meshnode import NotFoundError, UsageError
from meshnode.app_files.adoption.rounds import actions
from meshnode.app_files.sqlite import commits

pytestmark = pytest.mark.slow

MODES = [{}, {"isolation_level": None}, {"autocommit": False}]


def open_entries(node, file, **declared):
    db = node.database(file, **declared)
    with db.migration():
        sql(db, ENTRIES)
    return db


@pytest.fixture
def db(desk, tmp_path):
    return open_entries(desk, tmp_path / "a.db")


def rename(old, new):
    return f"UPDATE entries SET memo = '{new}' WHERE memo = '{old}'"


def undo_all(db):
    """Return the memos after each step."""
    states = []
    while db.can_undo:
        db.undo()
        states.append(" ".join(memos(db)))
    return states


def test_saves_and_queries_go_on_while_the_node_is_busy(desk, db):
    assert not db.can_undo
    with held_back(desk, db):
        for each in insert("a"), rename("a", "b"), "INSERT INTO entries (memo) SELECT memo || '2' FROM entries":
            sql(db, each)
        assert db.query("SELECT count(*) AS n FROM entries") == [{"n": 2}]
        assert db.can_undo
    assert undo_all(db) == ["b", "a", ""]
    db.redo()
    with held_back(desk, db):
        assert db.can_redo
        sql(db, insert("c"))
        assert not db.can_redo
    with pytest.raises(NotFoundError, match="no commit to redo"):
        db.redo()
    assert undo_all(db) == ["a", ""]


def test_commits_without_images_join_only_those_that_overlap_them(desk, db, monkeypatch):
    monkeypatch.setattr(commits, "IMAGE_ROWS", 1)
    with held_back(desk, db), closing(sqlite3.connect(db.path, isolation_level=None)) as other:
        other.execute(insert("a"))
        sql(db, insert("b"), insert("c"))
        sql(db, rename("b", "d"))
        sql(db, rename("d", "e"))
        other.execute(rename("e", "f"))
    assert [each.count for each in desk.activity("entries").transactions] == [1, 1, 2, 1]


def test_the_oldest_commits_of_a_long_backlog_are_joined(desk, db, monkeypatch):
    monkeypatch.setattr(actions, "_PARTS", 3)
    with held_back(desk, db):
        for each in insert("a"), *map(rename, "abcd", "bcde", strict=False):
            sql(db, each)
    assert undo_all(db) == ["d", "c"]
    sql(db, insert("f"))
    desk.wait_synced()
    sql(db, insert("g"))
    assert sql(db, "SELECT count(images) FROM meshnode_commits") == [(1,)]


def test_images_ignore_how_a_connection_converts_values(desk, db, monkeypatch):
    monkeypatch.setitem(sqlite3.converters, "TEXT", lambda _: "converted")
    connection = sqlite3.connect(db.path, factory=db.connection_class, detect_types=sqlite3.PARSE_DECLTYPES)
    connection.text_factory, connection.row_factory = bytes, lambda *_: None
    with held_back(desk, db), closing(connection):
        for each in insert("a"), rename("a", "b"):
            connection.execute(each)
            connection.commit()
    assert undo_all(db) == ["a", ""]


def test_a_file_without_the_table_of_boundaries_gets_it(mesh, desk, db):
    desk.close()
    sql(db, "DROP TABLE meshnode_commits", insert("a"))
    desk = mesh.restart(desk)
    db = open_entries(desk, db.path)
    with held_back(desk, db):
        sql(db, rename("a", "b"))
        sql(db, rename("b", "c"))
    assert undo_all(db) == ["b", "a"]


def test_a_connection_prepares_a_new_table_by_itself(mesh, tmp_path):
    lap = mesh.add("lap")
    db = lap.database(tmp_path / "b.db")
    with held_back(lap, db):
        sql(db, ENTRIES, "PRAGMA user_version = 1", insert("a"))
        sql(db, rename("a", "b"))
        assert sql(db, "SELECT id > 1 FROM entries") == [(1,)]
    assert undo_all(db) == ["a", ""]


def test_a_rebuild_under_another_name_is_a_drop_and_an_add(desk, db):
    sql(db, insert("a"), *(insert(f"Invoice number {n}") for n in range(7)))
    desk.wait_synced()
    with held_back(desk, db):
        copy = "INSERT INTO memos SELECT * FROM entries WHERE memo <> 'a'"
        sql(db, ENTRIES.replace("entries", "memos"), copy, "DROP TABLE entries")
    desk.wait_synced()
    assert [(each.table, each.rows) for each in desk.tables()] == [("entries", 8), ("memos", 7)]


@pytest.mark.parametrize("mode", MODES, ids=str)
def test_a_connection_can_write_after_a_migration_that_has_only_read(db, mode):
    with closing(sqlite3.connect(db.path, factory=db.connection_class, **mode)) as connection:
        with db.migration():
            connection.execute("PRAGMA user_version").fetchall()
        with connection:
            connection.execute(insert("a"))
    assert undo_all(db) == [""]


@pytest.mark.parametrize("mode", MODES, ids=str)
def test_a_loop_over_a_select_commits_while_the_node_writes(desk, db, mode):
    sql(db, *map(insert, "abcd"))
    desk.wait_synced()
    with closing(sqlite3.connect(db.path, factory=db.connection_class, **mode)) as connection:
        for key, memo in connection.execute("SELECT id, memo FROM entries"):
            with connection:
                connection.execute(rename(memo, "seen"))
            desk.table("entries").patch(key, memo=memo.upper())
    assert memos(db) == [*"ABCD"]


def test_edits_under_merge_rules_can_be_undone_and_redone_repeatedly(desk, tmp_path):
    db = open_entries(desk, tmp_path / "a.db", merge={"entries.memo": "text"})
    for each in insert("one"), rename("one", "one two"), rename("one two", "one three"):
        sql(db, each)
    for _ in range(2):
        assert undo_all(db) == ["one two", "one", ""]
        assert [db.redo() and memos(db) for _ in range(3)] == [["one"], ["one two"], ["one three"]]


def test_only_a_date_function_takes_a_datetime(db):
    params = {"day": datetime(2026, 3, 5, tzinfo=UTC)}
    rows = db.query("SELECT datetime(:day) AS at, strftime('%d', :day) AS day", params)
    assert rows == [{"at": "2026-03-05 00:00:00", "day": "05"}]
    for read in db.query, db.live:
        with pytest.raises(UsageError, match="date function"):
            read("SELECT date(:day), datetime(memo) > :day FROM entries", params)


def test_an_edit_stays_apart_from_the_script_that_has_just_seeded_its_row(desk, tmp_path):
    db = desk.database(tmp_path / "a.db")
    with held_back(desk, db), closing(db.connect()) as connection:
        connection.executescript(f"{ENTRIES}; {insert('a')}; {insert('b')}")
        sql(db, rename("a", "c"), "DELETE FROM entries WHERE memo = 'b'")
    assert undo_all(db) == ["a b"]
