"""Which tables sync, what adoption changes in a file, and how `release` undoes it."""

import pytest
from support.working_copies import adopted, agreed, devices

from meshnode.app_files.adoption.adopting import lifecycle
from meshnode.errors import RegistrationError, StoreError

pytestmark = pytest.mark.slow

SCHEMA = "SELECT type, name, sql FROM sqlite_master ORDER BY 2"


@pytest.mark.parametrize(
    "definition",
    [
        "(id INTEGER PRIMARY KEY, v)",
        "(id integer NOT NULL primary key asc on conflict replace, v)",
        "(id INTEGER, v DEFAULT 'PRIMARY KEY', CONSTRAINT [pk] PRIMARY KEY ([id]))",
        '("primary" /* PRIMARY KEY */ INTEGER, v, PRIMARY KEY ("primary" DESC) ON CONFLICT IGNORE)',
        "(id INTEGER PRIMARY KEY-- AUTOINCREMENT\n, v ANY) STRICT",
        "(id INTEGER PRIMARY KEY AUTOINCREMENT, v)",
    ],
)
def test_every_form_of_integer_key_is_numbered_apart_and_restored_by_release(definition, tmp_path):
    mesh = devices(tmp_path)
    for device in mesh:
        device.do(f"CREATE TABLE t {definition}; CREATE VIEW w AS SELECT * FROM t")
    before = mesh[0].query(SCHEMA)
    for device in mesh:
        device.adopt()
        device.do(f"INSERT INTO t (v) VALUES ({device.number})")
    assert agreed(mesh, "SELECT v FROM w ORDER BY 1") == [(1,), (2,)]
    assert mesh[0].release() == ["t"]
    assert (mesh[0].query(SCHEMA), mesh[0].query("SELECT count(*) FROM t")) == (before, [(2,)])
    assert mesh[0].query("SELECT * FROM pragma_integrity_check, pragma_journal_mode") == [("ok", "delete")]


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ("CREATE TABLE t (line)", "no primary key"),
        ("CREATE TABLE t (id REAL PRIMARY KEY)", "floating-point"),
        ("CREATE TABLE t (id TEXT PRIMARY KEY COLLATE own)", "own collation"),
        ("CREATE TABLE t (id TEXT PRIMARY KEY, v); CREATE INDEX i ON t (v COLLATE own)", "collation sequence: own"),
        ("CREATE TABLE t (id TEXT PRIMARY KEY, v); CREATE INDEX i ON t (own(v))", "function: own"),
        ("CREATE TABLE t (id TEXT PRIMARY KEY, v, g AS (own(v)) STORED)", "function own"),
        (f"CREATE TABLE t (id TEXT PRIMARY KEY, {'v' * 129})", "too long"),
    ],
)
def test_a_table_that_cannot_sync_stays_local_and_is_named(table, reason, tmp_path):
    (device,) = devices(tmp_path, 1)
    device.functions["own"] = str
    with device.app() as db:
        db.create_collation("own", lambda _a, _b: 0)
        db.executescript(f"{table}; CREATE TABLE fine (id TEXT PRIMARY KEY, v COLLATE own CHECK (v > ''))")
    before = device.back_up()
    with pytest.raises(RegistrationError, match=reason):
        device.adopt(tables=["t", "fine"])
    assert device.back_up() == before
    proposal = device.adopt()
    assert (proposal.tables, reason in proposal.state.local["t"], device.settle()) == (["fine"], True, "")


def test_migration_ledgers_and_excluded_tables_stay_local(tmp_path):
    schema = "".join(f"CREATE TABLE {name} (id TEXT PRIMARY KEY);" for name in ("t", "cache", "alembic_version"))
    a, b = adopted(tmp_path, schema + "CREATE VIRTUAL TABLE f USING fts5(v)", local=["cache"])
    assert (a.adopt().tables, set(a.adopt().state.local)) == (["t"], {"cache", "alembic_version"})
    a.do("INSERT INTO cache VALUES ('x'); INSERT INTO alembic_version VALUES ('x'); INSERT INTO t VALUES ('x')")
    b.do("INSERT INTO alembic_version VALUES ('x')")
    assert (agreed([a, b], "SELECT * FROM t"), len(a.signed())) == ([("x",)], 1)


def test_a_unique_index_serves_as_the_key_of_a_table_without_one(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (name TEXT NOT NULL UNIQUE, v)", "INSERT INTO t VALUES ('x', 1)")
    b.do("UPDATE t SET v = 2")
    assert agreed([a, b], "SELECT * FROM t") == [("x", 2)]


def test_a_key_that_differs_only_in_case_is_the_same_row_to_nocase(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY COLLATE NOCASE, v)", "INSERT INTO t VALUES ('x', 1)")
    b.do("UPDATE t SET id = 'X'")
    assert agreed([a, b], "SELECT * FROM t") == [("X", 1)]


@pytest.mark.parametrize("name", ["meshnode_notes", "MESHNODE_POSITION"])
def test_a_reserved_table_name_is_reported(name, tmp_path):
    (device,) = devices(tmp_path, 1)
    device.do(f"CREATE TABLE t (id TEXT PRIMARY KEY); CREATE TABLE {name} (x)")
    before = device.back_up()
    with pytest.raises(StoreError, match=name):
        device.adopt()
    assert device.back_up() == before


def test_a_damaged_or_read_only_file_is_refused(tmp_path, monkeypatch):
    (device,) = devices(tmp_path, 1)
    device.do("CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 1)")
    with monkeypatch.context() as patch:
        patch.setattr("os.access", lambda *_: False)  # root ignores file modes
        with pytest.raises(StoreError, match="read-only"):
            lifecycle.check_adoptable(device.path)
    device.put_back(device.back_up()[:4096] + b"\xff" * 4096)
    with pytest.raises(StoreError, match=r"damaged|malformed"):
        lifecycle.check_adoptable(device.path)
