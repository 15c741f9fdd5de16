"""Homes with working copies, blobs and a backup open whole, restore, and their unsent writes arrive."""

import pytest
from support.damage import execute, overwrite, pages_of
from support.verbs import call, done

from compat.builds import Device, sql
from compat.full_home import COMMITS, COVER, LONG_TEXT, NEW_COVER, PHOTO, sync
from compat.test_stored_data import READ_ONLY, ask, assert_reports, restricted

pytestmark = pytest.mark.slow

BOOKS = [("Large", COVER), ("Renamed", None), ("Uncaptured", NEW_COVER)]
SETTINGS = {"licence": LONG_TEXT, "theme": "laptop", "zoom": 1.5}
TABLES = {
    "library.db": ("authors", "books", "settings", "drafts", "photos"),
    "partial.db": ("batches", "entries"),
}


@pytest.fixture(params=COMMITS)
def expected(request, unpack):
    return unpack(f"home-{request.param}")


@pytest.fixture
def laptop(expected, tmp_path):
    return Device(tmp_path / "laptop")


@pytest.fixture
def desk(expected, tmp_path):
    return tmp_path / "desk"


def rows_in_files(home):
    return {
        table: sql(home / file, f"SELECT * FROM {table} ORDER BY 1")
        for file, tables in TABLES.items()
        for table in tables
    }


def synced_rows(home):
    return {table: rows for table, rows in rows_in_files(home).items() if table not in ("drafts", "batches")}


def adopted_tables(status):
    return [(file["schema"], file["tables"], sorted(file["local"])) for file in status["files"]]


def open_for_writing(home):
    done(home, "table", "class", "photos", "shared")


def assert_whole(home, expected):
    """Assert that the store has signed the uncaptured writes, and has kept its conflicts and blobs."""
    store, status = home / "meshnode.db", ask(home, "status")
    assert sql(store, "SELECT title, cover FROM books ORDER BY title") == BOOKS
    assert dict(sql(store, "SELECT name, value FROM settings")) == SETTINGS
    assert (status["site"], status["held"]) == (expected["status"]["site"], 1)
    assert adopted_tables(status) == adopted_tables(expected["status"])
    assert [(file["problem"], file["unsigned"]) for file in status["files"]] == [("", 0)] * len(TABLES)
    assert restricted(ask(home, "conflicts"), expected["conflicts"]) == expected["conflicts"]
    done(home, "attachment", "get", "photos", "file", "id=beach", "--file", str(home / "beach.jpg"))
    assert (home / "beach.jpg").read_bytes() == PHOTO
    done(home, "check")


def test_read_only_commands_report_the_same_and_change_nothing(desk, expected):
    databases = {path: path.read_bytes() for path in desk.glob("*.db")}
    for command in READ_ONLY:
        if "notes" not in command:
            done(desk, *command.split())
    assert_reports(desk, expected)
    assert restricted(ask(desk, "status")["blobs"], expected["status"]["blobs"]) == expected["status"]["blobs"]
    assert [path.name for path, before in databases.items() if path.read_bytes() != before] == []


def test_the_upgrade_signs_uncaptured_writes_and_keeps_every_row(desk, expected):
    rows, released = rows_in_files(desk), (desk / "released.db").read_bytes()
    assert sql(desk / "meshnode.db", "SELECT title FROM books ORDER BY title") == [
        ("Deleted",),
        ("Edited",),
        ("Large",),
    ]
    open_for_writing(desk)
    assert_whole(desk, expected)
    assert rows_in_files(desk) == rows
    assert (desk / "released.db").read_bytes() == released


def test_stored_conflicts_can_be_resolved(desk, expected):
    hidden_row, lost_value = expected["conflicts"]
    done(desk, "conflicts", "resolve", hidden_row["id"], "--prefer", "laptop")
    done(desk, "conflicts", "resolve", lost_value["id"], "--prefer", "desk")
    assert sql(desk / "library.db", "SELECT born FROM authors WHERE name = 'Bob'") == [(1961,)]
    assert sql(desk / "library.db", "SELECT value FROM settings WHERE name = 'theme'") == [("desk",)]


def test_an_upgraded_home_syncs_with_its_peer_and_adopts_the_released_file_again(desk, laptop):
    # 0.1.1 left nothing by which to tell its file from another, and the file has been edited since.
    done(desk, "adopt", str(desk / "released.db"), "--rows", "--schema", "released", "--existing", "edited")
    execute(desk / "partial.db", "INSERT INTO entries VALUES ('ours', NULL)")
    execute(laptop.home / "partial.db", "INSERT INTO entries VALUES ('theirs', NULL)")
    sql(laptop.home / "library.db", "UPDATE books SET cover = zeroblob(1200000) WHERE id = 2")
    sync(Device(desk), laptop)
    rows = synced_rows(desk)
    assert rows == synced_rows(laptop.home)
    assert [book[2:] for book in rows["books"]] == [BOOKS[0], ("Renamed", bytes(1200000)), BOOKS[2]]
    assert rows["entries"] == [("old", None), ("ours", None), ("theirs", None)]
    for home in (desk, laptop.home):
        assert dict(sql(home / "released.db", "SELECT * FROM pins")) == {"ours": "new", "theirs": "new"}
    laptop.run("check")
    done(desk, "check")


def test_a_backup_is_restored_whole_and_syncs_with_its_peer(desk, laptop, expected, tmp_path):
    restored = tmp_path / "restored"
    done(restored, "restore", str(tmp_path / "desk.backup"))
    assert rows_in_files(restored) == rows_in_files(desk)
    sync(Device(restored), laptop)
    assert_whole(restored, expected)
    assert rows_in_files(restored) == rows_in_files(desk)
    assert synced_rows(laptop.home) == synced_rows(desk)


def test_a_released_backup_with_the_recovery_key_is_kept_by_the_next_one(desk, tmp_path):
    file = tmp_path / "desk.backup"
    released = file.read_bytes()
    assert (desk / "recovery.key").read_bytes() in released
    call(desk, "backup", str(file), "--force")
    assert (tmp_path / "desk.backup.kept-1").read_bytes() == released


def test_a_local_table_stays_local_if_the_store_is_rebuilt_before_its_migration(desk):
    store = desk / "meshnode.db"
    overwrite(store, pages_of(store, "meshnode_peers", "leaf")[0])
    assert "rebuilt" in call(desk, "check", "--repair").err
    open_for_writing(desk)
    library = ask(desk, "status")["files"][0]
    assert ("drafts" in library["local"], "drafts" in library["tables"]) == (True, False)
