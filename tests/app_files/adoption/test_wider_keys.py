"""Devices that add a column to a primary key at different times keep each other's deletes, edits and inserts."""

import pytest
from support.working_copies import agreed, contested, listed, sync, with_profile

from meshnode.errors import UsageError
from meshnode.mesh.retention import eviction

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE folder (id {} PRIMARY KEY, colour);
CREATE TABLE note (title TEXT PRIMARY KEY, folder INT REFERENCES folder ON DELETE CASCADE)
"""
ROWS = """
INSERT INTO folder VALUES (1, 'red'), (2, 'blue'), (3, 'green');
INSERT INTO note VALUES ('one', 1), ('two', 2), ('three', 3)
"""
WIDEN = """
CREATE TABLE new_folder (space TEXT NOT NULL DEFAULT 'home', id INT, colour, PRIMARY KEY (space, id));
INSERT INTO new_folder (id, colour) SELECT * FROM folder; DROP TABLE folder; ALTER TABLE new_folder RENAME TO folder;
CREATE TABLE new_note (
    title TEXT PRIMARY KEY, folder INT, space TEXT NOT NULL DEFAULT 'home',
    FOREIGN KEY (space, folder) REFERENCES folder ON DELETE CASCADE
);
INSERT INTO new_note (title, folder) SELECT * FROM note; DROP TABLE note; ALTER TABLE new_note RENAME TO note
"""
NOTES = "SELECT title FROM note ORDER BY folder"


@pytest.fixture(params=["INT", "INTEGER"], ids=["plain key", "numbered key"])
def mesh(request, tmp_path):
    """Return a function that creates devices. A numbered key's table keeps the events with the new key on hold."""
    return lambda count=2: with_profile(tmp_path, SCHEMA.format(request.param), None, ROWS, count)


def widen(device, version=1):
    device.time.now_ms += 60_000
    device.do(f"BEGIN; {WIDEN}; PRAGMA user_version = {version}; COMMIT", foreign_keys=False)
    device.settle(strict=False)
    device.received.clear()  # it requests the events that it has dropped
    device.time.now_ms += 60_000


def staggered(members, *, new="", old="", version=1):
    """Upgrade the first device, run `new` there and `old` on the second, and then upgrade the rest in turn."""
    first, second, *_ = members
    widen(first, version)
    sync(*members, strict=False)
    first.do(new)
    second.do(old)
    sync(*members, strict=False)
    # It has dropped a part of that transaction. A node stops waiting for it at the author's next watermark.
    first.transact(lambda _, tx: tx.execute("DELETE FROM meshnode_changesets"))
    for device in members[1:]:
        sync(*members, strict=False)
        widen(device, version)
    sync(*members, strict=False)


def colours(members):
    return dict(agreed(members, "SELECT id, colour FROM folder ORDER BY id"))


def paint(folder, colour):
    return f"UPDATE folder SET colour = {colour} WHERE id = {folder};"


@pytest.mark.parametrize(("count", "version"), [(2, 0), (3, 1)])
def test_rows_stay_deleted_with_their_children(mesh, count, version):
    members = mesh(count)
    staggered(members, new="DELETE FROM folder WHERE id = 2", old="DELETE FROM folder WHERE id = 3", version=version)
    assert (colours(members), agreed(members, NOTES), listed(members)) == ({1: "red"}, [("one",)], [])


@pytest.mark.parametrize("count", [2, 3])
def test_edits_and_inserts_under_both_keys_are_kept(mesh, count):
    members = mesh(count)
    inserts = "INSERT INTO folder VALUES (4, 'grey'); INSERT INTO note VALUES ('four', 4)"
    staggered(members, new=paint(1, "'pink'"), old=paint(2, "'navy'") + paint(3, "NULL") + inserts)
    assert (colours(members), listed(members)) == ({1: "pink", 2: "navy", 3: None, 4: "grey"}, [])
    assert agreed(members, NOTES) == [("one",), ("two",), ("three",), ("four",)]


def test_edits_of_one_cell_conflict(mesh):
    members = mesh()
    staggered(members, new=paint(1, "'pink'"), old=paint(1, "'navy'"))
    assert contested(members) == {"pink", "navy"}


@pytest.mark.parametrize(("edited", "deleted"), [("new", "old"), ("old", "new")])
def test_an_edit_conflicts_with_a_delete(mesh, edited, deleted):
    members = mesh()
    staggered(members, **{edited: paint(1, "'pink'"), deleted: "DELETE FROM folder WHERE id = 1"})
    (conflict,) = listed(members)
    members[0].resolve(conflict, first=conflict.ours.is_write)
    assert colours(members)[1] == "pink"


def test_a_user_may_use_a_deleted_key_again(mesh):
    members = a, _ = mesh()
    a.do("DELETE FROM folder WHERE id > 1")
    sync(*members)
    staggered(
        members, new="INSERT INTO folder VALUES ('work', 2, 'blue')", old="INSERT INTO folder VALUES (3, 'green')"
    )
    # Nothing tells the row under the old key from one that has missed its delete.
    (conflict,) = listed(members)
    a.resolve(conflict, first=conflict.ours.is_write)
    assert colours(members) == {1: "red", 2: "blue", 3: "green"}


def test_a_delete_outlasts_compaction_while_the_other_device_is_away(mesh):
    members = a, b = mesh()
    a.do("DELETE FROM folder WHERE id = 3")
    a.settle()
    widen(a)
    sweep = eviction.compaction(a.bench.engine.context, "main", "folder")
    while sweep.step():
        pass
    sweep.finish()
    widen(b)
    sync(*members, strict=False)
    assert colours(members) == {1: "red", 2: "blue"}


def test_a_delete_that_was_not_captured_before_the_migration_is_a_conflict(mesh):
    members = a, b = mesh()
    widen(a)
    b.do("DELETE FROM folder WHERE id = 3")
    widen(b)
    sync(*members, strict=False)
    (conflict,) = b.conflicts()
    b.resolve(conflict, first=True)
    assert colours(members) == {1: "red", 2: "blue"}


def test_a_hidden_row_stays_listed(mesh):
    members = a, b = mesh()
    for device in members:
        device.do("CREATE UNIQUE INDEX one_of_each ON folder (lower(colour))")
    sync(*members)
    a.do("INSERT INTO folder VALUES (4, 'grey')")
    b.do("INSERT INTO folder VALUES (5, 'GREY')")
    sync(*members)
    staggered(members)
    (conflict,) = b.conflicts()
    assert conflict.ours.value == {"id": 5, "colour": "GREY"}
    with pytest.raises(UsageError, match="enter these values in your application"):
        b.resolve(conflict, first=True)
