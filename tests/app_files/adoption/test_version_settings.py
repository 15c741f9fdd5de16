"""A schema version in an ordinary table never makes another device skip or repeat a migration."""

import sqlite3
from contextlib import closing
from typing import NamedTuple

import pytest
from support.working_copies import adopted, agreed, contested, devices, migrate, sync

from meshnode.app_files.sqlite import version_settings
from meshnode.model.schema_records import VersionSetting
from meshnode.store.tables.adopted_files import Existing

NOTES = "CREATE TABLE notes (id INTEGER PRIMARY KEY, price INTEGER)"
PIN = "ALTER TABLE notes ADD COLUMN pinned INTEGER DEFAULT 0"
TO_CENTS = "UPDATE notes SET price = price * 100"


class Shape(NamedTuple):
    create: str
    write: str  # with a place for the version
    read: str


def pairs(table, name, value="{}", key="key TEXT PRIMARY KEY"):
    return Shape(
        f"CREATE TABLE {table} ({key}, value)",
        f"INSERT OR REPLACE INTO {table} (key, value) VALUES ('{name}', {value})",
        f"SELECT value FROM {table} WHERE key = '{name}'",
    )


def one_row(table, column, others=""):
    return Shape(
        f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, {column}{others})",
        f"INSERT INTO {table} (id, {column}) VALUES (1, {{0}}) ON CONFLICT DO UPDATE SET {column} = {{0}}",
        f"SELECT {column} FROM {table}",
    )


NAMED = {
    "data": pairs("options", "data_version", "'{}'"),
    "text": pairs("settings", "schema_version", "'{}'"),
    "dotted": pairs("meta", "version", "'1.' || ({} + 8)"),
    "any table": pairs("store", "app.dbVersion"),
    "numbered rows": pairs("config", "DB_VERSION", key="id INTEGER PRIMARY KEY, key TEXT UNIQUE"),
    "column": one_row("app_info", "schema_version", ", theme"),
    "only column": one_row("library", "version"),
    "ledger": Shape(
        "CREATE TABLE kysely_migration (name TEXT PRIMARY KEY, timestamp)",
        "INSERT INTO kysely_migration VALUES ('00{}_step', 5)",
        "SELECT count(*) FROM kysely_migration",
    ),
}
UNNAMED = {
    "other row": pairs("kv", "layout", "'{}'"),
    "other numbered row": pairs("things", "stand", key="id INTEGER PRIMARY KEY, key TEXT UNIQUE"),
    "other column": one_row("house", "generation", ", a, b, c, d"),
}


def shapes(*groups):
    found = {name: shape for group in groups for name, shape in group.items()}
    return pytest.mark.parametrize("shape", found.values(), ids=found)


def installed(tmp_path, shape, existing=Existing.NEW, upgraded=()):
    """Return two devices at version 1, of which the `upgraded` ones have gone on to version 2 before adoption."""
    a, b = made = devices(tmp_path)
    a.do(f"{NOTES}; INSERT INTO notes VALUES (1, 3), (2, 7)")
    b.do(NOTES)
    for device in made:
        device.do(f"{shape.create}; {shape.write.format(1)}")
        if device.number in upgraded:
            device.do(f"{PIN}; {shape.write.format(2)}")
    versions = [device.query(shape.read) for device in made]
    a.adopt()
    b.receive_records(a)
    b.receive(a)
    b.adopt(existing=existing)
    sync(a, b, strict=False)
    assert [device.query(shape.read) for device in made] == versions
    return made


def assert_migrates_once(a, b, shape, script, *, is_late=False):
    before = b.query(shape.read)
    migrate(a, script, 2, record="" if is_late else shape.write)
    if is_late:
        sync(a, b)
        a.time.now_ms += 10_000
        a.do(shape.write.format(2))
    sync(a, b, strict=False)
    assert b.query(shape.read) == before != a.query(shape.read)
    migrate(b, script, 2, record=shape.write, stopped=True)
    assert len(agreed([a, b], shape.read)) == 1


@shapes(NAMED, UNNAMED)
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("script", [PIN, "CREATE TABLE tags (id INTEGER PRIMARY KEY)"])
def test_a_schema_change_runs_on_both_devices(tmp_path, shape, script, is_late):
    a, b = installed(tmp_path, shape)
    assert_migrates_once(a, b, shape, script, is_late=is_late)
    a.do("UPDATE notes SET price = 4 WHERE id = 1")
    assert agreed([a, b], "SELECT price FROM notes") == [(4,), (7,)]


@shapes(UNNAMED)
@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(
    "script",
    [
        "CREATE INDEX by_price ON notes (price)",
        "CREATE VIEW dear AS SELECT * FROM notes WHERE price > 5",
        "ALTER TABLE notes DROP COLUMN old",
        "DROP TABLE drafts",
    ],
)
def test_a_migration_that_adds_no_column_runs_on_both_devices(tmp_path, shape, script, stopped):
    schema = f"{NOTES}; ALTER TABLE notes ADD old; CREATE TABLE drafts (id INTEGER PRIMARY KEY); {shape.create}"
    a, b = adopted(tmp_path, schema, shape.write.format(1))
    before = b.query(shape.read)
    a.time.now_ms += 600_000
    a.do(f"BEGIN; {script}; {shape.write.format(2)}; COMMIT")
    if stopped:
        a.time.now_ms += 600_000
        a.restart()
    sync(a, b, strict=False)
    assert b.query(shape.read) == before != a.query(shape.read)
    migrate(b, script, 2, record=shape.write)
    a.do("INSERT INTO notes (price) VALUES (4)")
    assert agreed([a, b], "SELECT price FROM notes") == [(4,)]


