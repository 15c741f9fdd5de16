"""Which tables count as the ledgers of migration tools."""

import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import replace
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.adoption.adopting import lifecycle
from meshnode.app_files.sqlite import ledgers
from meshnode.model.profiles import Profile
from meshnode.store.tables.adopted_files import FileOptions

pytestmark = pytest.mark.slow

BIRDS = "CREATE TABLE bird (id INTEGER PRIMARY KEY, name); CREATE TABLE migrations (id INTEGER PRIMARY KEY, name TEXT)"
LEDGERS = {
    "django": "django_migrations (id, app, name, applied)",
    "alembic": "alembic_version (version_num)",
    "rails": "schema_migrations (version)",
    "ecto": "schema_migrations (version, inserted_at)",
    "golang-migrate": "schema_migrations (version, dirty)",
    "flyway": "flyway_schema_history (installed_rank, version, description, type, script, checksum, success)",
    "flyway-4": "schema_version (installed_rank, version, description, type, script, checksum, installed_by, success)",
    "knex": "knex_migrations (id, name, batch, migration_time)",
    "sqlx": "_sqlx_migrations (version, description, installed_on, success, checksum, execution_time)",
    "goose": "goose_db_version (id, version_id, is_applied, tstamp)",
    "diesel": "__diesel_schema_migrations (version, run_on)",
    "prisma": "_prisma_migrations (id, checksum, finished_at, migration_name, logs, started_at)",
    "ef-core": "__EFMigrationsHistory (MigrationId, ProductVersion)",
    "sequelize": "SequelizeMeta (name)",
    "laravel": "migrations (id, migration, batch)",
    "typeorm": "migrations (id integer, timestamp bigint, name varchar)",
    "node-sqlite": "migrations (id, name, up, down)",
    "db-migrate": "migrations (id, name, run_on)",
    "gormigrate": "migrations (id)",
    "codeigniter": "migrations (id, version, class, [group], namespace, time, batch)",
    "one-number": "db_version (n)",
    "applied": "migrations (name, appliedAt)",
    "numbered": "migrations (id, name); INSERT INTO migrations VALUES (1, '001-users'), (2, '002-posts')",
    "files": "migrations (name); INSERT INTO migrations VALUES ('users.sql')",
    "verbs": "migrations (name, created_at); INSERT INTO migrations VALUES ('init', 1), ('AddUsers', 2)",
}
DATA = {
    "empty": "migrations (id, name)",
    "seasons": "migrations (id, name); INSERT INTO migrations VALUES (1, 'spring'), (2, '2024 autumn'), (3, 'Adder')",
    "dated": "migrations (migration_id, name, migration_date, description)",
    "locked": "migrations (id, name, version)",
    "servers": "migrations (id, host, target, batch, owner)",
    "child": "migrations (id, bird_id REFERENCES bird, version)",
    "registry": "schema_version (id, subject, version, body)",
    "not-django": "django_migrations (id, city, dancers)",
    "left-out": "upgrades (id, name, price)",
    "left-out-too": "bird_migrations (id, name)",
}


@pytest.mark.parametrize("case", [*LEDGERS, *DATA])
def test_columns_or_rows_decide_what_is_a_ledger(case):
    sql = {**LEDGERS, **DATA}[case]
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(f"CREATE TABLE {sql}")
        flags = Profile().with_tables(["upgrades", "bird_migrations"], local=True)
        options = ledgers.with_new_ledgers(db, FileOptions(ledgers=[], flags=flags))
        found = ledgers.is_tool_table(sql.split()[0], options), len(ledgers.find_queries(db, options))
    assert found == (case in LEDGERS, case in LEDGERS)


def test_a_table_of_the_application_named_migrations_syncs_whatever_it_holds_later(tmp_path):
    a, b = adopted(tmp_path, BIRDS)
    a.do("INSERT INTO migrations (name) VALUES ('0001_spring')")
    a.restart()
    a.settle()
    a.do("INSERT INTO bird (name) VALUES ('tern')")
    assert agreed([a, b], "SELECT bird.name, migrations.name FROM bird, migrations") == [("tern", "0001_spring")]


