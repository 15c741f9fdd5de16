"""A column or table counts as renamed only on proof, or on the user's word."""

import pytest
from support.working_copies import adopted, agreed, contested, devices, migrate, open_conflicts, sync

from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

FLAG = "INT NOT NULL DEFAULT 0"
NOTE = f"CREATE TABLE note (id INTEGER PRIMARY KEY, title, starred {FLAG})"
FEW = "INSERT INTO note VALUES (1, 'a', 0), (2, 'b', 0), (3, 'c', 0), (4, 'd', 1)"
MANY = (
    "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40) INSERT INTO note SELECT i, i, i % 4 = 0 FROM n"
)
REPLACE = f"ALTER TABLE note DROP starred; ALTER TABLE note ADD marked {FLAG}"
RENAME = "ALTER TABLE note RENAME starred TO marked"
NEW_ROW = "INSERT INTO note VALUES (99, 'new', 1)"
MARK = "SELECT marked FROM note WHERE id = 99"


def copy(value="starred", table="memo", column="marked"):
    return (
        f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, title, {column} {FLAG});"
        f"INSERT INTO {table} SELECT id, title, {value} FROM note; DROP TABLE note"
    )


def rebuild(value="starred"):
    return f"{copy(value, 'new__note')}; ALTER TABLE new__note RENAME TO note"


COLUMNS = {
    "replaced": (FEW, REPLACE, False),
    "renamed-and-converted": (FEW, f"{RENAME}; UPDATE note SET marked = marked * 100", False),
    "renamed": (FEW, RENAME, True),
    "renamed-while-empty": ("", RENAME, True),
    "renamed-twice": (
        FEW,
        """ALTER TABLE note RENAME starred TO "it's"; ALTER TABLE note RENAME "it's" TO marked""",
        True,
    ),
    "copied": ("INSERT INTO note VALUES (1, 'a', 'Monday'), (2, 'b', 'Tuesday')", rebuild(), False),
}


@pytest.mark.parametrize("case", COLUMNS)
def test_an_old_value_shows_in_a_new_column_only_after_a_rename(case, tmp_path):
    rows, migration, is_rename = COLUMNS[case]
    a, b = adopted(tmp_path, NOTE, rows)
    migrate(a, migration, stopped=True)
    b.do(NEW_ROW)
    sync(a, b)
    assert a.query(MARK) == [(int(is_rename),)]


def test_a_column_is_traced_through_the_rename_of_its_table(tmp_path):
    a, b = adopted(tmp_path, NOTE)
    migrate(a, f"{RENAME}; ALTER TABLE note RENAME TO memo")
    b.do(NEW_ROW)
    sync(a, b)
    assert a.query("SELECT marked FROM memo") == [(1,)]


@pytest.mark.parametrize(("value", "shown"), [("starred", 1), ("starred * 100", 0)], ids=["copied", "converted"])
def test_a_members_rename_proves_one_that_left_no_trace(value, shown, tmp_path):
    a, b, c = adopted(tmp_path, NOTE, FEW, count=3)
    migrate(c, RENAME)
    sync(a, b, c)
    migrate(a, rebuild(value))
    b.do(NEW_ROW)
    sync(a, b, c)
    assert a.query(MARK) == [(shown,)]


@pytest.mark.parametrize("in_advance", [False, True])
@pytest.mark.parametrize(
    ("migration", "new", "shown"), [(rebuild(), "marked", 1), (RENAME, "", 0)], ids=["is", "is-not"]
)
def test_the_user_says_whether_a_column_is_renamed(migration, new, shown, in_advance, tmp_path):
    a, b = adopted(tmp_path, NOTE, FEW)
    if in_advance:
        a.adopt(renames={"note.starred": new})
    migrate(a, migration)
    b.do(NEW_ROW)
    sync(a, b)
    if not in_advance:
        assert a.query(MARK) == [(1 - shown,)]
        a.adopt(renames={"note.starred": new})
    assert a.query(MARK) == [(shown,)]


@pytest.mark.parametrize("stopped", [False, True])
def test_a_missed_rename_loses_no_edit(stopped, tmp_path):
    a, b = adopted(tmp_path, NOTE, FEW)
    migrate(a, rebuild(), stopped=stopped)
    b.do(f"{NEW_ROW}; UPDATE note SET starred = 1 - starred WHERE id IN (1, 4)")
    sync(a, b)
    migrate(b, rebuild())
    marked = [key for (key,) in agreed([a, b], "SELECT id FROM note WHERE marked")]
    assert (marked, contested([a, b])) == ([1, 99], {0, 1})


