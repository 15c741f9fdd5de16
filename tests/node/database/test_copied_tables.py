"""A declared migration that copies a table to a new name loses none of the changes of a device that runs it later."""

from contextlib import closing

import pytest
from support.own_database import signed, sql

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE {} (id {} PRIMARY KEY NOT NULL, body TEXT)"
ROWS = "INSERT INTO note VALUES (1, 'one'), (2, 'two'), (3, 'three')"
CHANGES = ("UPDATE note SET body = NULL WHERE id = 2", "DELETE FROM note WHERE id = 3")


def migrate(db, version, script):
    with db.migration(version=version), closing(db.connect()) as connection:
        connection.executescript(f"BEGIN IMMEDIATE; {script}; COMMIT")
    signed(db)


def copy(key):
    return f"{TABLE.format('memo', key)}; INSERT INTO memo SELECT * FROM note; DROP TABLE note"


def install(mesh, key):
    mesh.add("lap")
    desk, lap = dbs = [node.database(node.home.path / "app.db") for node in mesh]
    for db in dbs:
        migrate(db, 1, TABLE.format("note", key))
    sql(desk, ROWS)
    mesh.wait_synced()
    return desk, lap


def offered(node):
    """Return the row and the value of each side that is a cell or a delete."""
    sides = ((each.key["id"], side.value) for each in node.conflicts() for side in (each.ours, each.theirs))
    return {(row_id, value) for row_id, value in sides if not isinstance(value, dict)}


def test_a_cleared_cell_and_a_delete_are_listed(mesh):
    desk, lap = install(mesh, "TEXT")
    migrate(desk, 2, copy("TEXT"))
    sql(lap, *CHANGES)
    mesh.wait_synced()
    migrate(lap, 2, copy("TEXT"))
    mesh.wait_synced()
    assert offered(list(mesh)[1]) == {("2", "two"), ("2", None), ("3", None)}


def test_equal_copies_that_are_made_apart_list_nothing(mesh):
    dbs = install(mesh, "INTEGER")
    mesh.partition()
    for db in dbs:
        migrate(db, 2, copy("INTEGER"))
    mesh.heal()
    for _ in range(3):  # a repair may follow another device's
        mesh.wait_synced()
    assert [sql(db, "SELECT body FROM memo ORDER BY id") for db in dbs] == [[("one",), ("two",), ("three",)]] * 2
    assert [node.conflicts() for node in mesh] == [[], []]


def test_a_program_can_state_the_rename(mesh, desk):
    first, lap = install(mesh, "INTEGER")
    desk.adopt_file(first.path, renames={"note": "memo"})
    migrate(first, 2, copy("INTEGER"))
    sql(lap, *CHANGES)
    mesh.wait_synced()
    migrate(lap, 2, copy("INTEGER"))
    mesh.wait_synced()
    assert [sql(db, "SELECT * FROM memo") for db in (first, lap)] == [[(1, "one"), (2, None)]] * 2
    assert [node.conflicts() for node in mesh] == [[], []]
