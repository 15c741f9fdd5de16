"""`db.migration`: what the application sees inside the block, and what the other devices get."""

import asyncio
import queue
import sqlite3
from contextlib import closing, contextmanager

import pytest
from support.own_database import ENTRIES, LEGS, insert, memos, sql, until

from meshnode import BusyError, SyncWarning, UsageError
from meshnode.app_files.adoption.migrations import blocks
from meshnode.app_files.sqlite import app_file
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

CONVERT = "UPDATE legs SET cents = cents * 100"
REBUILD = (
    "CREATE TABLE copy (id INTEGER PRIMARY KEY, memo TEXT NOT NULL)",
    "INSERT INTO copy SELECT id, upper(memo) FROM entries",
    "DROP TABLE entries",
    "ALTER TABLE copy RENAME TO entries",
)


def database(node):
    return node.database(node.home.path / "ledger.db")


def migrate(db, version, *statements, accepts=None):
    with db.migration(version=version, accepts=accepts):
        for statement in statements:
            sql(db, statement)
    return db


def install(node):
    return migrate(database(node), 1, ENTRIES, LEGS)


def cents(db):
    return [each for (each,) in sql(db, "SELECT cents FROM legs ORDER BY id")]


def state(node):
    return node.adopted_files()[0].state


@contextmanager
def failing(db, version):
    with pytest.raises(ZeroDivisionError), db.migration(version=version):  # noqa: PT012
        yield
        raise ZeroDivisionError


@pytest.fixture(autouse=True)
def no_timing_guess(monkeypatch):
    waits = []
    monkeypatch.setattr(app_file, "wait_until_quiet", lambda *arguments: waits.append(arguments))
    yield
    assert not waits


@pytest.fixture
def here(desk):
    db = install(desk)
    sql(db, insert("Bus"), "INSERT INTO legs (entry, cents) SELECT id, column1 FROM entries, (VALUES (5), (7))")
    return db


@pytest.fixture
def lap(mesh):
    return mesh.add("lap")


@pytest.fixture
def there(mesh, here, lap):
    db = install(lap)
    mesh.wait_synced()
    return db


def test_a_conversion_counts_once_and_the_edits_around_it_stay_edits(mesh, desk, lap, here, there):
    sql(here, "UPDATE legs SET cents = 6 WHERE cents = 5")
    migrate(here, 2, CONVERT, *REBUILD)
    sql(here, "UPDATE legs SET cents = 750 WHERE cents = 700")
    with lap.follow_status() as states:
        assert any(each.text.startswith("Update this application") for each in states)
    with there.live("SELECT cents FROM legs ORDER BY id") as results:
        assert [{"cents": 6}, {"cents": 7}] in results
    migrate(there, 2, CONVERT, *REBUILD)
    mesh.wait_synced()
    assert cents(here) == cents(there) == [600, 750]
    assert memos(here) == memos(there) == ["BUS"]
    assert desk.conflicts() == lap.conflicts() == []


def test_nothing_enters_or_leaves_the_file_inside_the_block(mesh, desk, here, there):
    with here.migration(version=1):
        sql(there, insert("Tea"))
        until(lambda: desk.table("entries").count() == 2)
        sql(here, "DELETE FROM legs")
        assert here.query("SELECT memo FROM entries") == [{"memo": "Bus"}]
        assert desk.table("legs").count() == 2
    mesh.wait_synced()
    assert (memos(here), cents(there)) == (["Bus", "Tea"], [])


def test_updates_are_edits_if_nothing_else_changes(mesh, desk, here, there):
    mesh.partition()
    sql(there, "UPDATE entries SET memo = 'Earlier'")
    migrate(here, 1, "UPDATE entries SET memo = 'Later'")
    mesh.heal()
    mesh.wait_synced()
    assert memos(here) == memos(there) == ["Later"]
    assert len(desk.conflicts()) == 1


def test_a_migration_without_a_new_version_converts_other_devices_rows(mesh, lap, here, there):
    migrate(there, None, "CREATE INDEX by_memo ON entries (memo)", "UPDATE entries SET memo = lower(memo)")
    mesh.wait_synced()
    assert (memos(here), memos(there), lap.conflicts()) == (["bus"], ["bus"], [])


