"""Plain SQL writes to an adopted file become events, and nothing else does."""

import subprocess

import pytest
from support.blobs import supply
from support.engines import members
from support.records import site_key
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.adoption import status
from meshnode.app_files.adoption.rounds import working_copy
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.mesh.retention.erasure import forget
from meshnode.store.tables import skipped_versions
from meshnode.store.tables.pending_rows import row_ids

TABLE = "CREATE TABLE t (id TEXT PRIMARY KEY, a, b)"


def alone(folder, schema=TABLE, rows="", **request):
    return adopted(folder, schema, rows, count=1, **request)[0]


def signed(device, *statements, recursive=False):
    """Run statements in one transaction, and return the keys and columns of the resulting events."""
    before = len(device.own_log())
    device.do(f"PRAGMA recursive_triggers = {recursive}; BEGIN; {'; '.join(statements)}; COMMIT")
    rows = device.query("SELECT * FROM t ORDER BY 1")
    device.settle()
    events = device.signed(before)
    device.settle()
    assert (device.signed(before), device.query("SELECT * FROM t ORDER BY 1")) == (events, rows)
    return [event[1:] for event in events]


def numbers(count):
    return f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"


CASES = {
    "insert": (["INSERT INTO t VALUES ('x', 1, NULL)"], [("x", {"a": 1})]),
    "several": (
        ["INSERT INTO t VALUES ('x', 1, 2), ('y', 3, 4)", "UPDATE t SET b = 5 WHERE id = 'x'"],
        [("x", {"a": 1, "b": 5}), ("y", {"a": 3, "b": 4})],
    ),
    "update": (["UPDATE t SET b = 'new' WHERE id = 'r'"], [("r", {"b": "new"})]),
    "nothing": (["UPDATE t SET a = a, b = b"], []),
    "to-null": (["UPDATE t SET a = NULL WHERE id = 'r'"], [("r", {"a": None})]),
    "kind": (["UPDATE t SET a = 1.0 WHERE id = 'r'"], [("r", {"a": 1.0})]),
    "text": (["UPDATE t SET a = '1' WHERE id = 'r'"], [("r", {"a": "1"})]),
    "blob": (["UPDATE t SET a = x'31' WHERE id = 'r'"], [("r", {"a": b"1"})]),
    "delete": (["DELETE FROM t WHERE id = 'r'"], [("r", None)]),
    "everything": (["DELETE FROM t"], [("r", None)]),
    "replace": (["REPLACE INTO t (id, a) VALUES ('r', 1)"], [("r", {"a": 1, "b": None})]),
    "ignored": (["INSERT OR IGNORE INTO t VALUES ('r', 9, 9)"], []),
    "upsert": (
        ["INSERT INTO t VALUES ('r', 9, 9) ON CONFLICT (id) DO UPDATE SET a = excluded.a"],
        [("r", {"a": 9})],
    ),
    "again": (["DELETE FROM t", "INSERT INTO t VALUES ('r', 1, NULL)"], [("r", {"a": 1, "b": None})]),
    "fleeting": (["INSERT INTO t VALUES ('x', 1, 1)", "DELETE FROM t WHERE id = 'x'"], []),
    "key": (["UPDATE t SET id = 's' WHERE id = 'r'"], [("r", None), ("s", {"a": 1, "b": "b"}), ("r", None)]),
    "key-over": (
        ["INSERT INTO t VALUES ('s', 5, 6)", "UPDATE OR REPLACE t SET id = 's' WHERE id = 'r'"],
        [("r", None), ("s", {"a": 1, "b": "b"}), ("r", None)],
    ),
    "and-back": (["UPDATE t SET id = 's'", "UPDATE t SET id = 'r'"], [("r", None), ("r", {"a": 1, "b": "b"})]),
    "undone": (["SAVEPOINT s", "DELETE FROM t", "ROLLBACK TO s"], []),
}
TABLES = {
    "rowid": "CREATE TABLE t (id TEXT PRIMARY KEY, a, b)",
    "without-rowid": "CREATE TABLE t (id TEXT NOT NULL PRIMARY KEY, a, g AS (a), b) WITHOUT ROWID",
}


