"""What a program declares local stays so when a migration renames it, although the declaration has the old name."""

import sqlite3
from contextlib import closing

import pytest
from support.own_database import has_logged, sql, warned

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::meshnode.SyncWarning")]

LOCAL = ["accounts.token", "settings"]
PRIVATE_COLUMNS = {"token", "access", "value"}
FIRST = [
    "CREATE TABLE accounts (id INTEGER PRIMARY KEY, name TEXT, token TEXT)",
    "CREATE TABLE settings (id INTEGER PRIMARY KEY, value TEXT)",
]
ROWS = ["INSERT INTO accounts VALUES (1, 'mail', 'SECRET')", "INSERT INTO settings VALUES (1, 'SECRET')"]
BY_ALTER = ["ALTER TABLE accounts RENAME token TO access", "ALTER TABLE settings RENAME TO prefs"]


def rebuilds(scratch):
    return [
        f"CREATE TABLE {scratch} (id INTEGER PRIMARY KEY, name TEXT, access TEXT)",
        f"INSERT INTO {scratch} SELECT * FROM accounts",
        "DROP TABLE accounts",
        f"ALTER TABLE {scratch} RENAME TO accounts",
        "CREATE TABLE prefs (id INTEGER PRIMARY KEY, value TEXT)",
        "INSERT INTO prefs SELECT * FROM settings",
        "DROP TABLE settings",
    ]


WAYS = pytest.mark.parametrize(
    "second", [BY_ALTER, rebuilds("new__accounts"), rebuilds("copy")], ids=["alter", "django", "by hand"]
)


def start(node, *migration, **declared):
    db = node.database(node.home.path / "mail.db", **declared)
    with db.migration():
        sql(db, "BEGIN IMMEDIATE", *migration)
    return db


def assert_only_the_name_arrives(mesh, here, there):
    sql(here, "INSERT INTO accounts VALUES (2, 'chat', 'SECRET')", "INSERT INTO prefs VALUES (2, 'SECRET')")
    mesh.wait_synced()
    assert sql(there, "SELECT DISTINCT access FROM accounts") == [(None,)]
    assert sql(there, "SELECT name FROM accounts WHERE id = 2 UNION ALL SELECT value FROM prefs") == [("chat",)]
    for node in mesh:
        assert {column for event in node.events().events for column in event.columns}.isdisjoint(PRIVATE_COLUMNS)


@WAYS
def test_an_upgrade_shares_nothing(mesh, desk, second):
    lap = mesh.add("lap")
    start(lap, *FIRST, local=LOCAL)
    sql(start(desk, *FIRST, local=LOCAL), *ROWS)
    mesh.wait_synced()
    here, there = (start(mesh.restart(node), *second, local=LOCAL) for node in (desk, lap))
    assert_only_the_name_arrives(mesh, here, there)
    for node in mesh:
        assert warned(node) == [("renamed-local", "accounts"), ("renamed-local", "prefs")]


@WAYS
def test_a_new_installation_that_runs_all_migrations_shares_nothing(mesh, desk, second):
    here, there = (start(node, *FIRST, *second, local=LOCAL) for node in (desk, mesh.add("lap")))
    assert_only_the_name_arrives(mesh, here, there)


@WAYS
def test_a_migration_while_the_node_is_stopped_shares_nothing(mesh, desk, second):
    sql(start(desk, *FIRST, local=LOCAL), *ROWS)
    desk.close()
    with closing(sqlite3.connect(desk.home.path / "mail.db")) as plain:
        plain.executescript(";".join(second))
    here = start(mesh.restart(desk), local=LOCAL)
    assert_only_the_name_arrives(mesh, here, start(mesh.add("lap"), *FIRST, *second, local=LOCAL))


@pytest.mark.parametrize(
    ("copy", "drop"),
    [
        ("SELECT * FROM settings", "DROP TABLE settings"),
        ("SELECT id, token FROM accounts", "ALTER TABLE accounts DROP token"),
    ],
)
def test_a_copy_stays_local_although_other_statements_come_before_the_drop(mesh, desk, copy, drop):
    sql(start(desk, *FIRST, local=LOCAL), *ROWS)
    mesh.wait_synced()
    create = "CREATE TABLE prefs (id INTEGER PRIMARY KEY, value TEXT)"
    start(desk, create, f"INSERT INTO prefs {copy}", "ALTER TABLE prefs ADD tag", drop, local=LOCAL)
    mesh.wait_synced()
    assert warned(desk) == [("renamed-local", "prefs")]
    assert not has_logged(desk, "SECRET")


def test_a_profile_that_has_only_the_new_names_shares_nothing_before_the_migration(mesh, desk, tmp_path):
    (old := tmp_path / "old.toml").write_text('tables.settings.local = true\ntables.accounts.local_columns = ["token"]')
    (new := tmp_path / "new.toml").write_text('tables.prefs.local = true\ntables.accounts.local_columns = ["access"]')
    sql(start(desk, *FIRST, profile=old), *ROWS)
    here = start(desk, *BY_ALTER, profile=new)
    assert_only_the_name_arrives(mesh, here, start(mesh.add("lap"), *FIRST, *BY_ALTER, profile=new))
    assert warned(desk) == []


def test_names_that_are_added_after_a_rename_or_a_drop_sync(desk):
    start(desk, *FIRST, local=LOCAL)
    later = ["ALTER TABLE accounts ADD title", "CREATE TABLE tags (id INTEGER PRIMARY KEY)"]
    start(desk, BY_ALTER[0], "DROP TABLE settings", *later, local=["accounts.access"])
    assert (warned(desk), desk.adopted_files()[0].tables) == ([], ["accounts", "tags"])


def test_synced_shares_what_was_held_back(mesh, desk):
    nodes = desk, mesh.add("lap")
    here, there = (start(node, *FIRST, *rebuilds("copy"), local=LOCAL) for node in nodes)
    sql(here, "INSERT INTO accounts VALUES (1, 'mail', 'open')", "INSERT INTO prefs VALUES (1, 'dark')")
    for node in nodes:
        start(node, local=LOCAL, synced=["accounts.access", "prefs"])
    mesh.wait_synced()
    assert (sql(there, "SELECT access, value FROM accounts, prefs"), warned(desk)) == ([("open", "dark")], [])


def test_a_deleted_file_whose_migrations_run_again_holds_nothing_back(mesh, desk):
    history = ["CREATE TABLE memos (id INTEGER PRIMARY KEY, title)", "ALTER TABLE memos RENAME TO notes", *FIRST]
    start(desk, *history, local=LOCAL)
    desk.close()
    for file in desk.home.path.glob("mail.db*"):
        file.unlink()
    desk = mesh.restart(desk)
    start(desk, *history, local=LOCAL)
    assert (warned(desk), sorted(desk.adopted_files()[0].tables)) == ([], ["accounts", "notes"])
