"""ADD COLUMN needs no scan, and every file still ends up with the same values."""

import pytest
from support.working_copies import adopted, agreed, listed, sync

from meshnode.app_files.sqlite import app_file

pytestmark = pytest.mark.slow

ROWS = "SELECT v, w FROM t ORDER BY id"


@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
@pytest.mark.parametrize(("definition", "default"), [("", None), ("REAL DEFAULT 1", 1.0)])
def test_a_column_is_added_without_a_scan(tmp_path, monkeypatch, key, definition, default):
    a, b = adopted(tmp_path, f"CREATE TABLE t (id {key} PRIMARY KEY, v)")
    a.do("INSERT INTO t VALUES (1, 0), (2, 0), (3, 0), (4, 0)")
    sync(a, b)
    monkeypatch.setattr(app_file, "all_rows", lambda *_: pytest.fail("the table is scanned"))
    add = f"ALTER TABLE t ADD COLUMN w {definition}"
    a.do(f"{add}; UPDATE t SET w = 5 WHERE id = 1; UPDATE t SET w = NULL WHERE id = 2")
    sync(a, b)
    b.do(add)
    sync(a, b)
    b.do("UPDATE t SET v = 1 WHERE id = 3")
    sync(a, b)
    assert a.query(ROWS) == b.query(ROWS) == [(0, 5), (0, None), (1, default), (0, default)]
    assert [set(event.columns) for _, event in b.own_log()] == [{"v"}]


def deleted_and_replaced(tmp_path):
    """Return devices of which one has deleted a row, and the other has then written all of its columns."""
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, v)", "INSERT INTO t VALUES ('k', 'old')")
    for device, statement in ((a, "DELETE FROM t"), (b, "UPDATE t SET v = 'new'")):
        device.do(statement)
        device.settle()
    return a, b


def test_a_row_that_has_outlived_a_delete_is_alike_in_files_that_got_it_before_and_after_a_new_column(tmp_path):
    devices = a, b = deleted_and_replaced(tmp_path)
    b.receive(a)
    b.settle()
    for device in devices:
        device.do("ALTER TABLE t ADD COLUMN w")
        device.settle()
    assert agreed(devices, ROWS) == []
    (conflict,) = listed(devices)
    a.resolve(conflict, first=conflict.ours.is_write)
    assert agreed(devices, ROWS) == [("new", None)]


def test_a_row_that_a_user_has_kept_against_a_delete_stays_after_a_new_column(tmp_path):
    devices = _, b = deleted_and_replaced(tmp_path)
    (conflict,) = listed(devices)
    b.resolve(conflict, first=conflict.ours.is_write)
    sync(*devices)
    for device in devices:
        device.do("ALTER TABLE t ADD COLUMN w")
    assert (agreed(devices, ROWS), listed(devices)) == ([("new", None)], [])
