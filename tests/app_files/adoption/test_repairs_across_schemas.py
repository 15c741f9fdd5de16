"""Repairs and decisions keep the values that the store lacks under this file's column names, or that the file lacks."""

import pytest
from support.working_copies import agreed, contested, migrate, sync, with_profile

from meshnode.errors import UsageError
from meshnode.mesh.retention import eviction
from meshnode.model.tokens import lost_name
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.plans import Pick, Plan, Scope

DENSE = 'tables.t.ids = "dense"'
MERGE = '[tables.t]\nunique = [{ columns = ["guid"], on_clash = "merge" }]\n'


def of_kind(device, kind):
    return next(each for each in device.conflicts() if each.detail.kind == kind)


def pull(device, *authors):
    for author in authors:
        author.settle(strict=False), device.receive(author)
    device.settle(strict=False)


def enter_value(device, conflict, cells):
    def choose(workspace):
        causes = Causes(workspace.tx, workspace.context.membership)
        Plan(Scope(workspace.context, causes, workspace), [Pick(conflict, cells)]).carry_out()

    device.copy.session.run(choose)
    device.settle(strict=False)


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
    b.resolve(of_kind(b, "incomplete"), first=True)
    sync(*two, strict=False)
    migrate(b, "ALTER TABLE p ADD extra", 0)
    assert agreed(two, "SELECT * FROM p") == [("k", "n", 2, "typed")]


def test_swap_of_keys_keeps_a_column_of_a_newer_version(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, body); CREATE UNIQUE INDEX i ON t (lower(id))"
    two = a, b = with_profile(tmp_path, schema, None)
    migrate(a, "ALTER TABLE t ADD extra", 0)
    a.time.now_ms += 600_000
    a.do("INSERT INTO t VALUES ('k', 'A', 'typed')"), b.do("INSERT INTO t VALUES ('K', 'B')")
    sync(*two, strict=False)
    b.resolve(of_kind(b, "unique"), first=True)
    sync(*two, strict=False)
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
    assert (a.query("SELECT * FROM p"), b.query("SELECT * FROM p")) == ([("k", "n", "typed")], [("k", "n")])


def test_renumbered_row_that_two_edits_made_invalid_is_repaired(tmp_path):
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, name, lo, hi, CHECK (lo <= hi))"
    three = a, b, c = with_profile(tmp_path, schema, DENSE, "INSERT INTO t VALUES (1, 'first', 0, 0)", count=3)
    a.do("INSERT INTO t VALUES (2, 'A', 0, 0)"), a.settle()
    b.do("INSERT INTO t VALUES (2, 'B', 1, 10)"), pull(c, b)
    c.do("UPDATE t SET lo = 8 WHERE id = 2"), c.settle()
    b.do("UPDATE t SET hi = 3 WHERE id = 2"), b.settle()
    pull(b, a, c)
    assert contested(three) == {1, 8}  # so the row stays hidden until the user has decided
    b.resolve(of_kind(b, "id"), first=True)
    assert agreed(three, "SELECT * FROM t WHERE name = 'B'") == [(3, "B", 1, 3)]


@pytest.mark.parametrize("broken", [False, True])
def test_equal_sum_is_signed_as_lost_if_the_shown_row_is_also_made_valid(tmp_path, broken):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, guid UNIQUE, plays INT, lo, hi, CHECK (lo <= hi))"
    three = a, b, c = with_profile(tmp_path, schema, MERGE + 'merge = { plays = "sum" }', count=3)
    a.do("INSERT INTO t VALUES ('y', 'g', 4, 1, 10)"), a.settle()
    b.do("INSERT INTO t VALUES ('x', 'h', 4, NULL, NULL)"), pull(c, b), pull(b, a)
    c.do("UPDATE t SET guid = 'g'"), c.settle()
    if broken:
        a.do("UPDATE t SET lo = 8"), a.settle()
        b.do("UPDATE t SET hi = 3 WHERE guid = 'g'"), b.settle()
    pull(b, c, a)
    sync(*three)
    written = [event.columns or {} for _, event in b.own_log()]
    assert [each[lost_name("plays")] for each in written if lost_name("plays") in each] == [4]


def test_null_entered_over_an_unsigned_default_is_written(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, name, body)"
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('x', 'old', 'A')")
    for device in two:
        device.do("ALTER TABLE t ADD folder DEFAULT 'inbox'; CREATE UNIQUE INDEX i ON t (name, folder)")
    sync(*two)
    b.do("INSERT INTO t VALUES ('y', 'new', 'B', 'inbox')"), a.do("UPDATE t SET name = 'new'")
    sync(*two)
    enter_value(a, of_kind(a, "unique"), {"folder": None})
    assert agreed(two, "SELECT id, folder FROM t ORDER BY 1") == [("x", None), ("y", "inbox")]


def test_null_entered_over_a_value_under_a_former_name_is_written(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, body)"
    three = a, b, c = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('first', 'one', '')", count=3)
    for device in (a, b):
        migrate(device, "ALTER TABLE t RENAME name TO title")
    a.time.now_ms += 600_000
    a.do("INSERT INTO t VALUES ('y', 'same', 'A')"), c.do("INSERT INTO t VALUES ('x', 'same', 'C')")
    sync(*three, strict=False)
    enter_value(a, of_kind(a, "unique"), {"title": None})
    assert agreed([a, b], "SELECT id, title FROM t WHERE id <> 'first' ORDER BY 1") == [("x", None), ("y", "same")]