def test_a_number_that_rises_while_a_device_catches_up_with_an_index_does_not_wait(tmp_path):
    shape, index = UNNAMED["other row"], "CREATE INDEX by_price ON notes (price)"
    a, b = installed(tmp_path, shape)
    migrate(b, index, record="")
    migrate(a, index, 2, record=shape.write)
    assert agreed([a, b], shape.read) == [("2",)]


@shapes(NAMED, UNNAMED)
def test_values_that_change_with_the_schema_are_converted_once(tmp_path, shape):
    a, b = installed(tmp_path, shape)
    assert_migrates_once(a, b, shape, f"{PIN}; {TO_CENTS}")
    assert agreed([a, b], "SELECT price FROM notes") == [(300,), (700,)]


@shapes(NAMED)
def test_a_migration_that_only_converts_data_runs_once_on_each_device(tmp_path, shape):
    a, b = installed(tmp_path, shape)
    b.do("INSERT INTO notes (price) VALUES (9)")
    assert_migrates_once(a, b, shape, TO_CENTS)
    assert agreed([a, b], "SELECT price FROM notes ORDER BY 1") == [(300,), (700,), (900,)]
    assert contested([a, b]) == set()


@shapes(NAMED)
@pytest.mark.parametrize("existing", [Existing.NEW, Existing.MERGE])
@pytest.mark.parametrize("upgraded", [1, 2])
def test_a_file_keeps_its_version_when_it_meets_another(tmp_path, shape, existing, upgraded):
    made = installed(tmp_path, shape, existing, [upgraded])
    made[2 - upgraded].do(f"BEGIN; {PIN}; {shape.write.format(2)}; COMMIT")
    sync(*made, strict=False)
    assert len(set(agreed(made, shape.read))) == 1
    assert agreed(made, "SELECT price FROM notes") == [(3,), (7,)]


def test_the_first_version_that_an_application_records_waits_too(tmp_path):
    shape = NAMED["text"]
    a, b = adopted(tmp_path, f"{NOTES}; {shape.create}", "INSERT INTO notes VALUES (1, 3), (2, 7)")
    assert_migrates_once(a, b, shape, TO_CENTS)
    assert agreed([a, b], "SELECT price FROM notes") == [(300,), (700,)]


def test_an_empty_file_waits_for_the_application_to_create_its_tables(tmp_path):
    (a, b), shape = devices(tmp_path), NAMED["text"]
    a.do(f"{NOTES}; {shape.create}; {shape.write.format(1)}")
    a.adopt()
    b.do("VACUUM")
    b.receive_records(a)
    b.adopt()
    sync(a, b, strict=False)
    assert b.query("SELECT name FROM sqlite_master WHERE name IN ('notes', 'settings')") == []


def test_the_other_settings_sync(tmp_path):
    a, b = installed(tmp_path, NAMED["text"])
    a.do("INSERT INTO settings VALUES ('theme', 'dark'), ('font size', 12)")
    assert len(agreed([a, b], "SELECT * FROM settings ORDER BY 1")) == 3


@pytest.mark.parametrize(
    ("table", "rows"),
    [
        ("config (key TEXT PRIMARY KEY, value)", "('last version seen', 2), (x'ff', x'ff')"),
        ("server (id INTEGER PRIMARY KEY, host, db_version)", "(1, 'alpha', 15)"),
        ("settings (id INTEGER PRIMARY KEY, theme, version)", "(1, 'dark', 15)"),
        ("package (name TEXT PRIMARY KEY, value)", "('version', 2)"),
        ("todo (id INTEGER PRIMARY KEY, title)", "(1, 'schema version')"),
    ],
)
def test_data_does_not_pass_for_a_version(tmp_path, table, rows):
    (a,) = adopted(tmp_path, f"CREATE TABLE {table}", f"INSERT INTO {table.split()[0]} VALUES {rows}", count=1)
    assert not a.copy.session.state.version.settings


def test_a_number_that_rises_long_after_a_new_column_does_not_wait(tmp_path):
    shape = UNNAMED["other row"]
    a, b = installed(tmp_path, shape)
    migrate(a, PIN, record="")
    a.time.now_ms += 120_000
    a.do(shape.write.format(2))
    assert agreed([a, b], shape.read) == [("2",)]


def test_a_number_that_rises_soon_after_adoption_does_not_wait_for_a_table_that_was_always_there(tmp_path):
    (a, b), shape = devices(tmp_path), UNNAMED["other row"]
    a.do(f"{shape.create}; {NOTES}")
    b.do(shape.create)
    a.adopt()
    b.adopt()
    sync(a, b, strict=False)
    a.time.now_ms += 5000
    a.do(shape.write.format(2))
    sync(a, b, strict=False)
    assert b.query(shape.read) == [("2",)]


def test_the_search_for_a_version_reads_no_large_value(tmp_path):
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        db.create_collation("own", lambda one, other: (one > other) - (one < other))
        db.executescript("""
            CREATE TABLE photo (name COLLATE own, body COLLATE own);
            INSERT INTO photo VALUES ('dawn', randomblob(9000)), (randomblob(9000), 1), ('db_version', 3)""")
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 5000)  # reading a longer value raises
        found = version_settings.read(db, version_settings.searches(db, "photo"))
    assert found == (VersionSetting("photo", "db_version", (3,)),)
