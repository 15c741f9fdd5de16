"""Repairs and decisions keep the values that the store lacks under this file's column names, or that the file lacks."""

import pytest
from support.working_copies import agreed, contested, migrate, sync, with_profile

from meshnode.errors import UsageError


def of_kind(device, kind):
    return next(each for each in device.conflicts() if each.detail.kind == kind)


def test_swap_keeps_an_unsigned_default_in_a_unique_column(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, name, body)"
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('x', 'old', 'A')")
    for device in two:
        device.do("ALTER TABLE t ADD folder DEFAULT 'inbox'; CREATE UNIQUE INDEX i ON t (name, folder)")
    sync(*two)
    a.do("UPDATE t SET name = 'new'")
    b.do("INSERT INTO t VALUES ('y', 'new', 'B', 'inbox')")
    sync(*two)
    b.resolve(of_kind(b, "unique"), first=True)
    assert agreed(two, "SELECT id, folder FROM t ORDER BY 1") == [("y", "inbox")]


def test_swap_keeps_a_unique_value_under_a_former_name(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, body)"
    three = a, b, c = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('first', 'one', '')", count=3)
    for device in (a, b):
        migrate(device, "ALTER TABLE t RENAME name TO title")
    a.time.now_ms += 600_000
    c.do("INSERT INTO t VALUES ('x', 'same', 'C')"), a.do("INSERT INTO t VALUES ('y', 'same', 'A')")
    sync(*three, strict=False)
    a.resolve(of_kind(a, "unique"), first=True)
    assert agreed([a, b], "SELECT id, title FROM t WHERE id <> 'first' ORDER BY 1") == [("y", "same")]


def test_check_repair_lists_no_null_that_nobody_wrote(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, lo, hi, CHECK (lo <= hi))"
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('x', 1, 10)")
    for device in two:
        device.do("ALTER TABLE t ADD n DEFAULT 5 CHECK (n > 0)")
    sync(*two)
    a.do("UPDATE t SET lo = 8"), b.do("UPDATE t SET hi = 3")
    assert contested(two) == {1, 8}


def test_check_is_repaired_if_it_reads_a_value_under_a_former_name(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, x, y, cap, CHECK (x + y <= cap))"
    three = a, b, c = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('first', 1, 2, 77)", count=3)
    for device in (a, b):
        migrate(device, "ALTER TABLE t RENAME cap TO most")
    c.do("INSERT INTO t VALUES ('k', 1, 1, 10)")
    sync(*three, strict=False)
    a.time.now_ms += 600_000
    assert a.query("SELECT most FROM t WHERE id = 'k'") == [(10,)]
    a.do("UPDATE t SET x = 8 WHERE id = 'k'"), b.do("UPDATE t SET y = 7 WHERE id = 'k'")
    sync(a, b)
    assert a.query("SELECT * FROM t WHERE id = 'k'") == b.query("SELECT * FROM t WHERE id = 'k'") == [("k", 1, 7, 10)]


def test_restored_parent_is_made_valid_if_its_cells_began_as_null(tmp_path):
    schema = """CREATE TABLE p (id TEXT PRIMARY KEY, name, x, y, CHECK (x IS NULL OR y IS NULL));
        CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES p)"""
    a, b, _ = everyone = with_profile(tmp_path, schema, None, "INSERT INTO p (id, name) VALUES ('k', 'n')", count=3)
    a.do("UPDATE p SET x = 7; INSERT INTO c VALUES ('c', 'k')")
    b.do("UPDATE p SET y = 3"), b.settle(), b.do("DELETE FROM p")
    sync(a, b)
    sync(*everyone)
    assert [each.query("SELECT * FROM p") for each in everyone] == [[("k", "n", 7, None)]] * 3


@pytest.mark.parametrize("version", [0, 1])
def test_restored_parent_keeps_a_column_of_a_newer_version(tmp_path, version):
    schema = "CREATE TABLE p (id TEXT PRIMARY KEY, name); CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES p)"
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 'n')")
    migrate(a, "ALTER TABLE p ADD extra", version)
    a.time.now_ms += 600_000
    a.do("UPDATE p SET extra = 'typed'"), sync(*two, strict=False)
    a.do("DELETE FROM p"), b.do("INSERT INTO c VALUES ('c', 'k')")
    sync(*two, strict=False)
    migrate(b, "ALTER TABLE p ADD extra", version)
    assert agreed(two, "SELECT * FROM p") == [("k", "n", "typed")]


def test_restored_incomplete_row_keeps_a_column_of_a_newer_version(tmp_path):
    two = a, b = with_profile(
        tmp_path, "CREATE TABLE p (id TEXT PRIMARY KEY, name, n)", None, "INSERT INTO p VALUES ('k', 'n', 1)"
    )
    migrate(a, "ALTER TABLE p ADD extra", 0)
    a.time.now_ms += 600_000
    a.do("UPDATE p SET extra = 'typed'"), sync(*two, strict=False)
    a.do("DELETE FROM p"), b.do("UPDATE p SET n = 2")
    sync(*two, strict=False)
    with pytest.raises(UsageError, match="'extra', which this file lacks"):
        b.resolve(of_kind(b, "incomplete"), first=True)
    a.resolve(of_kind(a, "incomplete"), first=True)
    migrate(b, "ALTER TABLE p ADD extra", 0)
    assert agreed(two, "SELECT * FROM p") == [("k", "n", 2, "typed")]


def test_swap_of_keys_keeps_a_column_of_a_newer_version(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, body); CREATE UNIQUE INDEX i ON t (lower(id))"
    two = a, b = with_profile(tmp_path, schema, None)
    migrate(a, "ALTER TABLE t ADD extra", 0)
    a.time.now_ms += 600_000
    a.do("INSERT INTO t VALUES ('k', 'A', 'typed')"), b.do("INSERT INTO t VALUES ('K', 'B')")
    sync(*two, strict=False)
    with pytest.raises(UsageError, match="'extra', which this file lacks"):
        b.resolve(of_kind(b, "unique"), first=True)
    a.resolve(of_kind(a, "unique"), first=True)
    migrate(b, "ALTER TABLE t ADD extra", 0)
    assert agreed(two, "SELECT id FROM t") == [("K",)]
    a.do("UPDATE t SET id = 'other'")
    assert agreed(two, "SELECT * FROM t WHERE id = 'k'") == [("k", "A", "typed")]


def test_restored_parent_keeps_a_column_that_only_its_restorer_has_dropped(tmp_path):
    schema = "CREATE TABLE p (id TEXT PRIMARY KEY, name, extra); CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES p)"
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 'n', 'typed')")
    migrate(b, "ALTER TABLE p DROP extra", 0)
    a.do("DELETE FROM p"), b.do("INSERT INTO c VALUES ('c', 'k')")
    sync(*two, strict=False)
    a.resolve(of_kind(a, "orphan"), first=True)
    sync(*two, strict=False)
    assert (a.query("SELECT * FROM p"), b.query("SELECT * FROM p")) == ([("k", "n", "typed")], [("k", "n")])
