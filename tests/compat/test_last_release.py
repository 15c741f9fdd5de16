"""The last release and the current build pair and sync. A running node of the release must be restarted."""

import asyncio

import pytest
from support.damage import execute

from compat.builds import ROOT, TIMEOUT_S, Device, python, sql
from compat.full_home import COVER, LIBRARY, LIBRARY_ROWS, LONG_TEXT, NEW_COVER, PHOTO, PHOTOS
from compat.generate import ATTACH, NOTES
from meshnode import BusyError, attach

pytestmark = pytest.mark.needs("git", "tar")

BOOKS = "SELECT name, title, cover FROM books JOIN authors ON authors.id = author_id ORDER BY title"
GUEST_WRITES = f"""
BEGIN;
INSERT INTO authors (name) VALUES ('Bob');
INSERT INTO books (author_id, title, cover) VALUES (last_insert_rowid(), 'By guest', x'{NEW_COVER.hex()}');
DELETE FROM books WHERE id = 3;
INSERT INTO drafts (text) VALUES ('of guest');
COMMIT;
"""
HOST_WRITES = """
INSERT INTO books (author_id, title) VALUES (1, 'By host');
UPDATE books SET cover = zeroblob(1200000) WHERE id = 2;
DELETE FROM settings WHERE name = 'theme';
"""


def wait_until_synced(host, guest):
    for device in (guest, host, guest):
        device.run("wait", "--all", "--timeout", TIMEOUT_S // 2)


@pytest.mark.parametrize("is_release_host", [True, False])
def test_adopted_files_and_blobs_sync_both_ways(last_release, is_release_host, tmp_path):
    builds = (last_release, ROOT) if is_release_host else (ROOT, last_release)
    host, guest = Device(tmp_path / "host", builds[0]), Device(tmp_path / "guest", builds[1])
    assert host.run("--version") != guest.run("--version")
    files = host_file, guest_file = tmp_path / "host.db", tmp_path / "guest.db"
    execute(host_file, LIBRARY + LIBRARY_ROWS)
    execute(guest_file, LIBRARY)
    host.run("init", "--name", "host")
    host.adopt_rows(host_file, "--local", "drafts")
    host.run(*PHOTOS)
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        guest.adopt_rows(guest_file, "--local", "drafts")
        with guest.running(address):
            wait_until_synced(host, guest)
            assert sql(guest_file, BOOKS) == [
                ("Ann", "Deleted", None),
                ("Ann", "Edited", None),
                ("Ann", "Large", COVER),
            ]
            execute(guest_file, GUEST_WRITES)
            execute(host_file, HOST_WRITES)
            (tmp_path / "sent.jpg").write_bytes(PHOTO)
            guest.run("attachment", "add", "photos", "file", "id=beach", "--file", tmp_path / "sent.jpg")
            wait_until_synced(host, guest)
            host.run("verify", "guest")

    for device, file in zip((host, guest), files, strict=True):
        assert sql(file, BOOKS) == [
            ("Bob", "By guest", NEW_COVER),
            ("Ann", "By host", None),
            ("Ann", "Edited", bytes(1200000)),
            ("Ann", "Large", COVER),
        ]
        assert sql(file, "SELECT * FROM settings") == [("licence", LONG_TEXT)]
        assert device.json("conflicts") == []
        device.run("check")
    assert sql(host_file, "SELECT id FROM books ORDER BY title") == sql(
        guest_file, "SELECT id FROM books ORDER BY title"
    )
    assert [sql(file, "SELECT text FROM drafts") for file in files] == [[("local",)], [("of guest",)]]
    host.run("attachment", "get", "photos", "file", "id=beach", "--file", tmp_path / "received.jpg")
    assert (tmp_path / "received.jpg").read_bytes() == PHOTO

    old, new = (host, guest) if is_release_host else (guest, host)
    old.run("put", "photos", "id=carried")
    old.run("export-events", tmp_path / "plain", "--for", new.home.name)
    new.run("import-events", tmp_path / "plain")
    assert [row["id"] for row in new.json("rows", "photos")] == ["beach", "carried"]
    new.run("export-events", tmp_path / "encrypted", "--for", old.home.name)
    with pytest.raises(AssertionError, match="use the same version on both devices"):
        old.run("import-events", tmp_path / "encrypted")


def test_a_whole_file_with_deleted_rows_takes_turns(last_release, tmp_path):
    old, new = Device(tmp_path / "old", last_release), Device(tmp_path / "new")
    old_file, new_file = tmp_path / "old.db", tmp_path / "new.db"
    turn = "PRAGMA secure_delete = OFF; INSERT INTO note VALUES (1), ('{0}'); DELETE FROM note WHERE body = '{0}'"
    execute(old_file, f"CREATE TABLE note (body); {turn.format('erased by old')}")
    old.run("init", "--name", "old")
    old.run("adopt", old_file, "--whole")
    with old.running() as address:
        new.run("join", old.json("invite")["invite"], "--yes", "--name", "new")
        new.run("adopt", new_file, "--whole")
        with new.running(address):
            wait_until_synced(old, new)
            new_file.touch()
            wait_until_synced(old, new)
            assert (b"by old" in new_file.read_bytes(), len(new.json("history"))) == (True, 1)
            execute(new_file, turn.format("erased by new"))
            wait_until_synced(old, new)
            old_file.touch()
            wait_until_synced(new, old)
    assert (sql(old_file, "SELECT * FROM note"), b"erased" in old_file.read_bytes()) == ([(1,), (1,)], False)
    assert [len(device.json("history")) for device in (old, new)] == [2, 2]


def test_a_running_node_of_the_release_is_refused_but_can_be_stopped(last_release, tmp_path):
    old, new = Device(tmp_path / "home", last_release), Device(tmp_path / "home")
    old.run("init")
    old.run(*NOTES)

    async def use_attached():
        async with attach(tmp_path / "attached.db", schema="todo", home=new.home, patience_s=0.5):
            pass

    with old.running():
        for command in ("status", "put notes id=refused", "up"):
            refused = new.attempt(*command.split())
            assert (refused.code, "`meshnode stop`" in refused.err) == (1, True), command
        with pytest.raises(BusyError, match="restart it with the new version"):
            asyncio.run(use_attached())
        assert new.json("stop") == {"stopped": True}
    with new.running():
        old.run("put", "notes", "id=kept")
        assert python(last_release, "-c", ATTACH, tmp_path / "older.db", new.home, "task").split() == ["task"]
    assert [row["id"] for row in new.json("rows", "notes")] == ["kept"]


def test_an_application_admits_the_release_and_is_told_to_upgrade_it_before_joining(last_release, tmp_path):
    old_host, old_guest = (Device(tmp_path / name, last_release) for name in ("host", "guest"))
    diary = Device(tmp_path / "meshnode-apps" / "diary")
    old_host.run("init")
    with old_host.running():
        refused = diary.attempt("join", old_host.json("invite")["invite"], "--yes")
    assert (refused.code, "too old" in refused.err) == (1, True)
    diary.run("init")
    with diary.running():
        old_guest.run("join", diary.json("invite")["invite"], "--yes")
