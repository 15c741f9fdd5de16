"""Adopted files, large values and attachments sync live between the current build and each release that has them."""

import pytest
from support.damage import execute

from compat.builds import BLOB_FORMAT, RELEASE_0_1_1, TIMEOUT_S, Device, live, releases_since, sql, until
from compat.full_home import COVER, LIBRARY, LIBRARY_ROWS, LONG_TEXT, NEW_COVER, PHOTO, PHOTOS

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


@pytest.fixture(params=live(releases_since(BLOB_FORMAT)))
def release(request):
    return request.param


def wait_until_synced(host, guest):
    for device in (guest, host, guest):
        device.run("wait", "--all", "--timeout", TIMEOUT_S // 2)


@pytest.mark.full("releases")
def test_table_with_a_renumbered_key_syncs_once_the_release_is_upgraded(build_of, tmp_path):
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(RELEASE_0_1_1))
    files = host_file, guest_file = tmp_path / "host.db", tmp_path / "guest.db"
    for file in files:
        execute(file, "CREATE TABLE wiki (name TEXT, version INT, text, PRIMARY KEY (name, version))")
    execute(host_file, "INSERT INTO wiki VALUES ('p', 1, 'host')")
    profile = tmp_path / "wiki.toml"
    profile.write_text('tables.wiki.unique = [{ columns = ["name", "version"], on_clash = "renumber" }]')
    host.run("init", "--name", "host")
    host.adopt_rows(host_file, "--profile", profile)
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        guest.adopt_rows(guest_file)
        execute(guest_file, "INSERT INTO wiki VALUES ('p', 1, 'guest')")
        with guest.running(address):
            until(lambda: "upgrade meshnode" in str(host.attempt("wait", "--all", "--timeout", 1)))
        guest = Device(guest.home)
        with guest.running(address):
            guest.run("release")
            guest.adopt_rows(guest_file)
            wait_until_synced(host, guest)
    assert [sql(file, "SELECT version, text FROM wiki ORDER BY 1") for file in files] == [
        [(1, "host"), (2, "guest")]
    ] * 2


def test_adopted_files_and_blobs_sync_both_ways(builds, tmp_path):
    host, guest = Device(tmp_path / "host", builds[0]), Device(tmp_path / "guest", builds[1])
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


TAGS = """
CREATE TABLE tags (name TEXT PRIMARY KEY COLLATE NOCASE);
CREATE TABLE posts (title TEXT PRIMARY KEY, tag TEXT REFERENCES tags);
"""


@pytest.mark.full("releases")
@pytest.mark.parametrize("release", [RELEASE_0_1_1])
def test_a_key_with_a_collation_syncs_both_ways(builds, tmp_path):
    """The table's definition has `key_collations`, which that release must ignore."""
    host, guest = Device(tmp_path / "host", builds[0]), Device(tmp_path / "guest", builds[1])
    files = host_file, guest_file = tmp_path / "host.db", tmp_path / "guest.db"
    execute(host_file, TAGS + "INSERT INTO tags VALUES ('Work'); INSERT INTO posts VALUES ('by host', 'work');")
    execute(guest_file, TAGS)
    host.run("init", "--name", "host")
    host.adopt_rows(host_file)
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        guest.adopt_rows(guest_file)
        with guest.running(address):
            wait_until_synced(host, guest)
            execute(guest_file, "INSERT INTO posts VALUES ('by guest', 'WORK')")
            wait_until_synced(host, guest)

    for device, file in zip((host, guest), files, strict=True):
        assert sql(file, "SELECT * FROM tags") == [("Work",)]
        assert sql(file, "SELECT * FROM posts ORDER BY title") == [("by guest", "WORK"), ("by host", "work")]
        assert device.json("conflicts") == []


IPYTHON = """
CREATE TABLE sessions (session INTEGER PRIMARY KEY AUTOINCREMENT, start, "end", num_cmds, remark);
CREATE TABLE history (session INTEGER, line INTEGER, source, source_raw, PRIMARY KEY (session, line));
CREATE TABLE output_history (session INTEGER, line INTEGER, output, PRIMARY KEY (session, line));
"""


@pytest.mark.full("releases")
def test_a_shipped_profile_is_not_used_unasked_beside_a_release(build_of, tmp_path):
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(RELEASE_0_1_1))
    execute(tmp_path / "host.db", IPYTHON + "INSERT INTO history VALUES (1, 1, 'x', 'x')")
    execute(tmp_path / "guest.db", IPYTHON)
    host.run("init", "--name", "host")
    with host.running() as address:
        assert host.json("adopt", tmp_path / "host.db", "--dry-run")["profile"] == "ipython"
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        guest.adopt_rows(tmp_path / "guest.db")
        with guest.running(address):
            wait_until_synced(host, guest)
            adopted = host.json("adopt", tmp_path / "host.db", "--rows")
            assert (adopted["profile"], "upgrade it first" in adopted["warnings"][0]) == ("", True)
            wait_until_synced(host, guest)
    assert sql(tmp_path / "guest.db", "SELECT source FROM history") == [("x",)]
