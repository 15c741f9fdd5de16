"""The node's SQLite starts in defensive mode, or is older than the application's."""

import sqlite3
from contextlib import contextmanager, suppress

import pytest
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.adoption.adopting import lifecycle
from meshnode.app_files.sqlite.newer_sqlite import NewerSqliteError
from meshnode.errors import StoreError
from meshnode.recovery.integrity.check_adopted import file_damage

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, v)"
INDEX = """CREATE VIRTUAL TABLE f USING fts5(v);
    CREATE TRIGGER i AFTER INSERT ON t BEGIN INSERT INTO f (rowid, v) VALUES (NEW.id, NEW.v); END"""


@contextmanager
def defensive_mode():
    """Make every new connection start in defensive mode, as the system library of macOS does."""

    def connect(*arguments, original=sqlite3.connect, **options):
        db = original(*arguments, **options)
        db.setconfig(sqlite3.SQLITE_DBCONFIG_DEFENSIVE, True)
        return db

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sqlite3, "connect", connect)
        yield


@pytest.mark.parametrize("operation", ["adopt", "checkout", "release"])
def test_defensive_mode_is_left(operation, tmp_path):
    a, b = devices(tmp_path)
    for device in (a, b):
        device.do(TABLE)
    a.adopt()
    a.do("INSERT INTO t VALUES (1, 'x')")
    a.settle()
    if operation != "adopt":
        b.adopt()
    if operation != "release":
        b.receive(a)
    run = {
        "adopt": lambda: (lifecycle.check_adoptable(b.path), b.adopt()),
        "checkout": b.settle,
        "release": b.release,
    }[operation]
    with defensive_mode():
        run()
    if operation == "release":
        assert b.query("SELECT sql FROM sqlite_master") == [(TABLE,)]
        assert b.query("PRAGMA schema_version")[0][0] >= 2**29
    else:
        assert b.query("SELECT * FROM t") == [(1, "x")]


def rewrite_schema(device, old, new):
    """Put syntax into the file that only a future SQLite knows."""
    with device.app() as db:
        db.execute("PRAGMA writable_schema = ON")
        db.execute("UPDATE sqlite_master SET sql = replace(sql, ?, ?)", (old, new))
        db.execute(f"PRAGMA schema_version = {db.execute('PRAGMA schema_version').fetchone()[0] + 1}")


@pytest.mark.parametrize(
    ("schema", "old", "new"),
    [
        (INDEX, "fts5(v)", "fts5(v, future_option=1)"),
        ("CREATE VIEW w AS SELECT max(v) FROM t", "max(v)", "max(v FUTURE BY id)"),
        ("CREATE TABLE u (id PRIMARY KEY CHECK (length(id)))", "length(id)", "length(id, 2)"),
    ],
    ids=["index", "view", "check"],
)
def test_a_file_that_needs_a_newer_sqlite_is_refused_and_not_taken_for_damaged(schema, old, new, tmp_path):
    (a,) = devices(tmp_path, 1)
    a.do(f"{TABLE}; {schema}")
    rewrite_schema(a, old, new)
    before = a.back_up()
    with pytest.raises(StoreError, match=f"need a newer SQLite than this Python's {sqlite3.sqlite_version}"):
        a.adopt()
    with suppress(NewerSqliteError):
        assert file_damage(a.path) == ""
    assert a.back_up() == before


def test_rows_wait_while_a_migrated_file_needs_a_newer_sqlite(tmp_path):
    a, b = adopted(tmp_path, f"{TABLE}; {INDEX}")
    rewrite_schema(b, "fts5(v)", "fts5(v, future_option=1)")
    a.do("INSERT INTO t VALUES (1, 'needle')")
    sync(a, b, strict=False)
    assert ("newer SQLite" in b.settle(strict=False), b.conflicts(everything=True)) == (True, [])
    rewrite_schema(b, ", future_option=1", "")
    assert agreed([a, b], "SELECT rowid FROM f('needle')") == [(1,)]


@pytest.mark.parametrize("check", ["octet_length(v) < 99", "date(v, 'subsec') NOT NULL", "strftime('%F', v) IS v"])
def test_a_check_that_only_a_newer_sqlite_can_evaluate_hides_no_row(check, tmp_path):
    a, b = members = devices(tmp_path)
    for device in members:
        device.functions["octet_length"] = len
        device.do(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v CHECK ({check}))")
        device.adopt()
    a.do("PRAGMA ignore_check_constraints = ON; INSERT INTO t VALUES (1, '2026-01-02')")
    assert (agreed(members, "SELECT v FROM t"), b.conflicts()) == ([("2026-01-02",)], [])


def test_jsonb_is_written_or_waits_for_a_newer_sqlite(tmp_path):
    a, b = adopted(tmp_path, f"{TABLE}; CREATE TABLE log (line)")
    b.do("CREATE TRIGGER i AFTER INSERT ON t BEGIN INSERT INTO log VALUES (json_extract(NEW.v, '$.a')); END")
    a.do("INSERT INTO t VALUES (1, x'4c17611331')")
    sync(a, b, strict=False)
    is_old = sqlite3.sqlite_version_info < (3, 45)
    assert ("newer SQLite" in b.settle(strict=False), b.query("SELECT * FROM log")) == (is_old, [(1,)] * (not is_old))
    assert b.conflicts() == []


def test_a_missing_built_in_function_is_not_called_the_application_s(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 44, 0))
    (a,) = devices(tmp_path, 1)
    a.functions["jsonb_future"] = str
    a.do(
        f"""{TABLE}; CREATE TABLE log (line); CREATE TABLE u (id PRIMARY KEY); CREATE INDEX x ON u (jsonb_future(id));
        CREATE TRIGGER i AFTER INSERT ON t BEGIN INSERT INTO log VALUES (jsonb_future(NEW.v)); END"""
    )
    texts = [a.adopt().state.local["u"], *a.copy.warnings]
    assert ["needs a newer SQLite, 3.45 or later" in text for text in texts] == [True, True]
