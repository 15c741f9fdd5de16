"""The application's triggers and ON CONFLICT clauses neither hide a write from capture nor disturb a checkout."""

import sqlite3
from contextlib import suppress

import pytest
from support.working_copies import adopted, agreed, open_conflicts, sync

pytestmark = pytest.mark.slow

TABLES = "CREATE TABLE t (id TEXT PRIMARY KEY, v, draft); CREATE TABLE log (line)"
ROWS = "INSERT INTO t VALUES ('a', 'old', 1), ('b', 'old', 1)"
VALUES = "SELECT id, v FROM t ORDER BY id"
LOG = "SELECT line FROM log ORDER BY rowid"
STOPS = pytest.mark.parametrize("stop", ["RAISE(IGNORE)", "raise (fail, 'it''s a draft')"])


def write(device, *statements):
    for sql in statements:
        with suppress(sqlite3.IntegrityError):  # FAIL keeps the row
            device.do(sql)


@pytest.mark.parametrize(
    "columns",
    [
        "id TEXT PRIMARY KEY, v, is_conflict DEFAULT 'on conflict replace'",
        "id TEXT PRIMARY KEY ON CONFLICT REPLACE, v NOT NULL on/**/conflict ignore, w, UNIQUE (w) ON CONFLICT FAIL",
    ],
)
def test_a_trigger_keeps_its_own_conflict_clause(columns, tmp_path):
    schema = f"CREATE TABLE t ({columns}); CREATE TABLE dirty (id PRIMARY KEY, v);" + "".join(
        f"CREATE TRIGGER on_{event} AFTER {event} ON t BEGIN INSERT OR REPLACE INTO dirty VALUES (NEW.id, NEW.v); END;"
        for event in ("insert", "update")
    )
    a, b = adopted(tmp_path, schema, "INSERT INTO t (id, v) VALUES ('a', 'old')", local=["dirty"])
    before = b.query("SELECT * FROM sqlite_master")
    a.do("UPDATE t SET v = 'new'")
    assert (agreed([a, b], "SELECT t.v, dirty.v FROM t, dirty"), open_conflicts(a, b)) == ([("new", "new")], [])
    assert b.query("SELECT * FROM sqlite_master") == before


def test_a_checkout_never_replaces_a_row_that_it_does_not_know(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, v UNIQUE ON CONFLICT REPLACE)")
    b.do("INSERT INTO t VALUES (NULL, 'same')")  # a row without a key stays local
    a.do("INSERT INTO t VALUES ('a', 'same')")
    sync(a, b)
    assert (b.query(VALUES), len(b.conflicts())) == ([(None, "same")], 1)


@STOPS
@pytest.mark.parametrize("noticed", [False, True])
def test_writes_sync_although_a_newer_trigger_ends_early(stop, noticed, tmp_path):
    a, b = adopted(tmp_path, TABLES, ROWS)
    for event in ("insert", "update", "delete"):
        a.do(f"CREATE TRIGGER on_{event} AFTER {event} ON T BEGIN SELECT {stop}; END")
    if noticed:
        a.settle()
    write(
        a, "UPDATE t SET v = 'new' WHERE id = 'a'", "DELETE FROM t WHERE id = 'b'", "INSERT INTO t VALUES ('c', 1, 1)"
    )
    assert agreed([a, b], VALUES) == [("a", "new"), ("c", 1)]


def test_a_trigger_that_is_created_again_unchanged_is_noticed(tmp_path):
    trigger = "CREATE TRIGGER stop AFTER UPDATE ON t BEGIN SELECT RAISE(IGNORE); END"
    a, b = adopted(tmp_path, f"{TABLES}; {trigger}", ROWS)
    a.do(f"DROP TRIGGER stop; {trigger}; UPDATE t SET v = 'new'")
    assert agreed([a, b], "SELECT DISTINCT v FROM t") == [("new",)]


def test_a_failure_in_a_nested_trigger_hides_no_write(tmp_path):
    a, b = adopted(tmp_path, f"{TABLES}; CREATE TRIGGER f AFTER INSERT ON log BEGIN SELECT RAISE(FAIL, 'x'); END", ROWS)
    a.do("CREATE TRIGGER u AFTER UPDATE ON t BEGIN INSERT INTO log VALUES (1); END")
    write(a, "UPDATE t SET v = 'new' WHERE id = 'a'")
    assert agreed([a, b], VALUES) == [("a", "new"), ("b", "old")]


def test_a_new_trigger_that_cannot_end_early_causes_no_scan(tmp_path):
    (a,) = adopted(tmp_path, TABLES, ROWS, count=1)
    a.do("CREATE TRIGGER u AFTER UPDATE ON t BEGIN INSERT OR IGNORE INTO log VALUES ('RAISE(IGNORE) or FAIL'); END")
    a.settle()
    assert a.bench.sql("SELECT * FROM meshnode_notices WHERE kind = 'unwatched'") == []


@STOPS
def test_local_statements_run_in_the_same_order_and_stop_at_the_same_place(stop, tmp_path):
    triggers = [f"INSERT INTO log VALUES (NEW.id || {at})" for at in range(12)]
    triggers[3] = f"SELECT {stop} WHERE NEW.draft = 2"
    triggers[6] += f"; SELECT CASE WHEN NEW.draft = 1 THEN {stop} WHEN NEW.v IS NULL THEN RAISE(ABORT, 'no') END"
    triggers[6] += "; INSERT INTO log VALUES ('rest')"
    schema = "".join(f"; CREATE TRIGGER t{at} AFTER INSERT ON t BEGIN {sql}; END" for at, sql in enumerate(triggers))
    a, b = adopted(tmp_path, TABLES + schema)
    for draft in range(3):
        write(a, f"INSERT INTO t VALUES ('row {draft}: ', 'v', {draft})")
        sync(a, b)
    assert (len(agreed([a, b], VALUES)), len(agreed([a, b], LOG))) == (3, 12 + 6 + 9)


def test_a_guard_skips_a_local_row_but_never_a_synced_one(tmp_path):
    schema = """; CREATE TRIGGER one BEFORE INSERT ON t BEGIN
        SELECT RAISE(IGNORE) FROM t WHERE v = NEW.v; INSERT INTO log VALUES (NEW.v); END;
        CREATE TRIGGER once BEFORE INSERT ON log BEGIN SELECT RAISE(IGNORE) FROM log WHERE line = NEW.line; END"""
    a, b = adopted(tmp_path, TABLES + schema)
    for device in (a, b):
        device.do(f"INSERT INTO t VALUES ({device.number}, 'same', 0)")
    assert (len(agreed([a, b], VALUES)), agreed([a, b], LOG)) == (2, [("same",)])