@pytest.mark.parametrize("is_on", [0, 1])
def test_the_connection_class_leaves_foreign_keys_as_the_application_sets_them(here, is_on):
    sql(here, "INSERT INTO entries VALUES (77, 'Flat')", "INSERT INTO legs (entry) VALUES (77)")
    with here.migration():
        connection = sqlite3.connect(here.path, factory=here.connection_class)
        assert connection.execute("PRAGMA foreign_keys").fetchall() == [(0,)]
        if is_on:
            connection.execute("PRAGMA foreign_keys = ON")
    with closing(connection):
        with here.migration():
            assert connection.execute("PRAGMA foreign_keys").fetchall() == [(is_on,)]
        with connection:
            connection.execute("INSERT OR REPLACE INTO entries VALUES (77, 'Lease')")
    assert sql(here, "SELECT count(*) FROM legs WHERE entry = 77") == [(0 if is_on else 1,)]


def test_foreign_keys_are_off_inside_and_restored_afterwards(here):
    def enforcing(*connections):
        return [each.execute("PRAGMA foreign_keys").fetchone()[0] for each in connections]

    with closing(here.connect()) as usual, closing(here.connect()) as lax:
        lax.execute("PRAGMA foreign_keys = OFF")
        with here.migration(version=2):
            new = here.connect()
            assert enforcing(usual, lax, new) == [0, 0, 0]
            sql(here, "BEGIN IMMEDIATE", *REBUILD)
        assert enforcing(usual, lax, new) == [1, 0, 1]
        new.close()
    assert cents(here) == [5, 7]


def test_misuse_is_refused_and_leaves_the_file_syncing(desk, here):
    with closing(here.connect()) as connection:
        connection.execute("BEGIN")
        with pytest.raises(UsageError, match="while a transaction is open"):
            migrate(here, 2)
        connection.rollback()
        with pytest.raises(UsageError, match="rolled back"), here.migration(version=2):
            connection.execute(CONVERT)
        connection.commit()
    with here.migration(), pytest.raises(UsageError, match="nested"):
        migrate(database(desk), 2)
    for version in "2", -1, True:
        with pytest.raises(UsageError, match="integer"):
            migrate(here, version)
    assert (cents(here), state(desk)) == ([5, 7], "up to date")


def test_only_new_broken_references_are_reported_and_only_once(desk, here):
    sql(here, "PRAGMA foreign_keys = OFF", "INSERT INTO legs (entry) VALUES (99)")
    with pytest.warns(SyncWarning, match="left 2 rows of 'legs' without a parent in 'entries'") as caught:
        migrate(here, 2, "DELETE FROM entries")
    assert caught.pop(SyncWarning).filename == __file__
    migrate(here, 3, CONVERT)
    assert "dangling-references" in [each.kind for each in desk.notices()]


@pytest.mark.parametrize("is_killed", [False, True])
def test_half_a_migration_pauses_the_file_and_later_writes_stay_edits(mesh, desk, lap, here, there, is_killed):
    if is_killed:  # the block never gets to record its end
        desk.close()
        with app_file.open_file(here.path) as db:
            blocks.begin(db, FileOptions(), 2)
            db.executescript(";".join(REBUILD))
    else:
        with failing(here, 2):
            sql(here, *REBUILD)
    desk = mesh.restart(desk)
    here = database(desk)
    sql(there, "UPDATE entries SET memo = 'Earlier'")
    sql(here, "UPDATE entries SET memo = 'Typed'", insert("Tea"))
    migrate(here, 1)  # an older release cannot finish it
    assert state(desk) == "paused"
    told = queue.Queue()
    desk.on_notices(told.put)
    notice = next(each for each in iter(lambda: told.get(timeout=20), None) if each.kind == "paused")
    assert "is paused: a migration did not finish" in notice.sample
    assert memos(there) == ["Earlier"]
    with pytest.raises(BusyError, match="did not finish"):
        here.undo()

    migrate(here, 2, CONVERT)
    migrate(there, 2, *REBUILD, CONVERT)
    mesh.wait_synced()
    assert cents(here) == cents(there) == [500, 700]
    assert memos(here) == memos(there) == ["Tea", "Typed"]
    assert len(desk.conflicts()) == len(lap.conflicts()) > 0