@pytest.fixture(scope="module", params=list(TABLES))
def device(request, tmp_path_factory):
    return alone(tmp_path_factory.mktemp("capture"), TABLES[request.param])


@pytest.mark.parametrize("case", list(CASES))
def test_sql_transactions_are_signed(case, device):
    statements, expected = CASES[case]
    device.do("DELETE FROM t; INSERT INTO t (id, a, b) VALUES ('r', 1, 'b')")
    device.settle()
    statements = [each.replace("INTO t VALUES", "INTO t (id, a, b) VALUES") for each in statements]
    assert signed(device, *statements) == expected


@pytest.mark.parametrize("recursive", [False, True], ids=["plain", "recursive"])
def test_replace_is_captured_with_and_without_recursive_triggers(recursive, tmp_path):
    device = alone(tmp_path, rows="INSERT INTO t VALUES ('r', 1, 2)")
    events = signed(device, "REPLACE INTO t (id, a) VALUES ('r', 3)", recursive=recursive)
    assert events == [("r", {"a": 3, "b": None})]
    assert device.bench.get({"id": "r"}) == {"a": 3, "b": None}


def test_a_row_that_replace_removes_through_a_unique_column_is_deleted(tmp_path):
    device = alone(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a UNIQUE)", "INSERT INTO t VALUES ('old', 1)")
    assert signed(device, "REPLACE INTO t VALUES ('new', 1)") == [("new", {"a": 1}), ("old", None)]


@pytest.mark.slow
@pytest.mark.parametrize("others", [0, 2000])
def test_a_replaced_row_is_deleted_although_its_successor_has_changed_again(others, tmp_path):
    rows = f"{numbers(others + 2)} INSERT INTO t SELECT i, i FROM n"
    device = alone(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a UNIQUE)", rows)
    for victim in (1, 2):
        signed(device, f"REPLACE INTO t VALUES ('new', {victim})", "DELETE FROM t WHERE id = 'new'")
    device.time.now_ms += 1000
    device.settle()
    assert device.signed(others + 2) == [("t", "1", None), ("t", "2", None)]


def test_existing_rows_are_signed_once_despite_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr("meshnode.app_files.adoption.authoring.signing.PAGE_ROWS", 100)
    (device,) = devices(tmp_path, 1)
    device.do(f"CREATE TABLE t (id INTEGER PRIMARY KEY, a); {numbers(700)} INSERT INTO t SELECT i, i * 2 FROM n")
    with monkeypatch.context() as patch:
        patch.setattr(device, "settle", lambda **_: None)
        device.adopt()
    while not device.own_log():
        device.copy.step()
    assert len(device.own_log()) == 100
    device.restart()
    device.do("UPDATE t SET a = 'late' WHERE id = 699")
    device.settle()
    assert len(device.signed()) == 700
    assert {("t", 699, "late"), ("t", 1, 2)} <= {(table, key, columns["a"]) for table, key, columns in device.signed()}


def test_checked_out_rows_are_not_captured(tmp_path):
    a, b = adopted(tmp_path, TABLE, "INSERT INTO t VALUES ('x', 1, 1), ('y', 1, 1)")
    a.do("DELETE FROM t WHERE id = 'x'; UPDATE t SET a = 2")
    assert agreed([a, b], "SELECT * FROM t") == [("y", 2, 1)]
    assert (b.signed(), b.query("SELECT * FROM meshnode_notes")) == ([], [])


