"""Migrations that add, rename and drop columns and tables, with and without a file version."""

import pytest
from support.working_copies import adopted, agreed, devices, open_conflicts, sync

from meshnode.model.policy import TableClass
from meshnode.store.tables.adopted_files import Missing

pytestmark = pytest.mark.slow

KEYS = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
MANY = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300) INSERT INTO t SELECT i, i FROM n"
VERSIONS = pytest.mark.parametrize("bump", ["", "PRAGMA user_version = 1"], ids=["unversioned", "versioned"])


def notes(folder, key="TEXT", count=2, **request):
    rows = "INSERT INTO t VALUES (1, 'one'), (2, 'two'), (3, 'three')"
    return adopted(folder, f"CREATE TABLE t (id {key} PRIMARY KEY, body)", rows, count, **request)


def rebuild(key, columns, select):
    return (
        f"CREATE TABLE new__t (id {key} PRIMARY KEY, {columns}); INSERT INTO new__t SELECT {select};"
        "DROP TABLE t; ALTER TABLE new__t RENAME TO t"
    )


def add_field(key, filler="'draft'"):
    return rebuild(key, "body, state NOT NULL", f"id, body, {filler} FROM t")


def run(device, *scripts):
    """Run scripts some time after the last write, and let the node see them together."""
    device.time.now_ms += 60_000
    device.do(";".join(scripts), foreign_keys=False)
    device.settle()


def column(members, name, table="t"):
    return [value for (value,) in agreed(members, f"SELECT {name} FROM {table} ORDER BY id")]


def local(device):
    return device.copy.session.state.local


# --- Columns


@KEYS
@VERSIONS
@pytest.mark.parametrize("online", [False, True])
@pytest.mark.parametrize("typist", [0, 1])
@pytest.mark.parametrize("unseen", [False, True], ids=["running", "stopped"])
def test_filler_never_beats_an_edit(key, bump, online, typist, unseen, tmp_path):
    members = notes(tmp_path, key)
    for at, device in enumerate(members):
        typing = "UPDATE t SET state = 'typed' WHERE id = 2" * (at == typist)
        run(device, add_field(key), bump, typing * unseen)
        run(device, typing * (not unseen))
        if online:
            sync(*members)
    assert (column(members, "state"), open_conflicts(*members)) == (["draft", "typed", "draft"], [])


@pytest.mark.parametrize("online", [False, True])
def test_fillers_from_the_clock_converge_without_conflicts(online, tmp_path):
    members = notes(tmp_path)
    for device in members:
        run(device, add_field("TEXT", f"'2026-01-0{device.number} 12:00:00'"))
        if online:
            sync(*members)
    assert (len(set(column(members, "state"))), open_conflicts(*members)) == (1, [])


@VERSIONS
def test_a_row_from_the_old_version_shows_the_filler_or_the_renamed_value(bump, tmp_path):
    a, b = notes(tmp_path)
    migration = rebuild("TEXT", "content NOT NULL, state NOT NULL", "id, body, 'draft' FROM t")
    a.adopt(renames={"t.body": "content"})
    run(a, migration, bump)
    run(b, "INSERT INTO t VALUES (4, 'four')")
    sync(a, b)
    assert (a.query("SELECT * FROM t WHERE id = 4"), a.conflicts()) == ([("4", "four", "draft")], [])
    run(b, migration, bump)
    assert column([a, b], "content") == ["one", "two", "three", "four"]


@KEYS
@VERSIONS
@pytest.mark.parametrize("early", [False, True], ids=["edited-after", "edited-before"])
def test_a_renamed_column_keeps_the_edits_of_both_versions(key, bump, early, tmp_path):
    a, b = notes(tmp_path, key)
    edits = "UPDATE t SET body = 'old app' WHERE id = 2; UPDATE t SET body = NULL WHERE id = 3"
    run(b, edits * early)
    run(a, "ALTER TABLE t RENAME body TO content", bump)
    run(a, "UPDATE t SET content = 'new app' WHERE id = 1")
    run(b, edits * (not early))
    sync(a, b)
    run(b, "ALTER TABLE t RENAME body TO content", bump)
    assert (column([a, b], "content"), a.conflicts() + b.conflicts()) == (["new app", "old app", None], [])


@VERSIONS
def test_concurrent_edits_under_the_old_and_the_new_name_are_a_conflict(bump, tmp_path):
    a, b = notes(tmp_path)
    run(a, "ALTER TABLE t RENAME body TO content", bump)
    run(b, "UPDATE t SET body = 'old app' WHERE id = 1")
    run(a, "UPDATE t SET content = 'new app' WHERE id = 1")
    sync(a, b)
    run(b, "ALTER TABLE t RENAME body TO content", bump)
    assert column([a, b], "content") == ["new app", "two", "three"]
    assert b.choices() == [("content", "old app"), ("content", "new app")]


