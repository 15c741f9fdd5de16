"""Local tables and columns of an adopted file stay local under the names that a migration gives them."""

import pytest
from msgspec.structs import replace
from support.working_copies import adopted, migrate, sync, with_profile

from meshnode.store.tables import adopted_files

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE accounts (id TEXT PRIMARY KEY, name, token);
CREATE TABLE settings (id TEXT PRIMARY KEY, value);
CREATE TABLE notes (id TEXT PRIMARY KEY)
"""
ROWS = "INSERT INTO accounts VALUES ('a', 'mail', 'SECRET'); INSERT INTO settings VALUES ('s', 'SECRET')"
PROFILE = 'tables.settings.local = true\ntables.accounts.local_columns = ["token"]'
RENAME = "ALTER TABLE accounts RENAME token TO access"


def rebuild(old, scratch, new, columns):
    steps = [f"CREATE TABLE {scratch} (id TEXT PRIMARY KEY, {columns})", f"INSERT INTO {scratch} SELECT * FROM {old}"]
    return [*steps, f"DROP TABLE {old}", *([f"ALTER TABLE {scratch} RENAME TO {new}"] if scratch != new else [])]


BY_TOOLS = {
    "django column": rebuild("accounts", "new__accounts", "accounts", "name, access"),
    "alembic column": rebuild("accounts", "_alembic_tmp_accounts", "accounts", "name, access"),
    "django table of the column": rebuild("accounts", "new__logins", "logins", "name, access"),
    "django table": rebuild("settings", "new__prefs", "prefs", "value"),
    "column twice": [RENAME, "ALTER TABLE accounts RENAME access TO bearer"],
    "table twice": ["ALTER TABLE settings RENAME TO prefs", "ALTER TABLE prefs RENAME TO options"],
    "table and column": ["ALTER TABLE accounts RENAME TO logins", "ALTER TABLE logins RENAME token TO access"],
    "column's name reused": [RENAME, "ALTER TABLE accounts ADD token"],
    "table's name reused": ["ALTER TABLE settings RENAME TO old", "CREATE TABLE settings (id TEXT PRIMARY KEY)"],
    "column takes a synced name": ["ALTER TABLE accounts DROP name", "ALTER TABLE accounts RENAME token TO name"],
    "table takes a synced name": ["DROP TABLE accounts", "ALTER TABLE settings RENAME TO accounts"],
}
MIGRATIONS = BY_TOOLS | {
    "copied column": ["ALTER TABLE accounts ADD x; UPDATE accounts SET x = token; ALTER TABLE accounts DROP token"],
    "copied table": rebuild("settings", "prefs", "prefs", "value"),
    "copied table of the column": rebuild("accounts", "logins", "logins", "name, token"),
}


def has_sent_secret(device):
    return "SECRET" in repr(device.signed())


def warnings(device):
    return [tuple(each) for each in device.copy.session.state.findings]


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize("name", MIGRATIONS)
def test_local_values_are_never_signed(tmp_path, name, stopped):
    (a,) = with_profile(tmp_path, SCHEMA, PROFILE, ROWS, count=1)
    migrate(a, ";".join(MIGRATIONS[name]), stopped=stopped)
    a.restart()
    a.adopt()
    assert not has_sent_secret(a)
    assert "renamed-local" in {code for code, *_ in warnings(a)}


@pytest.mark.parametrize("name", BY_TOOLS)
def test_the_node_may_see_every_step(tmp_path, name):
    (a,) = with_profile(tmp_path, SCHEMA, PROFILE, ROWS, count=1)
    for statement in BY_TOOLS[name]:
        a.do(statement)
        a.settle(strict=False)
    assert not has_sent_secret(a)


@pytest.mark.parametrize("name", ["django column", "copied table"])
def test_a_file_of_an_earlier_release_is_covered_from_its_first_start(tmp_path, name):
    def forget_layout(_, tx):
        (file,) = adopted_files.read_all(tx)
        adopted_files.save(tx, file.path, replace(file.options, layout={}), file.state)

    (a,) = with_profile(tmp_path, SCHEMA, PROFILE, ROWS, count=1)
    a.transact(forget_layout)
    migrate(a, ";".join(MIGRATIONS[name]), stopped=True)
    assert not has_sent_secret(a)


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(
    ("copy", "warning"),
    [
        ("ALTER TABLE accounts ADD x; UPDATE accounts SET x = token", ("accounts", "x", "accounts.token")),
        (";".join(rebuild("settings", "prefs", "prefs", "value")[:2]), ("prefs", "", "settings")),
    ],
    ids=["column", "table"],
)
def test_a_copy_beside_the_original_is_recognized_by_its_values(tmp_path, copy, warning, stopped):
    rows = f"{ROWS}; UPDATE accounts SET token = 'SECRET token'; UPDATE settings SET value = 'SECRET value'"
    (a,) = with_profile(tmp_path, SCHEMA, PROFILE, rows, count=1)
    migrate(a, copy, stopped=stopped)
    assert not has_sent_secret(a)
    assert warnings(a) == [("renamed-local", *warning)]


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(("kept", "held_back"), [("token", ["name"]), ("name", [])])
def test_a_rebuild_cannot_give_a_local_column_a_synced_name(tmp_path, kept, held_back, stopped):
    (a,) = with_profile(tmp_path, SCHEMA, PROFILE, ROWS, count=1)
    copy = f"CREATE TABLE new (id TEXT PRIMARY KEY, name); INSERT INTO new SELECT id, {kept} FROM accounts"
    migrate(a, f"{copy}; DROP TABLE accounts; ALTER TABLE new RENAME TO accounts", stopped=stopped)
    assert not has_sent_secret(a)
    assert warnings(a) == [("renamed-local", "accounts", column, "accounts.token") for column in held_back]


def test_new_columns_sync_although_local_data_has_their_default_or_repeats_synced_values(tmp_path):
    rows = "INSERT INTO accounts VALUES ('a', 'a long name', '{}'); INSERT INTO settings VALUES ('s', 'a long name')"
    (a,) = with_profile(tmp_path, SCHEMA, PROFILE, rows, count=1)
    migrate(a, "ALTER TABLE accounts ADD x DEFAULT '{}'; ALTER TABLE accounts ADD y; UPDATE accounts SET y = name")
    assert warnings(a) == []


def test_other_new_names_sync_beside_a_proven_rename(tmp_path):
    a, b = with_profile(tmp_path, SCHEMA, PROFILE, ROWS)
    additions = "ALTER TABLE accounts ADD title; CREATE TABLE tags (id TEXT PRIMARY KEY)"
    for device in a, b:
        migrate(device, f"{RENAME}; ALTER TABLE settings RENAME TO prefs; {additions}")
    a.do("UPDATE accounts SET title = 'Mail'; INSERT INTO tags VALUES ('new')")
    sync(a, b)
    assert b.query("SELECT title, access, tags.id FROM accounts, tags") == [("Mail", None, "new")]
    assert warnings(a) == [
        ("renamed-local", "accounts", "access", "accounts.token"),
        ("renamed-local", "prefs", "", "settings"),
    ]


def test_a_corrected_profile_shares_the_other_columns_and_spares_a_device_that_has_not_migrated(tmp_path):
    a, b = with_profile(tmp_path, SCHEMA, PROFILE, ROWS)
    b.do("UPDATE accounts SET token = 'SECRET'; INSERT INTO settings VALUES ('b', 'SECRET')")
    migration = ";".join([*MIGRATIONS["django column"], *MIGRATIONS["django table"], "ALTER TABLE accounts ADD title"])
    migrate(a, migration)
    a.do("UPDATE accounts SET title = 'Mail'")
    a.adopt(PROFILE.replace("token", "access").replace("settings", "prefs"))
    sync(a, b)
    migrate(b, migration)
    sync(a, b)
    assert b.query("SELECT title, access FROM accounts") == [("Mail", "SECRET")]
    assert [(has_sent_secret(device), warnings(device)) for device in (a, b)] == [(False, [])] * 2


def test_naming_a_table_that_was_held_back_shares_it(tmp_path):
    (a,) = adopted(tmp_path, SCHEMA, count=1, local=["settings"])
    migrate(a, "CREATE TABLE tags (id TEXT PRIMARY KEY); INSERT INTO tags VALUES ('new'); DROP TABLE settings")
    assert a.copy.session.state.local == {"tags": "it may be a local table under a new name"}
    a.adopt(tables=["tags"])
    assert ([each[0] for each in a.signed()], warnings(a)) == (["tags"], [])


def test_a_file_that_is_created_again_in_another_order_holds_nothing_back(tmp_path):
    (a,) = with_profile(tmp_path, SCHEMA, PROFILE, ROWS, count=1)
    a.do("DROP TABLE accounts; DROP TABLE settings; DROP TABLE notes")
    a.do(";".join(SCHEMA.split(";")[at] for at in (0, 2, 1)))
    a.settle()
    assert (list(a.copy.session.state.local), warnings(a)) == (["settings"], [])