def test_a_ledger_that_comes_later_stays_one(tmp_path):
    (a,) = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY)", count=1)
    a.do("CREATE TABLE migrations (name PRIMARY KEY); INSERT INTO migrations VALUES ('init')")
    a.settle()
    a.do("INSERT INTO migrations VALUES ('people'), ('places')")
    a.restart()
    a.settle()
    assert (len(a.copy.session.state.version.steps), a.signed()) == (3, [])


@pytest.mark.parametrize("informed", [False, True])
def test_a_ledger_of_an_earlier_release_stays_one_and_binds_the_devices_that_join(informed, tmp_path, monkeypatch):
    a, b = devices(tmp_path)
    for device in (a, b):
        device.do(f"{BIRDS}; INSERT INTO migrations VALUES (1, 'spring')")
    with monkeypatch.context() as patch:
        options = lifecycle._options
        patch.setattr(lifecycle, "_options", lambda *args, **more: replace(options(*args, **more), ledgers=None))
        a.adopt()
    b.is_caught_up = informed
    if informed:
        b.receive(a)
    b.adopt()
    b.receive(a)
    b.is_caught_up = True
    for device in (a, b):
        device.do(f"INSERT INTO bird (name) VALUES ({device.number})")
    assert (len(agreed([a, b], "SELECT * FROM bird")), [each[0] for each in b.signed()]) == (2, ["bird"])
    assert [each.copy.session.state.version.label for each in (a, b)] == ["spring"] * 2
    for device in (a, b):
        device.adopt(tables=["migrations"])
    sync(a, b)
    a.do("INSERT INTO migrations (name) VALUES ('autumn')")
    assert agreed([a, b], "SELECT name FROM migrations ORDER BY id") == [("spring",), ("autumn",)]


UNKNOWN_TOOLS = {
    "tortoise_migrations": ("id INTEGER PRIMARY KEY, app, name, applied_at", "1, 'shop', '0001_initial', 5"),
    "aerich": ("id INTEGER PRIMARY KEY, version, app, content", "1, '0_20240101120000_init.py', 'shop', '{}'"),
    "kysely_migration": ("name TEXT PRIMARY KEY, timestamp", "'001_people', 5"),
    "refinery_schema_history": ("version INT PRIMARY KEY, name, applied_on, checksum", "1, 'people', 5, 'ab'"),
}


@pytest.mark.parametrize("name", UNKNOWN_TOOLS)
def test_adopting_warns_about_the_ledger_of_an_unknown_tool_until_it_is_local(name, tmp_path):
    a, b = devices(tmp_path)
    columns, row = UNKNOWN_TOOLS[name]
    for device in (a, b):
        device.do("CREATE TABLE bird_migrations (id INTEGER PRIMARY KEY, name)")
        device.do(f"CREATE TABLE {name} ({columns}); INSERT INTO {name} VALUES ({row})")
    (warning,) = a.adopt().warnings
    assert f"--local {name}" in warning
    b.receive(a)
    b.adopt()
    sync(a, b)
    for device in (a, b):
        device.release()
        assert device.adopt(local=[name]).warnings == []
        device.do("INSERT INTO bird_migrations (name) VALUES ('tern')")
    assert agreed([a, b], "SELECT name FROM bird_migrations") == [("tern",), ("tern",)]
    a.do(f"DELETE FROM {name}")
    sync(a, b)
    assert b.query(f"SELECT count(*) FROM {name}") == [(1,)]


def test_a_possible_ledger_that_comes_later_is_reported(tmp_path):
    (a,) = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY)", count=1)
    a.do("CREATE TABLE tortoise_migrations (id INTEGER PRIMARY KEY, app, name, applied_at)")
    a.settle()
    samples = a.transact(lambda _, tx: tx.execute("SELECT sample FROM meshnode_notices").fetchall())
    assert any("--local tortoise_migrations" in sample for (sample,) in samples)