@VERSIONS
def test_an_edit_that_is_found_together_with_a_rename_replaces_the_copy(bump, tmp_path):
    a, b = notes(tmp_path)
    run(a, "ALTER TABLE t RENAME body TO content", bump)
    sync(a, b)
    run(b, "UPDATE t SET body = 'typed' WHERE id = 1; ALTER TABLE t RENAME body TO content", bump)
    assert (column([a, b], "content"), b.conflicts()) == (["typed", "two", "three"], [])


def test_a_value_typed_right_after_a_rename_is_not_taken_for_a_copy(tmp_path):
    a, b = notes(tmp_path)
    run(a, "ALTER TABLE t RENAME body TO content; UPDATE t SET content = 'typed' WHERE id = 1")
    sync(a, b)
    run(b, "ALTER TABLE t RENAME body TO content")
    assert column([a, b], "content") == ["typed", "two", "three"]


def test_an_edit_under_the_old_name_survives_two_migrations_that_another_device_ran_together(tmp_path):
    a, b = notes(tmp_path)
    steps = "ALTER TABLE t RENAME body TO content; PRAGMA user_version = 1", "PRAGMA user_version = 2"
    run(a, *steps)
    sync(a, b)
    run(b, "UPDATE t SET body = 'typed' WHERE id < 3")
    for step in steps:
        run(b, step)
    assert column([a, b], "content") == ["typed", "typed", "three"]


def test_a_filler_yields_to_an_edit_that_arrived_while_the_row_was_incomplete(tmp_path):
    a, b, c = members = notes(tmp_path, count=3)
    for device in members:
        run(device, "ALTER TABLE t ADD state NOT NULL DEFAULT 'draft'")
    run(a, "DELETE FROM t WHERE id = 1")
    run(b, "UPDATE t SET state = 'typed' WHERE id = 1")
    c.receive(a)
    c.receive(b)
    c.settle()
    run(b, "UPDATE t SET body = 'whole again' WHERE id = 1")
    sync(*members)
    assert column(members, "state") == ["typed", "draft", "draft"]


def test_a_row_that_was_hidden_during_a_rename_keeps_its_value(tmp_path):
    a, b = notes(tmp_path, "INTEGER")
    for device in (a, b):
        run(device, f"INSERT INTO t VALUES (9, 'from {device.number}')")
    sync(a, b)
    for device in (a, b):
        run(device, "ALTER TABLE t RENAME body TO content")
    sync(a, b)
    a.resolve(a.conflicts()[0], first=True)
    assert column([a, b], "content")[3:] == ["from 1", "from 2"]


def test_a_new_unique_index_hides_a_row_from_the_old_version_behind_a_conflict(tmp_path):
    a, b = notes(tmp_path)
    run(a, "CREATE UNIQUE INDEX u ON t (body); PRAGMA user_version = 1")
    run(b, "INSERT INTO t VALUES (4, 'one')")
    sync(a, b)
    assert (len(a.query("SELECT * FROM t")), [each.detail.kind for each in a.conflicts(everything=True)]) == (
        3,
        ["duplicate"],
    )


# --- Rebuilds


@KEYS
def test_rows_that_a_rebuild_leaves_out_are_deleted(key, tmp_path):
    a, b = notes(tmp_path, key)
    run(a, rebuild(key, "body", "* FROM t WHERE id <> 2"))
    assert column([a, b], "body") == ["one", "three"]


@pytest.mark.parametrize(("answer", "left"), [(Missing.DELETE, 100), (Missing.RESTORE, 300)])
def test_a_rebuild_without_most_rows_waits_for_confirmation(answer, left, tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, body)", MANY)
    a.do(rebuild("INTEGER", "body", "* FROM t WHERE id <= 100"))
    assert "without 200 of its 300 rows" in a.settle(strict=False)
    a.restart()
    sync(a, b, strict=False)
    assert b.query("SELECT count(*) FROM t") == [(300,)]
    a.adopt(missing=answer)
    assert agreed([a, b], "SELECT count(*) FROM t") == [(left,)]
    a.do("INSERT INTO t SELECT id + 1000, body FROM t; INSERT INTO t SELECT id + 5000, body FROM t")
    sync(a, b)
    a.do(rebuild("INTEGER", "body", "* FROM t WHERE 0"))
    assert "--missing delete" in a.settle(strict=False)  # the answer was for that one rebuild


def test_a_rebuild_that_another_device_has_confirmed_asks_nothing(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, body)", MANY)
    migration = rebuild("INTEGER", "body", "* FROM t WHERE id <= 100") + "; PRAGMA user_version = 1"
    a.do(migration)
    a.adopt(missing=Missing.DELETE)
    sync(a, b)
    run(b, migration)
    assert agreed([a, b], "SELECT count(*) FROM t") == [(100,)]


def test_dropping_a_table_deletes_nothing_elsewhere(tmp_path):
    a, b = notes(tmp_path)
    run(a, "DROP TABLE t")
    run(b, "INSERT INTO t VALUES (4, 'four')")
    sync(a, b)
    assert (len(b.query("SELECT * FROM t")), local(a)) == (4, {})


# --- New tables