def test_last_valid_version_has_the_value_under_a_former_name(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, x, cap, CHECK (x <= cap))"
    three = a, b, c = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('first', 1, 77)", count=3)
    for device in (a, b):
        migrate(device, "ALTER TABLE t RENAME cap TO most")
    sync(*three, strict=False)
    a.time.now_ms += 600_000
    c.do("INSERT INTO t VALUES ('k', 1, 10)"), pull(a, c)
    c.do("UPDATE t SET x = 8 WHERE id = 'k'"), c.settle(strict=False)
    a.do("UPDATE t SET most = 3 WHERE id = 'k'"), pull(b, a, c)
    b.resolve(of_kind(b, "invalid"), first=True)
    assert b.query("SELECT * FROM t WHERE id = 'k'") == [("k", 8, 10)]


def test_deleted_row_can_be_restored_if_each_file_lacks_one_of_its_columns(tmp_path):
    schema = "CREATE TABLE p (id TEXT PRIMARY KEY, name)"
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 'n')")
    migrate(a, "ALTER TABLE p ADD one", 0), migrate(b, "ALTER TABLE p ADD other", 0)
    a.time.now_ms += 600_000
    a.do("UPDATE p SET one = 'A'"), b.do("UPDATE p SET other = 'B'"), sync(*two, strict=False)
    a.do("DELETE FROM p"), b.do("UPDATE p SET name = 'edited'")
    sync(*two, strict=False)
    a.resolve(of_kind(a, "incomplete"), first=True)
    sync(*two, strict=False)
    assert [each.query("SELECT * FROM p") for each in two] == [[("k", "edited", "A")], [("k", "edited", "B")]]


def test_renumbering_lists_a_value_in_a_column_that_only_its_author_has_dropped(tmp_path):
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, name, extra)"
    three = a, b, c = with_profile(tmp_path, schema, DENSE, "INSERT INTO t VALUES (1, 'first', '')", count=3)
    migrate(b, "ALTER TABLE t DROP extra", 0)
    a.time.now_ms += 600_000
    a.do("INSERT INTO t (name) VALUES ('A')"), a.settle()
    b.do("INSERT INTO t (name) VALUES ('B')"), pull(c, b)
    c.do("UPDATE t SET extra = 'typed' WHERE name = 'B'"), pull(b, c)
    sync(*three, strict=False)
    c.choose({"extra": "typed"})
    assert c.query("SELECT * FROM t WHERE name = 'B'") == [(3, "B", "typed")]


def compact(device):
    sweep = eviction.compaction(device.bench.engine.context, "main", "t")
    while sweep.step():
        pass
    sweep.finish()


def test_last_valid_version_has_no_null_for_a_compacted_value(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, lo, hi, CHECK (lo <= hi))"
    a, b, c = with_profile(tmp_path, schema, None, count=3)
    a.do("INSERT INTO t VALUES ('k', 1, 10)"), pull(b, a)
    a.do("UPDATE t SET lo = 8"), a.settle()
    a.time.now_ms += 1000
    b.do("UPDATE t SET hi = 3"), b.settle()
    c.receive(a), c.receive(b)
    compact(c)
    c.settle(strict=False)
    with pytest.raises(UsageError, match="no valid version"):
        c.resolve(of_kind(c, "invalid"), first=True)


@pytest.mark.parametrize("version", [0, 1])
def test_edit_under_the_old_name_survives_a_third_devices_restore(tmp_path, version):
    schema = "CREATE TABLE p (id TEXT PRIMARY KEY, name); CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES p)"
    three = a, b, c = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 'n'), ('other', 'o')", count=3)
    migrate(a, "ALTER TABLE p RENAME name TO title", version)
    sync(*three, strict=False)
    a.time.now_ms += 600_000
    c.do("UPDATE p SET name = 'edited' WHERE id = 'k'"), sync(*three, strict=False)
    c.do("DELETE FROM p WHERE id = 'k'"), b.do("INSERT INTO c VALUES ('c', 'k')")
    sync(*three, strict=False)
    for device in (c, b):
        migrate(device, "ALTER TABLE p RENAME name TO title", version)
        sync(*three, strict=False)
    assert agreed(three, "SELECT title FROM p WHERE id = 'k'") == [("edited",)]


def test_id_conflict_of_an_invalid_row_can_be_decided_without_its_last_editor(tmp_path):
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, name, lo, hi, CHECK (lo <= hi))"
    a, b, c = with_profile(tmp_path, schema, 'tables.t.ids = "dense"', "INSERT INTO t VALUES (1, 'f', 0, 0)", count=3)
    a.do("INSERT INTO t VALUES (2, 'A', 0, 0)"), a.settle()
    b.do("INSERT INTO t VALUES (2, 'B', 1, 10)"), pull(c, b)
    b.do("UPDATE t SET hi = 3 WHERE id = 2"), b.settle()
    a.time.now_ms += 1000
    c.do("UPDATE t SET lo = 8 WHERE id = 2"), c.settle()
    pull(b, a, c)
    b.resolve(of_kind(b, "id"), first=True)
    assert of_kind(b, "invalid").detail.first.value == {"id": 3, "name": "B", "lo": 8, "hi": 3}
