"""A checkout overwrites or deletes nothing that only the file has."""

import pytest
from support.working_copies import adopted, agreed, listed, sync, with_profile

from meshnode.app_files.adoption.migrations import announce

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)"
ROWS = "INSERT INTO t VALUES (1, CAST('old' AS BLOB), 'first'), (2, 'other', 'second')"
PROFILE = 'name = "app"\n'
LOCAL = PROFILE + '[tables.t]\nlocal_columns = ["b"]\n'


def write_blob(device):
    with device.app() as db, db.blobopen("t", "a", 1) as blob:
        blob.write(b"new")


def sides(conflict):
    return [conflict.detail.first.value, conflict.detail.second.value]


def test_a_blob_write_syncs_when_another_column_is_checked_out(tmp_path):
    a, b = adopted(tmp_path, TABLE, ROWS)
    write_blob(b)
    a.do("UPDATE t SET b = 'edited' WHERE id = 1")
    assert agreed([a, b], "SELECT a, b FROM t WHERE id = 1") == [(b"new", "edited")]
    assert (a.conflicts(), b.conflicts(), b.check()) == ([], [], [])


def test_a_blob_write_conflicts_with_an_edit_of_its_cell(tmp_path):
    a, b = with_profile(tmp_path, TABLE, PROFILE, ROWS)
    write_blob(b)
    a.do("UPDATE t SET a = 'theirs' WHERE id = 1")
    (conflict,) = listed([a, b])
    assert {conflict.ours.value, conflict.theirs.value} == {b"new", "theirs"}


def test_a_blob_write_conflicts_with_a_delete_of_its_row(tmp_path):
    a, b = with_profile(tmp_path, TABLE, PROFILE, ROWS)
    write_blob(b)
    a.do("DELETE FROM t WHERE id = 1")
    a.settle()
    a.time.now_ms += 10
    sync(a, b)
    (conflict,) = listed([a, b])  # the write has no date, so the delete counts as later
    a.resolve(conflict, first=conflict.ours.value is not None)
    assert agreed([a, b], "SELECT a FROM t WHERE id = 1") == [(b"new",)]


def test_a_row_without_a_note_is_captured_when_its_key_is_inserted(tmp_path):
    a, b = with_profile(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a, b)", PROFILE)
    a.do("INSERT INTO t VALUES ('k', 'theirs', NULL)")
    b.do("INSERT INTO t VALUES ('k', NULL, 'ours'); DELETE FROM meshnode_notes")
    assert agreed([a, b], "SELECT * FROM t") == [("k", "theirs", "ours")]
    assert b.check() == []


@pytest.mark.parametrize(("sql", "value"), [("9e999", "Infinity"), ("CAST(x'ff' AS TEXT)", b"\xff")])
def test_a_value_that_no_event_can_carry_becomes_a_conflict(sql, value, tmp_path):
    a, b = adopted(tmp_path, TABLE, ROWS)
    b.do(f"UPDATE t SET a = {sql}")
    sync(a, b)
    a.do("UPDATE t SET b = 'edited'")
    sync(a, b)
    assert b.conflicts() == []
    a.do("UPDATE t SET a = 'theirs' WHERE id = 1; DELETE FROM t WHERE id = 2")
    assert agreed([a, b], "SELECT id, a FROM t") == [(1, "theirs")]
    by_column = {each.detail.column: sides(each) for each in b.conflicts()}
    assert (by_column["a"], by_column[None][0]["a"], by_column[None][1]) == ([value, "theirs"], value, None)


def test_a_rewritten_row_keeps_its_local_columns(tmp_path):
    a, b = with_profile(tmp_path, TABLE, LOCAL, ROWS)
    b.do("UPDATE t SET b = 'own ' || id")
    a.do("BEGIN; DELETE FROM t; INSERT INTO t (id, a) VALUES (1, 'edited'), (2, 'other'); COMMIT")
    sync(a, b)
    assert (b.query("SELECT * FROM t"), b.conflicts()) == ([(1, "edited", "own 1"), (2, "other", "own 2")], [])


@pytest.mark.parametrize("is_marked", [True, False], ids=["plain delete", "perhaps a key change"])
def test_local_columns_become_a_conflict_only_if_the_delete_is_a_guess(is_marked, tmp_path, monkeypatch):
    if not is_marked:
        table = announce.FileTable
        monkeypatch.setattr(announce, "FileTable", lambda *fields, marks_key_changes, **more: table(*fields, **more))
    a, b = with_profile(tmp_path, TABLE, LOCAL, ROWS)
    b.do("UPDATE t SET b = 'own'")
    a.do("DELETE FROM t WHERE id = 2; INSERT INTO t (id, a) VALUES (3, 'other')")
    assert agreed([a, b], "SELECT id FROM t") == [(1,), (3,)]
    assert [sides(each)[0]["b"] for each in b.conflicts()] == ([] if is_marked else ["own"])
