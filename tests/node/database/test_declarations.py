"""What a program declares in `node.database` holds on its device, whichever releases the other devices run."""

import sqlite3
from contextlib import closing

import pytest
from support.own_database import sql, warned

from meshnode import SyncWarning
from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

CARDS = "CREATE TABLE cards (id INTEGER PRIMARY KEY, title TEXT, is_open BOOLEAN)"
SETTINGS = "CREATE TABLE settings (key TEXT PRIMARY KEY, value TEXT)"
TOKEN = "INSERT INTO settings VALUES ('token', 'secret')"
CARD = "INSERT INTO cards (title, is_open) VALUES ('Plan', 1)"


def start(node, *migration, **declared):
    db = node.database(node.home.path / "board.db", **declared)
    with db.migration():
        sql(db, "BEGIN IMMEDIATE", *migration)
    return db


def rules(node):
    (table,) = node.tables()
    return {column.name: column.merge for column in table.columns if column.merge}


def test_local_data_stays_when_the_device_joins_one_that_declares_nothing(mesh, desk):
    lap = mesh.add("lap", paired=False)
    here = start(desk, CARDS, SETTINGS)
    there = start(lap, CARDS, SETTINGS, local=["Sett*", "CARDS.is_open"])
    sql(there, TOKEN, CARD)
    sql(here, "INSERT INTO settings VALUES ('theme', 'dark')")
    lap.join(desk.invite().invite)
    mesh.wait_synced()
    assert sql(here, "SELECT title, is_open FROM cards") == [("Plan", None)]
    assert [sql(db, "SELECT key FROM settings") for db in (here, there)] == [[("theme",)], [("token",)]]
    assert warned(lap) == []


def test_an_older_release_s_profile_does_not_share_local_data(mesh, desk, tmp_path):
    (old := tmp_path / "old.toml").write_text('name = "old"')
    (new := tmp_path / "new.toml").write_text('tables.settings.local = true\ntables.cards.local_columns = ["is_open"]')
    here = start(desk, CARDS, SETTINGS, profile=new)
    there = start(mesh.add("lap"), CARDS, SETTINGS, profile=old)
    mesh.wait_synced()
    sql(here, TOKEN, CARD)
    mesh.wait_synced()
    assert desk.adopted_files()[0].profile == "old"
    assert sql(there, "SELECT title, is_open FROM cards UNION ALL SELECT * FROM settings") == [("Plan", None)]


def test_later_releases_make_data_local_and_share_it_again_only_by_saying_so(mesh, desk):
    names = ["settings", "cards.is_open"]
    here, there = (start(node, CARDS, SETTINGS) for node in (desk, mesh.add("lap")))
    sql(here, "INSERT INTO settings VALUES ('theme', 'dark')")
    sql(start(desk, local=names), TOKEN, CARD)
    sql(there, "INSERT INTO settings VALUES ('zoom', '2')")
    with pytest.warns(SyncWarning, match="was local in an earlier release"):
        start(desk)  # as after a downgrade
    mesh.wait_synced()
    assert warned(desk) == [("was-local", "cards"), ("was-local", "settings")]
    assert sql(there, "SELECT key FROM settings ORDER BY 1") == [("theme",), ("zoom",)]
    assert sql(there, "SELECT is_open FROM cards") == [(None,)]

    start(desk, synced=names)
    start(desk)
    mesh.wait_synced()
    assert warned(desk) == []
    for db in here, there:
        assert sql(db, "SELECT key FROM settings ORDER BY 1") == [("theme",), ("token",), ("zoom",)]
        assert sql(db, "SELECT is_open FROM cards") == [(1,)]


def test_a_local_column_stays_local_in_a_renamed_table(desk):
    sql(start(desk, CARDS, local=["cards.is_open"]), CARD)
    start(desk, "ALTER TABLE cards RENAME TO tasks", local=["cards.is_open"])
    desk.wait_synced()
    assert [column.name for table in desk.tables() for column in table.columns if column.name == "is_open"] == []
    assert desk.adopted_files()[0].tables == ["tasks"]


def test_a_file_with_only_local_tables_can_be_opened(desk):
    with closing(sqlite3.connect(desk.home.path / "board.db")) as plain:
        plain.executescript(f"{SETTINGS}; {TOKEN}")
    start(desk, CARDS, local=["settings"])
    assert desk.adopted_files()[0].tables == ["cards"]


def test_an_existing_file_opens_although_a_parent_table_cannot_sync(desk):
    with closing(sqlite3.connect(desk.home.path / "board.db")) as plain:
        plain.executescript("CREATE TABLE cues (at REAL PRIMARY KEY); CREATE TABLE marks (cue UNIQUE REFERENCES cues)")
    with pytest.warns(SyncWarning):
        start(desk, CARDS)
    assert warned(desk) == [("cannot-sync", "cues"), ("cannot-sync", "marks")]