def test_a_missed_rename_loses_no_edit_between_devices_that_migrate_apart(tmp_path):
    a, b = adopted(tmp_path, NOTE, FEW)
    b.do("UPDATE note SET starred = 0")
    for device in (a, b):
        migrate(device, rebuild())
    assert agreed([a, b], "SELECT id FROM note WHERE marked") == []


@pytest.mark.parametrize("version", [0, 1])
@pytest.mark.parametrize("online", [True, False])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_default_that_was_typed_while_the_node_was_stopped_survives_a_copy(is_first, online, version, tmp_path):
    a, b = adopted(tmp_path, NOTE, FEW)
    b.do("UPDATE note SET starred = 0")
    for device in (b, a) if is_first else (a, b):
        migrate(device, rebuild(), version, stopped=True)
        if online:
            a.receive(b)
            b.receive(a)
    assert agreed([a, b], "SELECT id FROM note WHERE marked") == [] or contested([a, b]) == {0, 1}


def test_a_new_table_with_the_same_rows_is_not_the_dropped_one(tmp_path):
    a, b = adopted(tmp_path, NOTE, MANY)
    migrate(a, copy(column="starred"))
    b.do(f"{NEW_ROW}; DELETE FROM note WHERE id = 1")
    sync(a, b)
    assert a.query("SELECT id FROM memo WHERE id IN (1, 99)") == [(1,)]


def test_the_table_that_was_renamed_goes_before_a_copy_of_it(tmp_path):
    a, b = adopted(tmp_path, NOTE, MANY)
    backup = NOTE.replace("note", "archive")
    migrate(a, f"{backup}; INSERT INTO archive SELECT * FROM note; ALTER TABLE note RENAME TO memo")
    b.do(NEW_ROW)
    sync(a, b)
    assert [a.query(f"SELECT count(*) FROM {name}") for name in ("archive", "memo")] == [[(40,)], [(41,)]]


@pytest.mark.parametrize("in_advance", [False, True])
def test_the_user_says_that_a_table_is_renamed(in_advance, tmp_path):
    a, b = adopted(tmp_path, NOTE, FEW)
    renames = {"note": "memo", "memo.starred": "marked"}
    if in_advance:
        a.adopt(renames=renames)
    migrate(a, copy())
    a.do("INSERT INTO memo VALUES (50, 'here', 1)")
    b.do(NEW_ROW)
    sync(a, b)
    if not in_advance:
        a.adopt(renames=renames)
    sync(a, b)
    assert a.query("SELECT id FROM memo WHERE marked") == [(4,), (50,), (99,)]
    migrate(b, copy())  # it learns of the table's new name from the other device
    assert (agreed([a, b], "SELECT id FROM memo WHERE marked"), open_conflicts(a, b)) == ([(4,), (50,), (99,)], [])


def test_a_device_that_joins_with_the_new_names_can_state_them(tmp_path):
    a, b = devices(tmp_path)
    a.do(f"{NOTE}; {FEW}")
    a.adopt()
    b.do(f"{NOTE}; {copy()}")
    b.receive(a)
    b.adopt(renames={"note": "memo", "note.starred": "marked"})
    sync(a, b)
    assert b.query("SELECT * FROM memo") == a.query("SELECT * FROM note")


def test_an_impossible_rename_is_refused(tmp_path):
    (a,) = adopted(tmp_path, f"{NOTE}; CREATE TABLE tag (name PRIMARY KEY); CREATE TABLE old (x PRIMARY KEY)", count=1)
    migrate(a, f"{REPLACE}; DROP TABLE old")
    before = a.copy.session.options
    for renames, problem in (
        ({"nothing": "x"}, "names neither"),
        ({"note.id": "x"}, "names neither"),
        ({"note": "tag"}, "both tables"),
        ({"old": "x"}, "no table 'x'"),
        ({"old": "tag"}, "different keys"),
        ({"note.title": "marked"}, "both columns"),
        ({"note.starred": "x"}, "no column 'x'"),
        ({"note.title": "x", "note.marked": "x"}, "another rename"),
    ):
        with pytest.raises(UsageError, match=problem):
            a.adopt(renames=renames)
    a.settle()
    assert a.copy.session.options == before


def test_an_incomplete_row_lists_the_edit_under_a_name_from_before_a_release(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, name, note)", "INSERT INTO t VALUES (1, 'old', 2)")
    rename = "ALTER TABLE t RENAME name TO title"
    migrate(a, rename)
    a.release()
    a.adopt()
    a.do("DELETE FROM t")
    a.settle()
    b.do("UPDATE t SET name = 'new'")
    sync(a, b)
    migrate(b, rename)
    sync(a, b)
    assert "new" in [each.detail.first.value["title"] for each in a.conflicts() if each.is_incomplete_row]
