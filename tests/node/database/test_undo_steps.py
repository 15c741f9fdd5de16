"""Several commits as one named step of undo."""

import pytest
from support.own_database import sql

from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE IF NOT EXISTS notes (id TEXT PRIMARY KEY, title TEXT, body TEXT, color TEXT)"


def open_notes(node):
    db = node.database(node.home.path / "notes.db", merge={"notes.body": "text"})
    with db.migration():
        sql(db, SCHEMA)
    return db


def note(db):
    return sql(db, "SELECT title, body, color FROM notes")


def test_a_step_is_undone_and_redone_whole_and_has_a_name(desk):
    db = open_notes(desk)
    with db.step("New note"):
        sql(db, "INSERT INTO notes (id) VALUES ('a')")
        with db.step("Rename"):
            sql(db, "UPDATE notes SET title = 'Plan'")
    sql(db, "UPDATE notes SET color = 'red'")
    assert (db.can_undo, db.undo_name) == (True, "")
    for words in ("One", "One two"), ("One two three", "One two three four"):
        db.begin_step("Typing")
        for text in words:
            sql(db, f"UPDATE notes SET body = '{text}'")
    assert db.undo_name == "Typing"

    db.undo()
    assert (note(db), db.redo_name) == ([("Plan", "One two", "red")], "Typing")
    db.redo()
    sql(db, "UPDATE notes SET body = 'Other'")  # the step is still open, but the undo has split it
    db.end_step()
    states = []
    while db.can_undo:
        states.append((db.undo_name, db.undo().changed, [body for _, body, _ in note(db)]))
    assert states == [
        ("Typing", 1, ["One two three four"]),
        ("Typing", 1, ["One two"]),
        ("Typing", 1, [None]),
        ("", 1, [None]),
        ("New note", 1, []),
    ]


def test_what_another_device_writes_during_a_step_is_never_undone(mesh, desk):
    db, other = open_notes(desk), open_notes(mesh.add("lap"))
    sql(db, "INSERT INTO notes VALUES ('a', 'Plan', 'Start. Middle. End.', 'red')")

    def take_turns(*assignments):
        mesh.wait_synced()
        db.begin_step("Typing")
        for author, assignment in zip((db, other, db), assignments, strict=True):
            sql(author, f"UPDATE notes SET {assignment}")
            mesh.wait_synced()

    take_turns("body = 'A. ' || body", "body = body || ' Theirs.', color = 'blue'", "body = 'B. ' || body, title = 'X'")
    db.undo()
    assert note(db) == [("Plan", "Start. Middle. End. Theirs.", "blue")]

    take_turns("title = 'Mine'", "title = 'Theirs'", "title = title || ' and mine'")
    with pytest.raises(UsageError, match="cannot be undone"):
        db.undo()
    assert note(db)[0][0] == "Theirs and mine"