def test_a_remote_change_that_arrives_first_does_not_swallow_the_local_one(tmp_path):
    a, b = adopted(
        tmp_path, TABLE, "INSERT INTO t VALUES ('x', 'old', 'old'), ('y', 'old', 'old'), ('z', 'old', 'old')"
    )
    b.do("UPDATE t SET a = 'earlier' WHERE id = 'z'")
    a.do("UPDATE t SET a = 'local' WHERE id IN ('x', 'z'); DELETE FROM t WHERE id = 'y'")
    b.do("UPDATE t SET b = 'later' WHERE id < 'z'")
    b.settle()
    a.receive(b)
    assert agreed([a, b], "SELECT * FROM t ORDER BY 1") == [("x", "local", "later"), ("z", "local", "old")]
    assert a.choices() == [(None, None), (None, {"b": "later"}), ("a", "local"), ("a", "earlier")]


def test_each_offline_write_keeps_its_own_time(tmp_path):
    a, b = adopted(tmp_path, TABLE, "INSERT INTO t VALUES ('x', 0, 0), ('y', 0, 0)")
    a.do("UPDATE t SET a = 'first' WHERE id = 'x'")
    b.do("UPDATE t SET a = 'second'")
    a.do("UPDATE t SET a = 'third' WHERE id = 'y'")
    assert agreed([a, b], "SELECT a FROM t ORDER BY id") == [("second",), ("third",)]


def test_a_write_through_the_node_shows_in_the_file(tmp_path):
    device = alone(tmp_path, rows="INSERT INTO t VALUES ('x', 'old', 'old')")
    device.do("UPDATE t SET a = 'sql', b = 'sql'")
    device.time.now_ms += 1
    device.bench.engine.write([LocalChange("main", "t", {"id": "x"}, {"a": "api"})])
    device.settle()
    assert device.query("SELECT a, b FROM t") == [("api", "sql")]
    assert device.bench.get({"id": "x"}) == {"a": "api", "b": "sql"}


REBUILT = [
    "BEGIN",
    "CREATE TABLE new_t (id TEXT PRIMARY KEY, a, b, c DEFAULT 7)",
    "INSERT INTO new_t (id, a, b) SELECT id, a, b FROM t",
    "DROP TABLE t",
    "ALTER TABLE new_t RENAME TO t",
    "UPDATE t SET a = 'unwatched' WHERE id = 'x'",
    "INSERT INTO t (id, a) VALUES ('new', 1)",
    "DELETE FROM t WHERE id = 'z'",
    "COMMIT",
]


def test_a_rebuilt_table_regains_its_triggers_and_loses_no_writes(tmp_path):
    device = alone(tmp_path, rows="INSERT INTO t VALUES ('x', 1, 2), ('y', 3, 4), ('z', 5, 6)")
    device.do("UPDATE t SET b = 'before' WHERE id = 'y';" + ";".join(REBUILT))
    device.settle()
    assert sorted(device.signed(3), key=str) == [
        ("t", "new", {"a": 1, "c": 7}),
        ("t", "x", {"a": "unwatched"}),
        ("t", "y", {"b": "before"}),
        ("t", "z", None),
    ]
    assert "unwatched" in device.bench.notices()
    assert signed(device, "UPDATE t SET a = 2 WHERE id = 'y'") == [("y", {"a": 2})]


@pytest.mark.parametrize(
    "change",
    ["ADD COLUMN c DEFAULT 5", "RENAME COLUMN id TO key", "RENAME COLUMN b TO c", "DROP COLUMN b"],
    ids=["add", "rename-key", "rename", "drop"],
)
def test_a_table_altered_while_the_node_is_stopped_is_captured(change, tmp_path):
    device = alone(tmp_path, rows="INSERT INTO t VALUES ('x', 1, 2)")
    device.do(f"ALTER TABLE t {change}; UPDATE t SET a = 'new'")
    rows = device.query("SELECT * FROM t")
    device.restart()
    device.settle()
    assert (device.signed()[-1][2]["a"], device.query("SELECT * FROM t")) == ("new", rows)
    assert signed(device, "UPDATE t SET a = 'newer'") == [("x", {"a": "newer"})]