def test_misspelled_names_are_reported_after_the_migration(desk):
    with pytest.warns(SyncWarning) as caught:
        start(desk, CARDS, SETTINGS, local=["setings", "cards.isopen", "cache"], merge={"cards.title": "text"})
    texts = [str(each.message) for each in caught if each.category is SyncWarning]
    assert [text.rpartition("did you mean ")[2] for text in texts] == ["'is_open'?", "'settings'?"]


def test_a_profile_may_name_the_column_that_the_migration_adds(mesh, desk, tmp_path):
    profile = tmp_path / "new.toml"
    profile.write_text('[tables.cards]\nunique = [{ columns = ["url"], on_clash = "merge" }]')
    lap = mesh.add("lap")
    for node in mesh:
        start(node, CARDS)
    here, there = (start(node, "ALTER TABLE cards ADD url TEXT", profile=profile) for node in (desk, lap))
    for db in here, there:
        sql(db, "INSERT INTO cards (url) VALUES ('same')")
    mesh.wait_synced()
    for db in here, there:
        assert [{"url": "same"}] in db.live("SELECT url FROM cards")


@pytest.mark.parametrize("is_new", [True, False])
def test_a_column_that_the_profile_misspells_is_reported_after_the_migration(desk, tmp_path, is_new):
    (profile := tmp_path / "new.toml").write_text('[tables.cards]\nlocal_columns = ["isopen"]')
    if not is_new:
        start(desk, CARDS)
    with pytest.warns(SyncWarning, match="has no column 'isopen'"):
        start(desk, *[CARDS] * is_new, profile=profile)


def test_a_rule_may_name_the_column_that_the_migration_adds(mesh, desk):
    lap = mesh.add("lap")
    for node in mesh:
        start(node, CARDS)
    here, there = (start(node, "ALTER TABLE cards ADD votes INTEGER", merge={"cards.votes": "sum"}) for node in mesh)
    sql(here, "INSERT INTO cards (votes) VALUES (1)")
    mesh.wait_synced()
    lap.set_online(False)
    sql(here, "UPDATE cards SET votes = votes + 2")
    sql(there, "UPDATE cards SET votes = votes + 4")
    lap.set_online(True)
    for db in here, there:
        assert [{"votes": 7}] in db.live("SELECT votes FROM cards")


@pytest.mark.parametrize("paired", [True, False])
def test_a_new_installation_of_an_old_release_does_not_bring_its_rule_back(mesh, desk, paired):
    start(desk, CARDS, "PRAGMA user_version = 2", merge={"cards.title": "latest"})
    lap = mesh.add("lap", paired=paired)
    start(lap, CARDS, "PRAGMA user_version = 1", merge={"cards.title": "text"})
    if not paired:
        lap.join(desk.invite().invite)
    mesh.wait_synced()
    assert rules(desk) == rules(lap) == {"title": "latest"}
    start(desk, merge={"cards.title": "none"})
    assert rules(desk) == {}


def test_a_local_ledger_is_the_file_s_version(mesh, desk):
    ledger = "CREATE TABLE _diary_migrations (name TEXT PRIMARY KEY, applied_at TEXT)"
    step = "INSERT INTO _diary_migrations VALUES ('{}', date())".format
    lap = mesh.add("lap")
    for node in mesh:
        start(node, CARDS, ledger, step("001_initial"), local=["_diary_migrations"])
    start(desk, step("002_units"), local=["_diary_migrations"])
    assert any(each.text.startswith("Update this application") for each in lap.follow_status())


def test_names_keep_files_apart_and_cannot_change(mesh, desk):
    lap = mesh.add("lap")
    files = [node.database(node.home.path / name, name=name) for node in (desk, lap) for name in ("home", "work")]
    for db in files:
        sql(db, CARDS)
    sql(files[1], CARD)
    mesh.wait_synced()
    assert [len(db.query("SELECT * FROM cards")) for db in files] == [0, 1, 0, 1]
    files[1].undo()
    assert files[1].query("SELECT * FROM cards") == []
    with pytest.raises(UsageError, match="already syncs under the name 'work'"):
        desk.database(files[1].path, name="office")


def test_invalid_declarations_are_refused_before_the_file_is_created(desk, tmp_path):
    for declared, message in [
        ({"local": "settings"}, "must be a list"),
        ({"local": ["cards."]}, "invalid name"),
        ({"local": [3]}, "invalid name"),
        ({"local": ["*cache*"]}, r"one \* at most"),
        ({"local": ["cards"], "synced": ["cards.title"]}, "is local"),
        ({"merge": {"title": "text"}}, "a table and a column"),
        ({"merge": {"cards.title": "txt"}}, "unknown merge rule"),
        ({"name": "board.db"}, "without a dot"),
        ({"name": ""}, "`name` must be"),
    ]:
        with pytest.raises(UsageError, match=message):
            desk.database(tmp_path / "a.db", **declared)
    assert not (tmp_path / "a.db").exists()
