"""Reconciling a file signs the application's new writes, and keeps any other difference as a conflict."""

import pytest
from support.working_copies import Killed, adopted, agreed, sync

from meshnode.features.adoption.sync import signing
from meshnode.store.tables import adopted_files

SCHEMA = "CREATE TABLE t (id {key} PRIMARY KEY, name, note);"
ROWS = "SELECT name, note FROM t ORDER BY id"

keys = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])


def damage(device, script):
    """Change the file and leave its notes as they were."""
    ((last,),) = device.query("SELECT coalesce(max(seq), 0) FROM meshnode_notes")
    device.do(f"{script}; DELETE FROM meshnode_notes WHERE seq > {last}")


def request_repair(device):
    device.transact(lambda _, tx: adopted_files.request_reconciliation(tx, device.copy.session.file_no))


def kept(device):
    """Return the file's side of each conflict, by column."""
    return {each.detail.column: each.detail.first.value for each in device.conflicts()}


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
    assert kept(b) == {"name": "hntact"}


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
    assert "damaged" in [each.detail.first.value for each in b.conflicts()]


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
    b.resolve(*b.conflicts(), first=True)
    assert agreed([a, b], ROWS) == [("blob", b"ab")]
