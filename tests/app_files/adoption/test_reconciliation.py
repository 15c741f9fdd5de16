"""Reconciling a file signs the application's new writes, and keeps any other difference as a conflict."""

import pytest
from support.working_copies import Killed, adopted, agreed, devices, sync

from meshnode.app_files.adoption.authoring import signing
from meshnode.review.conflicts.conflict_queries import listed_sides, shown_side
from meshnode.store.tables import adopted_files

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE t (id {key} PRIMARY KEY, name, note);"
ROWS = "SELECT name, note FROM t ORDER BY id"

keys = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])


def damage(device, script):
    """Change the file and leave its notes as they were."""
    ((last,),) = device.query("SELECT coalesce(max(seq), 0) FROM meshnode_notes")
    device.do(f"{script}; DELETE FROM meshnode_notes WHERE seq > {last}")


def request_repair(device):
    device.transact(lambda _, tx: adopted_files.request_reconciliation(tx, device.copy.session.file_no))


def written_by_b(folder, key):
    a, b = adopted(folder, SCHEMA.format(key=key))
    b.do("INSERT INTO t VALUES (1, 'intact', NULL), (2, 'second', NULL)")
    sync(a, b)
    assert b.query("SELECT count(*) FROM meshnode_notes") == [(2,)]
    return a, b


@keys
def test_a_flipped_bit_in_a_row_that_this_device_wrote_becomes_a_conflict(key, tmp_path):
    a, b = written_by_b(tmp_path, key)
    b.put_back(b.back_up().replace(b"intact", b"hntact"))
    request_repair(b)
    assert agreed([a, b], ROWS) == [("intact", None), ("second", None)]
    assert ("name", "hntact") in b.choices()


@pytest.mark.parametrize("fuse", range(0, 30, 3))
def test_an_interrupted_repair_tells_damage_from_writes_that_were_not_captured(fuse, tmp_path):
    a, b = written_by_b(tmp_path, "INTEGER")
    damage(b, "UPDATE t SET name = 'damaged' WHERE id = 1")
    request_repair(b)
    b.do("UPDATE t SET name = 'edited' WHERE id = 2")
    b.fuse = fuse
    with pytest.raises(Killed):
        b.settle()
    b.restart()
    assert agreed([a, b], ROWS) == [("intact", None), ("edited", None)]
    assert ("name", "damaged") in b.choices()


def test_a_repair_keeps_the_captured_writes_that_the_device_could_not_sign(tmp_path, monkeypatch):
    a, b = written_by_b(tmp_path, "TEXT")
    b.do("INSERT INTO t VALUES (3, 'third', NULL)")
    sync(a, b)
    with monkeypatch.context() as patch:
        patch.setattr(signing, "may_write", lambda _context: False)
        b.do("UPDATE t SET name = 'edited' WHERE id = 2; DELETE FROM t WHERE id = 3")
        b.settle()
        damage(b, "UPDATE t SET name = 'damaged' WHERE id = 1")
        request_repair(b)
        b.settle()
    assert agreed([a, b], ROWS) == [("intact", None), ("edited", None)]


def test_a_captured_delete_does_not_explain_a_row_that_went_missing_later(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="TEXT"), "INSERT INTO t VALUES (1, 'first', NULL)")
    b.do("DELETE FROM t; INSERT INTO t VALUES (1, 'again', NULL)")
    sync(a, b)
    damage(b, "DELETE FROM t")
    request_repair(b)
    assert agreed([a, b], ROWS) == [("again", None)]


def test_an_incremental_blob_write_is_kept_as_a_conflict_that_can_be_resolved(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="INTEGER"))
    b.do("INSERT INTO t VALUES (1, 'blob', zeroblob(2))")
    sync(a, b)
    with b.app() as db, db.blobopen("t", "note", 1) as blob:
        blob.write(b"ab")
    request_repair(b)
    assert agreed([a, b], ROWS) == [("blob", bytes(2))]
    b.choose(b"ab")
    assert agreed([a, b], ROWS) == [("blob", b"ab")]


@keys
def test_a_damaged_null_becomes_a_conflict(key, tmp_path):
    a, b = written_by_b(tmp_path, key)
    damage(b, "UPDATE t SET note = 0 WHERE id = 1")
    request_repair(b)
    assert agreed([a, b], ROWS) == [("intact", None), ("second", None)]
    assert ("note", 0) in b.choices()
    (conflict,) = b.listed()
    sides = dict(zip(("ours", "theirs"), b.bench.read(lambda tx: listed_sides(tx, conflict)), strict=True))
    shown, _ = b.bench.read(lambda tx: shown_side(tx, conflict, *sides.values()))
    assert sides[shown].value is None


