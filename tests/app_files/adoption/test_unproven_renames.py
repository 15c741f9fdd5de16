"""A rename that leaves no trace is a drop and an add. An older device's change is then shown or listed, never lost."""

import peewee
import pytest
import sqlalchemy
from alembic.migration import MigrationContext
from alembic.operations import Operations
from playhouse.migrate import SqliteMigrator
from support.working_copies import adopted, agreed, open_conflicts, sync

from meshnode.store.tables.queries import key_of

pytestmark = pytest.mark.slow

NOTE = "CREATE TABLE {} (id {} NOT NULL PRIMARY KEY, {} TEXT, place TEXT)"
TAG = "CREATE TABLE tag (id INTEGER PRIMARY KEY, label TEXT, note {} REFERENCES note (id) ON DELETE CASCADE)"
ROWS = """
INSERT INTO note VALUES (1, 'one', 'p1'), (2, 'two', 'p2'), (3, 'three', 'p3'), (4, 'four', 'p4');
INSERT INTO tag (label, note) VALUES ('p1', 1), ('p2', 2), ('p3', 3), ('p4', 4)
"""
CHANGES = """
UPDATE note SET body = 'edited' WHERE id = 2;
DELETE FROM note WHERE id = 3;
UPDATE note SET body = NULL WHERE id = 4;
INSERT INTO note VALUES (9, 'nine', 'p9');
INSERT INTO tag (label, note) VALUES ('p9', 9)
"""
BODIES = {"p1": {"one"}, "p2": {"two", "edited"}, "p3": {"three"}, "p4": {"four", None}, "p9": {"nine"}}


def alembic_batch(device, _key):
    engine = sqlalchemy.create_engine(f"sqlite:///{device.path}", poolclass=sqlalchemy.NullPool)
    with engine.begin() as db, Operations(MigrationContext.configure(db)).batch_alter_table("note") as batch:
        batch.alter_column("body", new_column_name="content")


def peewee_rebuild(device, _key):
    with peewee.SqliteDatabase(device.path) as db:
        SqliteMigrator(db).rename_column("note", "body", "content", legacy=True).run()


def copied_column(device, _key):
    device.do("ALTER TABLE note ADD content TEXT; UPDATE note SET content = body; ALTER TABLE note DROP body")


def rebuilt_table(device, key):
    """Do what Django does for RenameModel and a later AlterField. The rebuild drops the triggers with their trace."""
    copy = f"{NOTE.format('new__memo', key, 'content')}; INSERT INTO new__memo SELECT * FROM memo"
    swap = "DROP TABLE memo; ALTER TABLE new__memo RENAME TO memo"
    device.do(f"ALTER TABLE note RENAME TO memo; {copy}; {swap}", foreign_keys=False)


# The steps: `a` or `b` migrates, `b` makes its `changes`, or both `sync`. With `unseen`, no node runs in between.
ORDERS = {
    "online": "a sync changes sync b",
    "apart": "changes a b",
    "editor-first": "changes b sync a",
    "editor-first-while-stopped": "unseen b a",
    "editor-last-while-stopped": "a sync unseen b",
}


def play(folder, migration, key, steps, *, has_version=True):
    members = a, b = adopted(folder, f"{NOTE.format('note', key, 'body')}; {TAG.format(key)}", ROWS)
    for step in steps.split():
        a.time.now_ms += 60_000
        if step == "sync":
            sync(a, b, strict=False)
        elif step in ("changes", "unseen"):
            b.do(CHANGES)
            if step == "changes":
                b.settle(strict=False)
            else:
                b.restart()
        else:
            device = {"a": a, "b": b}[step]
            migration(device, key)
            device.do(f"PRAGMA user_version = {int(has_version)}")
            device.settle()
    return members


def offered(device):
    """Return what a device's conflicts offer: each cell as its row's id and value, and a delete as the id alone."""
    found = set()
    for conflict in (each for each in device.listed() if device.copy.session.bindings[each.table_no].name != "tag"):
        row_id = int(key_of(conflict.row.key)["id"])
        for value in (side.value for side in conflict.sides):
            if conflict.column is not None:
                found.add((row_id, value))
            else:
                found.add((row_id,) if value is None else (row_id, value.get("content")))
    return found


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
@pytest.mark.parametrize("has_version", [True, pytest.param(False, marks=pytest.mark.full("variants"))])
@pytest.mark.parametrize("migration", [alembic_batch, peewee_rebuild, copied_column, rebuilt_table])
def test_an_older_devices_changes_are_shown_or_listed(migration, has_version, key, order, tmp_path):
    members = _, editor = play(tmp_path, migration, key, ORDERS[order], has_version=has_version)
    table = "memo" if migration is rebuilt_table else "note"
    rows = agreed(members, f"SELECT CAST(id AS INTEGER), content, place FROM {table} ORDER BY id")
    shown = {(row_id, content) for row_id, content, _ in rows}
    deleted = {(3,)} - {(row_id,) for row_id, _ in shown}
    assert {(1, "one"), (2, "edited"), (3,), (4, None), (9, "nine")} <= shown | deleted | offered(editor)
    assert all(place == f"p{row_id}" and content in BODIES[place] for row_id, content, place in rows)
    tags = agreed(members, f"SELECT label, place FROM tag LEFT JOIN {table} AS t ON t.id = tag.note ORDER BY 1")
    assert ("p9", "p9") in tags
    assert all(label == place for label, place in tags)


@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
@pytest.mark.parametrize("migration", [alembic_batch, peewee_rebuild, copied_column, rebuilt_table])
def test_devices_that_sync_before_they_upgrade_list_nothing(migration, key, tmp_path):
    members = play(tmp_path, migration, key, "changes sync a sync b")
    table = "memo" if migration is rebuilt_table else "note"
    rows = agreed(members, f"SELECT content, label FROM {table} AS t JOIN tag ON t.id = tag.note ORDER BY label")
    assert (rows, open_conflicts(*members)) == ([("one", "p1"), ("edited", "p2"), (None, "p4"), ("nine", "p9")], [])


def test_choosing_the_delete_of_a_copied_row_removes_it_everywhere(tmp_path):
    members = _, editor = play(tmp_path, rebuilt_table, "TEXT", ORDERS["online"])
    sync(*members)
    (conflict,) = (each for each in editor.listed() if key_of(each.row.key)["id"] == "3")
    editor.resolve(conflict, first=conflict.ours.value is None)
    assert agreed(members, "SELECT id FROM memo ORDER BY id") == [("1",), ("2",), ("4",), ("9",)]