@KEYS
@VERSIONS
@pytest.mark.parametrize("online", [False, True])
def test_a_new_table_syncs_and_its_initial_rows_exist_once(key, bump, online, tmp_path):
    a, b = notes(tmp_path)
    migration = f"CREATE TABLE tag (id {key} PRIMARY KEY, name); INSERT INTO tag VALUES (1, 'red'), (2, 'blue')"
    run(a, migration, bump)
    run(a, "UPDATE tag SET name = 'green' WHERE id = 2")
    if online:
        sync(a, b)
    run(b, migration, bump)
    assert column([a, b], "name", "tag") == ["red", "green"]


def test_a_new_table_stays_local_if_tables_were_named(tmp_path):
    (a,) = notes(tmp_path, count=1, tables=["t"])
    run(a, "CREATE TABLE later (id TEXT PRIMARY KEY); INSERT INTO later VALUES ('x')")
    assert ([each[0] for each in a.signed()], list(local(a))) == (["t"] * 3, ["later"])


def test_a_new_table_gets_the_class_of_its_file(tmp_path):
    (a,) = notes(tmp_path, count=1, table_class=TableClass.PRIVATE)
    run(a, "CREATE TABLE later (id TEXT PRIMARY KEY)")
    assert a.bench.sql("SELECT class FROM meshnode_tables WHERE name = 'later'") == [("private",)]


@pytest.mark.parametrize(
    "steps", [["ALTER TABLE secret RENAME TO other"], ["DROP TABLE secret", "CREATE TABLE secret (id PRIMARY KEY)"]]
)
def test_an_excluded_table_stays_local_when_it_is_renamed_or_recreated(steps, tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY); CREATE TABLE secret (id PRIMARY KEY)"
    (a,) = adopted(tmp_path, schema, count=1, local=["secret"])
    for step in steps:
        run(a, step)
    (name,) = local(a)
    run(a, f"INSERT INTO {name} VALUES ('x')")
    assert a.signed() == []


def test_the_scratch_table_of_a_rebuild_is_not_adopted(tmp_path):
    (a,) = notes(tmp_path, count=1)
    for statement in add_field("TEXT").split(";"):
        run(a, statement)
    assert {each[0] for each in a.signed()} == {"t"}
    assert a.query("SELECT count(*) FROM t") == [(3,)]


# --- Renamed tables


@KEYS
@VERSIONS
@pytest.mark.parametrize(
    "rename",
    [
        "ALTER TABLE t RENAME TO u",
        "CREATE TABLE u (id {} PRIMARY KEY, body); INSERT INTO u SELECT * FROM t; DROP TABLE t",
    ],
    ids=["alter", "copy"],
)
def test_a_renamed_table_keeps_syncing_with_its_old_name(key, bump, rename, tmp_path):
    a, b = notes(tmp_path, key)
    if "DROP" in rename:  # a copy leaves no trace
        a.adopt(renames={"t": "u"})
    run(a, rename.format(key), bump)
    assert len(a.signed()) == 3
    run(a, "UPDATE u SET body = 'new app' WHERE id = 1")
    run(b, "UPDATE t SET body = 'old app' WHERE id = 2; DELETE FROM t WHERE id = 3")
    sync(a, b)
    run(b, rename.format(key), bump)
    assert (column([a, b], "body", "u"), a.conflicts() + b.conflicts()) == (["new app", "old app"], [])


@KEYS
def test_a_device_that_joins_later_finds_the_rows_of_a_renamed_table_and_column(key, tmp_path):
    a, b = devices(tmp_path)
    a.do(f"CREATE TABLE t (id {key} PRIMARY KEY, body); INSERT INTO t VALUES (1, 'one')")
    a.adopt()
    run(a, "ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME body TO content")
    b.do(f"CREATE TABLE u (id {key} PRIMARY KEY, content)")
    b.adopt()  # before it has heard of the rename
    assert column([a, b], "content", "u") == ["one"]


def test_a_new_table_with_the_old_name_of_a_renamed_one_is_kept_apart(tmp_path):
    a, b = notes(tmp_path)
    for step in (
        "ALTER TABLE t RENAME TO u",
        "CREATE TABLE t (id TEXT PRIMARY KEY, other); INSERT INTO t VALUES (1, 'x')",
    ):
        run(a, step)
    sync(a, b)
    run(b, "ALTER TABLE t RENAME TO u; CREATE TABLE t (id TEXT PRIMARY KEY, other)")
    assert column([a, b], "body", "u") == ["one", "two", "three"]
    assert "still identifies the table that is now 'u'" in local(a)["t"]


def test_a_rebuild_that_renames_the_old_table_first_loses_nothing(tmp_path):
    a, b = notes(tmp_path)
    for step in (
        "ALTER TABLE t RENAME TO old",
        "CREATE TABLE t (id TEXT PRIMARY KEY, body, extra)",
        "INSERT INTO t SELECT *, NULL FROM old",
        "DROP TABLE old",
        "INSERT INTO t VALUES (4, 'four', NULL)",
    ):
        run(a, step)
        sync(a, b)
    assert column([a, b], "body") == ["one", "two", "three", "four"]
