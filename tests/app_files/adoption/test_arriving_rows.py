"""A row that only waits for changes which are still arriving is no conflict."""

import pytest
from support.working_copies import adopted, open_conflicts, sync, with_profile

from meshnode.app_files.adoption.repairing import moves
from meshnode.app_files.adoption.showing import arrivals, batches
from meshnode.app_files.adoption.state import base_rows, file_conflicts
from meshnode.engine.conflicts import conflict_store
from meshnode.store.tables.pending_rows import RowId

SCHEMA = """
    CREATE TABLE shelves (id INTEGER PRIMARY KEY, name TEXT UNIQUE, floor);
    CREATE TABLE books (id INTEGER PRIMARY KEY, shelf INTEGER REFERENCES shelves ON DELETE CASCADE);
    CREATE TABLE notes (id INTEGER PRIMARY KEY, book INTEGER REFERENCES books ON DELETE CASCADE)"""
BOOK = "INSERT INTO books (shelf) SELECT id FROM shelves; INSERT INTO notes (book) SELECT id FROM books"


def kinds(device):
    return [each.kind.value for each in device.conflicts()]


def ever_listed(device):
    return device.bench.read(lambda tx: conflict_store.changed_after(tx, 0, 9, listed=True))


def write(device, script):
    device.do(script)
    device.settle()


@pytest.fixture
def overtaken(tmp_path):
    """Return the author of a shelf, and a running device that has only received another's book and note on it."""
    desk, lap, phone = adopted(tmp_path, SCHEMA, count=3)
    write(desk, "INSERT INTO shelves (name) VALUES ('Poetry')")
    sync(desk, lap)
    write(lap, BOOK)
    phone.copy.arrivals.is_running = True
    phone.receive(lap)
    phone.settle()
    return desk, phone


def test_children_that_overtake_their_parent_are_never_listed(overtaken):
    desk, phone = overtaken
    assert phone.copy.step().expects_rows
    phone.receive(desk)
    phone.settle()
    assert phone.query("SELECT count(*) FROM notes") == [(1,)]
    assert not ever_listed(phone)
    assert not phone.copy.step().expects_rows


@pytest.mark.parametrize("elapsed_ms", [arrivals.GRACE_MS, -3_600_000])
def test_children_are_listed_if_their_parent_does_not_arrive(overtaken, elapsed_ms):
    _, phone = overtaken
    phone.time.now_ms += elapsed_ms
    phone.settle()
    assert kinds(phone) == ["orphan", "orphan"]


def test_children_are_listed_as_soon_as_their_parent_turns_out_to_be_deleted(overtaken):
    desk, phone = overtaken
    write(desk, "DELETE FROM shelves")
    phone.receive(desk)
    phone.settle()
    assert kinds(phone) == ["orphan", "orphan"]


def test_children_wait_as_long_as_the_changeset_of_their_parent(tmp_path):
    desk, lap, phone = adopted(tmp_path, SCHEMA, count=3)
    write(desk, "INSERT INTO shelves (name) VALUES ('Poetry'), ('Prose')")
    sync(desk, lap)
    write(lap, BOOK)
    phone.receive(desk, 1)
    phone.receive(lap)
    phone.settle()
    phone.time.now_ms += 10 * arrivals.GRACE_MS
    phone.restart()
    phone.settle()
    sync(desk, phone)
    assert phone.query("SELECT count(*) FROM notes") == [(2,)]
    assert not ever_listed(phone)


def test_a_clash_that_a_later_batch_ends_is_never_listed(tmp_path, monkeypatch):
    desk, lap = adopted(tmp_path, SCHEMA, "INSERT INTO shelves VALUES (1, 'Poetry', 1)")
    write(desk, "INSERT INTO shelves VALUES (2, 'New', 2)")
    write(desk, "UPDATE shelves SET name = 'Verse' WHERE id = 1")
    write(desk, "UPDATE shelves SET name = 'Poetry' WHERE id = 2")
    monkeypatch.setattr(batches, "BATCH_ROWS", 1)
    sync(desk, lap)
    assert lap.query("SELECT name FROM shelves ORDER BY id") == [("Verse",), ("Poetry",)]
    assert not ever_listed(lap)


@pytest.mark.parametrize("stalls", [False, True])
def test_a_real_conflict_is_listed_when_a_backlog_ends_or_stalls(tmp_path, stalls):
    desk, lap = adopted(tmp_path, SCHEMA, "INSERT INTO shelves VALUES (1, 'Poetry', 1)")
    write(desk, "DELETE FROM shelves")
    write(lap, BOOK)
    desk.copy.arrivals.has_backlog = True
    desk.receive(lap)
    desk.settle()
    assert not kinds(desk)
    desk.copy.arrivals.has_backlog = stalls
    desk.time.now_ms += arrivals.GRACE_MS * stalls
    desk.settle()
    assert kinds(desk) == ["orphan", "orphan"]


def test_a_waiting_row_is_listed_if_a_migration_changes_its_primary_key(overtaken):
    _, phone = overtaken
    columns = "id INTEGER, book INTEGER REFERENCES books ON DELETE CASCADE, PRIMARY KEY (id, book)"
    rebuild = f"CREATE TABLE new ({columns}); INSERT INTO new SELECT * FROM notes; DROP TABLE notes"
    phone.do(f"BEGIN; {rebuild}; ALTER TABLE new RENAME TO notes; PRAGMA user_version = 1; COMMIT")
    phone.settle()
    phone.time.now_ms += arrivals.GRACE_MS
    phone.settle()
    assert sorted(each.detail.is_left_out for each in phone.conflicts()) == [False, True]  # the book, and its note


def test_a_waiting_row_can_be_given_a_new_id(overtaken):
    def new_keys(workspace):
        (row,) = (each for each in file_conflicts.active_rows(workspace.tx) if each.table_no == max(workspace.tables))
        return moves.move_if_safe(workspace, {row: {"id": 7}})

    assert overtaken[1].copy.session.run(new_keys)


def test_a_row_is_not_moved_while_its_edit_has_yet_to_win_over_an_equal_insert(tmp_path):
    desk, lap = with_profile(tmp_path, "CREATE TABLE episodes (url TEXT PRIMARY KEY NOT NULL, heard)", None)
    write(desk, "INSERT INTO episodes VALUES ('a', 0)")
    write(desk, "UPDATE episodes SET heard = 1")
    lap.time.now_ms = desk.time.now_ms + 1000
    write(lap, "INSERT INTO episodes VALUES ('a', 0)")
    desk.receive(lap)
    desk.settle()

    def new_keys(workspace):
        (table_no,) = workspace.tables
        ((key, _),) = base_rows.page(workspace.tx, table_no, b"", 9)
        wanted = {RowId(table_no, key): {"url": "b"}}
        assert moves.move(workspace, wanted)
        return moves.move_if_safe(workspace, wanted)

    assert (desk.query("SELECT heard FROM episodes"), open_conflicts(desk)) == ([(0,)], [])
    assert not desk.copy.session.run(new_keys)