def test_a_schema_change_does_not_revert_unsigned_writes(tmp_path):
    device = alone(tmp_path, rows=f"{numbers(400)} INSERT INTO t SELECT i, 'x', 1 FROM n")
    device.do("UPDATE t SET a = NULL; ALTER TABLE t ADD COLUMN c")
    device.settle()
    assert device.query("SELECT count(*), count(a), count(b) FROM t") == [(400, 0, 400)]
    assert [columns for _, _, columns in device.signed(400)] == [{"a": None}] * 400


def test_a_column_added_later_gets_the_values_that_were_typed_into_it_elsewhere(tmp_path):
    a, b = adopted(tmp_path, TABLE, "INSERT INTO t VALUES ('x', 1, 1), ('y', 1, 1)")
    b.do("DELETE FROM t WHERE id = 'y'; INSERT INTO t VALUES ('y', 2, 2)")
    sync(a, b)
    a.do("ALTER TABLE t ADD c DEFAULT 'open'; UPDATE t SET c = 'typed' WHERE id = 'y'")
    sync(a, b)
    b.do("ALTER TABLE t ADD c DEFAULT 'open'")
    assert agreed([a, b], "SELECT id, c FROM t ORDER BY 1") == [("x", "open"), ("y", "typed")]


@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
def test_null_replaces_the_default_of_a_new_column(key, tmp_path):
    a, b = adopted(tmp_path, f"CREATE TABLE t (id {key} PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
    for device in (a, b):
        device.do("ALTER TABLE t ADD c DEFAULT 'open'")
    sync(a, b)
    a.do("UPDATE t SET c = NULL WHERE id = 1")
    assert agreed([a, b], "SELECT c FROM t ORDER BY id") == [(None,), ("open",)]


def test_a_column_that_becomes_text_keeps_leading_zeros(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, code INTEGER)")
    for device in (a, b):
        device.do("DROP TABLE t; CREATE TABLE t (id TEXT PRIMARY KEY, code TEXT)")
    a.do("INSERT INTO t VALUES ('x', '007')")
    assert agreed([a, b], "SELECT code FROM t") == [("007",)]


def test_unsyncable_values_stay_local_and_block_nothing(tmp_path):
    a, b = adopted(tmp_path, TABLE)
    values = ("'inf', 9e999, 1", "'text', CAST(x'ff' AS TEXT), 1", "'large', zeroblob(1100000), 1", "NULL, 1, 1")
    values += ("'two', zeroblob(700000), zeroblob(700001)", "'last', 1, 1")
    a.do("".join(f"INSERT INTO t VALUES ({each});" for each in values))
    local = "SELECT id, typeof(a), length(a) FROM t"
    before = a.query(local)
    sync(a, b)
    assert [(key, sorted(columns)) for _, key, columns in a.signed()] == [
        ("inf", ["b"]), ("text", ["b"]), ("large", ["a", "b"]), ("two", ["a"]), ("two", ["b"]),
        ("last", ["a", "b"]),
    ]  # fmt: skip
    assert a.bench.notices()["unsyncable"].count == 3
    supply(b.bench.engine, bytes(1100000))
    sync(a, b)
    b.do("UPDATE t SET b = 2")
    sync(a, b)
    assert (a.query(local), a.query("SELECT count(*) FROM t WHERE b = 2")) == (before, [(5,)])


def test_an_unsyncable_value_survives_while_its_row_is_hidden(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, a, b)")
    b.do("INSERT INTO t VALUES ('first', 'same', 1, 1)")
    a.do("INSERT INTO t VALUES ('second', 'same', zeroblob(1100000), CAST(x'ff' AS TEXT))")
    assert agreed([a, b], "SELECT id FROM t") == [("first",)]
    b.do("DELETE FROM t")
    sync(a, b)
    assert a.query("SELECT length(a), typeof(b), hex(b) FROM t") == [(1100000, "text", "FF")]


@pytest.mark.needs("sqlite3")
def test_a_non_utf8_name_blocks_only_its_own_table(tmp_path):
    device = alone(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a); CREATE TABLE s (id TEXT PRIMARY KEY, a)")

    def raw(sql):
        subprocess.run(["sqlite3", str(device.path)], input=sql, check=True)
        device.settle()

    raw(b'CREATE TABLE "\xe9" (x); CREATE INDEX "i\xe9" ON t (a); CREATE VIEW "v\xe9" AS SELECT 1;')
    raw(b"INSERT INTO t VALUES ('x', 1)")
    raw(b'ALTER TABLE t ADD COLUMN "c\xe9"; UPDATE t SET "c\xe9" = 2; INSERT INTO s VALUES (\'y\', 3);')
    assert device.signed() == [("t", "x", {"a": 1}), ("s", "y", {"a": 3})]
    assert "not UTF-8" in device.bench.notices()["table-unusable"].sample
    raw(b'ALTER TABLE t RENAME COLUMN "c\xe9" TO c')
    assert device.signed(2) == [("t", "x", {"c": 2})]


@pytest.mark.slow
def test_a_table_at_the_sqlite_column_limit_is_captured(tmp_path):
    device = alone(tmp_path, f"CREATE TABLE t (id TEXT PRIMARY KEY, {', '.join(f'c{at}' for at in range(1999))})")
    assert signed(device, "INSERT INTO t (id, c0, c1998) VALUES ('x', 1, 2)") == [("x", {"c0": 1, "c1998": 2})]
    assert signed(device, "UPDATE t SET c999 = 3") == [("x", {"c999": 3})]


def test_triggers_and_cascades_of_the_application_are_captured(tmp_path):
    device = alone(
        tmp_path,
        "CREATE TABLE t (id TEXT PRIMARY KEY, up TEXT REFERENCES t ON DELETE CASCADE, n DEFAULT 0);"
        "CREATE TRIGGER count_it AFTER INSERT ON t BEGIN UPDATE t SET n = n + 1 WHERE id = new.up; END",
    )
    events = signed(device, "INSERT INTO t (id) VALUES ('a')", "INSERT INTO t (id, up) VALUES ('b', 'a'), ('c', 'b')")
    assert events == [("a", {"n": 1}), ("b", {"up": "a", "n": 1}), ("c", {"up": "b", "n": 0})]
    assert sorted(signed(device, "DELETE FROM t WHERE id = 'a'")) == [("a", None), ("b", None), ("c", None)]


def test_rows_stay_local_until_the_device_may_write(tmp_path):
    a, b = adopted(tmp_path, TABLE)
    keys = [site_key(number).public_key for number in (1, 2, 3)]
    a.bench.engine.context.set_membership(members(keys, {a.bench.key.site: "reader"}))
    a.do("INSERT INTO t VALUES ('x', 1, 2)")
    b.do("INSERT INTO t VALUES ('y', 1, 2)")
    sync(a, b)
    assert (a.signed(), a.query("SELECT id FROM t")) == ([], [("x",), ("y",)])
    assert a.bench.notices()["unsigned"].count == 1
    a.bench.engine.context.set_membership(a.bench.membership)
    a.settle()
    assert a.signed() == [("t", "x", {"a": 1, "b": 2})]


def test_a_row_forgotten_before_signing_leaves_no_trace(tmp_path):
    device = alone(tmp_path, rows="INSERT INTO t VALUES ('secret', 1, 2)")
    device.do("UPDATE t SET a = 3")
    forget(device.bench.engine.context, "main", "t", {"id": "secret"})
    device.settle()
    assert b"secret" not in device.path.read_bytes()
    assert signed(device, "INSERT INTO t VALUES ('secret', 4, 5)") == []
    assert "secret" not in device.bench.notices()["unsyncable"].sample


@pytest.mark.parametrize("own_numbers", [False, True])
def test_a_rowid_update_is_captured_under_every_alias(own_numbers, tmp_path):
    device = alone(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, a)", own_numbers=own_numbers)
    for name in ("id", "rowid", "oid", "_rowid_"):
        signed(device, "INSERT INTO t VALUES (1, 'a')")
        assert signed(device, f"UPDATE t SET {name} = 2") == [(1, None), (2, {"a": "a"}), (1, None)]
        signed(device, "DELETE FROM t")


def test_composite_keys_are_captured(tmp_path):
    key = ", ".join(f"k{at}" for at in range(16))
    device = alone(tmp_path, f"CREATE TABLE t ({key}, a, PRIMARY KEY ({key}))")
    (event,) = signed(
        device, f"INSERT INTO t VALUES ({', '.join(map(str, range(16)))}, 'a')", "UPDATE t SET k15 = 'moved'"
    )
    assert event[-2:] == ("moved", {"a": "a"})


def test_triggers_use_only_syntax_that_older_sqlite_supports(tmp_path):
    found = [sql for (sql,) in alone(tmp_path).query("SELECT upper(sql) FROM sqlite_master WHERE type = 'trigger'")]
    assert len(found) == 5
    newer = ("ON CONFLICT", "RETURNING", "UPDATE FROM", "IIF(", "->", "NULLS ", "FILTER", "OVER (", "UNIXEPOCH")
    assert [sql for sql in found if any(word in sql for word in newer)] == []


def test_unsigned_writes_are_reported(tmp_path):
    device = alone(tmp_path)
    device.do("INSERT INTO t VALUES ('x', 1, 2)")
    reason = "some SQL writes are not signed yet: run the node"
    assert device.bench.read(status.unfinished_work, tmp_path) == {str(device.path): reason}
    device.settle()
    assert device.bench.read(status.unfinished_work, tmp_path) == {}


def test_a_captured_change_reports_the_previous_signed_values(tmp_path):
    device = alone(tmp_path, rows="INSERT INTO t VALUES ('x', 'old', 1)")
    signed(device, "UPDATE t SET a = 'new' WHERE id = 'x'")
    signed(device, "DELETE FROM t")
    assert [(each.change.op, each.change.values, each.change.old) for each in device.bench.changes()] == [
        ("upsert", {"a": "old", "b": 1}, {}),
        ("upsert", {"a": "new"}, {"a": "old"}),
        ("delete", {}, {"a": "new", "b": 1}),
    ]


def test_capture_does_not_need_the_write_lock(tmp_path):
    device = alone(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, up REFERENCES t)")
    device.do("INSERT INTO t VALUES (NULL, 1, NULL), (NULL, 2, 1)")
    with device.app() as app:
        app.execute("BEGIN IMMEDIATE")
        assert device.settle() == ""
    assert len(device.signed()) == 2


def test_notes_are_cleared_past_their_limit_once_the_application_is_quiet(tmp_path, monkeypatch):
    monkeypatch.setattr(working_copy, "NOTES_KEPT", 10)
    device = alone(tmp_path)
    signed(device, f"{numbers(11)} INSERT INTO t SELECT i, 0, 0 FROM n")
    assert device.query("SELECT count(*) FROM meshnode_notes") == [(11,)]
    device.time.now_ms += working_copy.QUIET_MS + 1
    device.settle()
    assert device.query("SELECT count(*) FROM meshnode_notes") == [(0,)]
    assert signed(device, "DELETE FROM t WHERE id = '1'") == [("1", None)]


@pytest.mark.parametrize("last", ["DELETE FROM t", "UPDATE t SET v = 'last'"])
def test_the_period_of_a_version_that_capture_missed_is_recorded(tmp_path, last):
    a, _ = adopted(tmp_path, "CREATE TABLE t(id INTEGER PRIMARY KEY, v)", "INSERT INTO t VALUES(1, 'draft')")
    a.do("UPDATE t SET v = 'missed'")
    edited_ms = a.time.now_ms
    a.time.now_ms += 1000
    a.do(last)
    a.settle()
    (row,) = row_ids(a.bench.sql("SELECT table_no, key FROM meshnode_rows"))
    times = edited_ms - 5, edited_ms + 500, a.time.now_ms + 5
    assert [a.bench.read(skipped_versions.includes, row, each) for each in times] == [False, True, False]
