"""Undo takes back the user's last action, wholly and nothing more, or refuses."""

import sqlite3
import time
from contextlib import closing

import pytest
from support.own_database import held_back, signed, sql

from meshnode.app_files.sqlite import commits
from meshnode.errors import NotFoundError, UsageError

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE notes (id INTEGER PRIMARY KEY, title TEXT UNIQUE);
CREATE TABLE cards (id INTEGER PRIMARY KEY, title TEXT, is_open DEFAULT 0, image BLOB);
CREATE TABLE settings (name TEXT PRIMARY KEY, value);
CREATE TABLE drafts (note REFERENCES notes ON DELETE CASCADE PRIMARY KEY, body);
CREATE VIEW options AS SELECT * FROM settings;
CREATE TRIGGER set_option INSTEAD OF INSERT ON options BEGIN INSERT INTO settings VALUES (new.name, new.value); END;
"""
SEARCH = """
CREATE VIRTUAL TABLE search USING fts5 (title);
CREATE TRIGGER added AFTER INSERT ON notes BEGIN INSERT INTO search (rowid, title) VALUES (new.id, new.title); END;
CREATE TRIGGER removed AFTER DELETE ON notes BEGIN DELETE FROM search WHERE rowid = old.id; END;
"""
LOCAL = ["settings", "drafts", "cards.is_open", "cards.image"]
RENAME = "UPDATE notes SET title = 'Renamed' WHERE id = 1"


def open_notes(node, path, schema=SCHEMA, local=LOCAL):
    db = node.database(path, local=local)
    with db.migration(), closing(db.connect()) as connection:
        connection.executescript(schema)
    return db


@pytest.fixture
def db(desk, tmp_path):
    """Has a step that could be undone, but must not be in place of a later write."""
    db = open_notes(desk, tmp_path / "a.db")
    sql(db, "INSERT INTO notes VALUES (1, 'One'), (2, 'Two')", "INSERT INTO drafts VALUES (2, 'Draft')")
    sql(db, "INSERT INTO cards VALUES (1, 'Card', 1, x'0000')")
    signed(db)
    assert db.can_undo
    return db


def content(db):
    return [sql(db, f"SELECT * FROM {table}") for table in ("notes", "cards", "settings", "drafts")]


def assert_refuses(db, reason):
    before = content(db)
    for _ in range(2):
        with pytest.raises(NotFoundError, match=reason):
            db.undo()
    assert not db.can_undo
    assert content(db) == before


@pytest.mark.parametrize(
    "commit",
    [
        ["INSERT INTO settings VALUES ('theme', 'dark')"],
        ["INSERT INTO settings VALUES ('theme', 'dark') RETURNING name", RENAME],
        [RENAME, "INSERT INTO options VALUES ('theme', 'dark')"],
        ["UPDATE cards SET is_open = 0"],
        ["UPDATE cards SET title = 'Both', is_open = 0"],
        ["DELETE FROM cards"],
        ["REPLACE INTO cards (id, title) VALUES (1, 'Other')"],
        ["DELETE FROM notes WHERE id = 2"],
    ],
    ids=" ".join,
)
def test_a_commit_that_changes_local_data_is_neither_halved_nor_skipped(desk, db, commit):
    with held_back(desk, db):
        sql(db, "INSERT INTO notes VALUES (3, 'Not read yet')")
        sql(db, *commit)
        assert not db.can_undo
    assert_refuses(db, "stays on this device")


def test_local_data_is_noticed_in_a_batch_and_in_a_blob(db):
    with closing(db.connect()) as connection:
        for begin, reason in ("BEGIN", "stays on this device"), ("SELECT 1", "read apart"):
            connection.execute(begin)
            with connection, connection.blobopen("cards", "image", 1) as blob:
                blob.write(b"ab")
            assert_refuses(db, reason)
            sql(db, "INSERT INTO notes DEFAULT VALUES")
        connection.isolation_level = None
        connection.executemany("INSERT INTO settings VALUES (?, 0)", iter("ab"))
    assert_refuses(db, "stays on this device")


@pytest.mark.parametrize(
    "commit",
    [
        ["UPDATE cards SET title = replace(title, 'C', 'K')"],
        ["DELETE FROM notes WHERE id = 1"],
        ["DELETE FROM drafts WHERE note = 1", RENAME],
    ],
    ids=" ".join,
)
def test_a_commit_that_leaves_local_data_alone_is_undone(db, commit):
    sql(db, "INSERT INTO settings VALUES ('theme', 'dark')")
    before = content(db)
    sql(db, *commit)
    after = content(db)
    assert db.can_undo
    db.undo()
    assert content(db) == before != after
    db.redo()
    assert content(db) == after


def test_a_local_write_that_is_rolled_back_does_not_count(db):
    sql(db, RENAME)
    sql(db, "INSERT INTO settings VALUES ('theme', 'dark')", "ROLLBACK")
    assert db.undo().updated == 1


def test_redo_does_not_bring_back_a_row_without_its_local_values(db):
    assert db.undo().deleted == 1
    assert not db.can_redo
    with pytest.raises(NotFoundError):
        db.redo()


def test_an_index_that_triggers_keep_follows_an_undo(desk, tmp_path):
    db = open_notes(desk, tmp_path / "a.db", SCHEMA.splitlines()[1] + SEARCH, local=[])
    sql(db, "INSERT INTO notes (title) VALUES ('Bread')")
    sql(db, "DELETE FROM notes")
    db.undo()
    assert sql(db, "SELECT title FROM search('bread')") == [("Bread",)]
    sql(db, "INSERT INTO notes (title) VALUES ('Milk')", "INSERT INTO search VALUES ('By hand')")
    assert not db.can_undo


def test_a_commit_is_not_undone_together_with_the_import_before(desk, db):
    with held_back(desk, db):
        sql(db, RENAME, *(f"INSERT INTO notes (title) VALUES ({n})" for n in range(commits.IMAGE_ROWS)))
        sql(db, "UPDATE notes SET title = 'Again' WHERE id = 1")
    assert_refuses(db, "read apart")


def test_another_connection_s_commit_is_neither_undone_nor_skipped(db):
    with closing(sqlite3.connect(db.path, isolation_level=None)) as other:
        other.execute(RENAME)
    assert not db.can_undo
    assert_refuses(db, "another connection")


def test_a_commit_is_not_undone_together_with_one_that_got_the_lock_first(desk, db):
    with held_back(desk, db), closing(db.connect()) as own, closing(sqlite3.connect(db.path)) as other:
        own.execute("BEGIN")
        with other:
            other.execute(RENAME)
        with own:
            own.execute("INSERT INTO notes (title) VALUES ('Own')")
    assert_refuses(db, "another connection")


def test_a_write_through_the_node_is_not_skipped(desk, db):
    sql(db, RENAME)
    db.undo()
    desk.put("notes", {"id": 2}, {"title": "Put"})
    assert not db.can_redo
    assert_refuses(db, "through the node")
    sql(db, RENAME)
    db.undo()
    assert sql(db, "SELECT title FROM notes ORDER BY id") == [("One",), ("Put",)]
    assert_refuses(db, "through the node")


@pytest.mark.parametrize("decision", ["desk", "lap", "resolve", "acknowledge"])
def test_a_decision_in_a_conflict_is_not_skipped(mesh, desk, db, tmp_path, decision):
    there = open_notes(mesh.add("lap"), tmp_path / "b.db")
    mesh.wait_synced()
    mesh.partition()
    sql(db, RENAME)
    signed(db)
    sql(there, "UPDATE notes SET title = 'From lap' WHERE id = 1")
    mesh.heal()
    mesh.wait_synced()
    (conflict,) = desk.conflicts()
    if decision == "acknowledge":
        desk.acknowledge_conflict(conflict.id)
    elif decision == "resolve":
        desk.resolve_conflict(conflict.id, prefer="desk")
    else:
        desk.settle_conflicts([conflict.id], prefer=decision)
    assert_refuses(db, "conflict was decided")


def test_a_refused_choice_leaves_the_last_step_to_undo(mesh, desk, db, tmp_path):
    there = open_notes(mesh.add("lap"), tmp_path / "b.db")
    mesh.wait_synced()
    mesh.partition()
    sql(db, RENAME)
    signed(db)
    sql(there, "UPDATE notes SET title = 'From lap' WHERE id = 1")
    mesh.heal()
    mesh.wait_synced()
    sql(db, "INSERT INTO notes VALUES (3, 'Renamed')")
    (conflict,) = desk.conflicts()
    with pytest.raises(UsageError, match="change or delete the note “Renamed”"):
        desk.resolve_conflict(conflict.id, prefer="desk")
    assert not desk.settle_conflicts([conflict.id], prefer="desk")[0].settled
    db.undo()
    assert sql(db, "SELECT title FROM notes ORDER BY id") == [("From lap",), ("Two",)]


def test_a_refused_step_is_not_skipped_and_another_device_s_row_keeps_its_parent(mesh, desk, tmp_path):
    schema = "CREATE TABLE notes (id INTEGER PRIMARY KEY, parent REFERENCES notes ON DELETE CASCADE)"
    here, there = (open_notes(node, tmp_path / f"{n}.db", schema, []) for n, node in enumerate((desk, mesh.add("lap"))))
    sql(here, "INSERT INTO notes VALUES (1, NULL)")
    sql(here, "INSERT INTO notes VALUES (2, NULL)")
    mesh.wait_synced()
    sql(there, "INSERT INTO notes VALUES (3, 2)")
    mesh.wait_synced()
    for _ in range(2):
        with pytest.raises(UsageError, match="rows of notes refer to one that it added"):
            here.undo()
    assert not here.can_undo
    assert sql(here, "SELECT count(*) FROM notes") == [(3,)]
    there.undo()
    mesh.wait_synced()
    assert here.can_undo
    assert here.undo().deleted == 1


def test_a_commit_is_not_undone_without_a_row_that_its_replace_removed(db):
    session = db.connection_class.file.follower.copy.session
    session.next_count_ms.update(dict.fromkeys(session.bindings, 2**60))  # as in a large table
    replace = "REPLACE INTO notes VALUES (3, 'One')", "UPDATE notes SET title = 'Three' WHERE id = 3"
    sql(db, "PRAGMA foreign_keys = OFF", *replace)
    signed(db)
    assert_refuses(db, "signed at once")


def test_history_keeps_a_commit_whole_although_it_has_paused(desk, db):
    before = content(db)
    with closing(db.connect()) as connection, connection:
        connection.execute("DELETE FROM notes WHERE id = 1")
        connection.execute("UPDATE notes SET title = 'Renamed' WHERE id = 2")
        time.sleep(1.1)
        connection.execute("INSERT INTO notes VALUES (3, 'Three')")
    report = desk.revert(transaction=desk.activity().transactions[0].id)
    assert (report.changed, content(db)) == (3, before)
