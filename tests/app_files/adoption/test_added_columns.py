"""ADD COLUMN needs no scan, and every file still ends up with the same values."""

import pytest
from support.working_copies import adopted, sync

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