@keys
@pytest.mark.parametrize("origin", ["before adoption", "after adoption"])
def test_a_backup_does_not_fill_the_nulls_of_a_row_that_reuses_an_id(key, origin, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key=key), "INSERT INTO t VALUES (3, 'first', 'old')")
    edit = "UPDATE t SET name = 'three'" if origin == "before adoption" else "DELETE FROM t"
    a.do(f"{edit}; INSERT OR IGNORE INTO t VALUES (3, 'three', 'old')")
    sync(a, b)
    backup = b.back_up()
    for script in ("DELETE FROM t", "INSERT INTO t VALUES (3, 'other', NULL)"):
        a.do(script)
        sync(a, b)
    b.put_back(backup)
    assert agreed([a, b], ROWS) == [("other", None)]
    old = {"name": "three", "note": "old"}
    assert all(each in b.choices() for each in (old.items() if key == "TEXT" else [(None, old)]))


def test_an_edit_to_a_deleted_row_in_a_backup_does_not_reach_the_row_that_reuses_its_id(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="INTEGER"), "INSERT INTO t VALUES (3, 'three', 'old')")
    backup = b.back_up()
    a.do("DELETE FROM t; INSERT INTO t VALUES (3, 'other', NULL)")
    sync(a, b)
    b.put_back(backup)
    b.do("UPDATE t SET name = 'edited'")
    assert agreed([a, b], ROWS) == [("other", None), ("edited", "old")]
    assert (None, {"name": "edited", "note": "old"}) in b.choices()


@keys
def test_a_file_adds_the_values_of_a_column_that_the_author_of_the_row_lacked(key, tmp_path):
    a, b = written_by_b(tmp_path, key)
    b.do("ALTER TABLE t ADD COLUMN extra")
    damage(b, "UPDATE t SET extra = name")
    request_repair(b)
    sync(a, b)
    assert b.query("SELECT extra FROM t ORDER BY id") == [("intact",), ("second",)]


def older_copy(folder, key):
    """Return a device that cleared a cell before adoption, and one whose file still has the value."""
    a, b = devices(folder)
    a.do(SCHEMA.format(key=key) + "INSERT INTO t VALUES (3, 'three', 'old')")
    b.put_back(a.back_up())
    a.do("UPDATE t SET note = NULL")
    a.adopt()
    b.receive(a)
    return a, b


@keys
def test_an_older_copy_does_not_fill_a_cell_that_was_cleared_before_adoption(key, tmp_path):
    a, b = older_copy(tmp_path, key)
    b.adopt(existing="copy")
    assert agreed([a, b], ROWS) == [("three", None)]
    assert ("note", "old") in b.choices()
    b.choose("old")
    assert agreed([a, b], ROWS) == [("three", "old")]


def test_a_write_to_an_older_copy_fills_a_cell_that_the_mesh_left_null(tmp_path):
    a, b = older_copy(tmp_path, "TEXT")
    b.is_caught_up = False
    b.adopt(existing="copy")
    b.do("UPDATE t SET note = 'typed'")
    b.is_caught_up = True
    assert agreed([a, b], ROWS) == [("three", "typed")]


def test_an_edit_between_matching_and_signing_does_not_fill_a_null(tmp_path, monkeypatch):
    a, b = older_copy(tmp_path, "TEXT")
    b.is_caught_up = False
    b.adopt(existing="copy")
    b.is_caught_up = True
    with monkeypatch.context() as patch:
        patch.setattr(signing, "sign", lambda *_arguments: signing.Signed(0, 0, more=True))
        while b.copy.session.is_matching:
            b.copy.step()
    b.do("UPDATE t SET name = 'edited'")
    assert agreed([a, b], ROWS) == [("edited", None)]
    assert ("note", "old") in b.choices()


def test_a_delete_in_a_released_file_is_offered_for_a_row_that_is_dated_ahead(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, x)", "INSERT INTO t VALUES ('kept', 1)")
    a.time.now_ms += 5000
    a.do("INSERT INTO t VALUES ('own', 2)")
    b.do("INSERT INTO t VALUES ('received', 3)")
    sync(a, b)
    a.time.now_ms -= 4000
    a.release_as_0_2_0()
    a.do("DELETE FROM t WHERE x > 1")
    a.adopt()
    assert {each.detail.second.value["x"] for each in a.conflicts()} >= {2, 3}