@pytest.mark.parametrize("is_first", [True, False])
def test_starter_rows_that_are_edited_after_a_failure_exist_once(mesh, desk, here, there, is_first):
    seed = "INSERT INTO {} (memo) VALUES ('Rent'), ('Tax')"
    seeding = ENTRIES.replace("entries", "kinds"), seed.format("entries"), seed.format("kinds")
    with failing(here, 2):
        sql(here, *seeding)
    for table in "entries", "kinds":
        sql(here, f"UPDATE {table} SET memo = 'Flat' WHERE memo = 'Rent'", f"DELETE FROM {table} WHERE memo = 'Tax'")
    if not is_first:
        migrate(there, 2, *seeding)
        until(lambda: desk.table("entries").count() == 3)
    migrate(here, 2)
    if is_first:
        migrate(there, 2, *seeding)
    mesh.wait_synced()
    assert memos(here) == memos(there) == ["Bus", "Flat"]
    assert sql(here, "SELECT memo FROM kinds") == sql(there, "SELECT memo FROM kinds") == [("Flat",)]
    assert desk.conflicts() == []


def test_a_failed_block_pauses_the_file_if_it_has_set_user_version_to_the_declared_one(desk, here):
    with failing(here, 2):
        sql(here, "PRAGMA user_version = 1")
    assert state(desk) == "paused"


def test_a_rebuild_that_copies_the_triggers_is_noticed(desk, here):
    triggers = sql(here, "SELECT sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'entries'")
    same_columns = ENTRIES.replace("entries", "copy")
    migrate(here, 2, same_columns, *REBUILD[1:], *(each for (each,) in triggers))
    assert [row["memo"] for row in desk.table("entries").rows()] == ["BUS"]


def test_the_nodes_triggers_do_not_keep_a_column_from_being_dropped(desk, here):
    migrate(here, 2, "CREATE TABLE links (a REFERENCES entries, b REFERENCES entries, leg REFERENCES legs)")
    sql(here, "INSERT INTO links SELECT entry, entry, id FROM legs")
    migrate(here, 3, "ALTER TABLE links DROP COLUMN b")
    assert sql(here, "SELECT * FROM links") == sql(here, "SELECT entry, id FROM legs")
    assert desk.table("links").count() == 2


def test_the_version_orders_ledgers_that_have_nothing_in_common(desk, lap):
    ledger = "CREATE TABLE alembic_version AS SELECT '{}' AS version_num"
    old = migrate(database(desk), 1, ENTRIES, ledger.format("9f1c"))
    new = migrate(database(lap), 2, ENTRIES, ledger.format("2b7e"), accepts=1)
    migrate(new, 1)  # an older release opens the file
    sql(old, insert("Bus"))
    with new.live("SELECT memo FROM entries") as results:
        assert [{"memo": "Bus"}] in results
    with desk.follow_status() as states:
        assert any(each.text.startswith("Update this application") for each in states)
    assert len(lap.adopted_files()[0].versions_elsewhere) == 1


def test_release_removes_the_record(desk, here):
    desk.release_file(here.path)
    migrate(here, 2, CONVERT)
    assert sql(here, "SELECT name FROM sqlite_master WHERE name LIKE 'meshnode%'") == []


async def test_an_async_block_may_write_on_the_event_loop(tmp_path):
    async with LocalMesh("desk") as mesh:
        (desk,) = mesh
        db = await desk.database(tmp_path / "a.db")
        async with db.migration(version=1):
            sql(db, ENTRIES, insert("Opening balance"))
        assert await desk.table("entries").count() == 1
        with pytest.raises(sqlite3.IntegrityError):
            await asyncio.to_thread(sql, db, insert(""))
