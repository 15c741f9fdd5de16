"""Homes and files written by released builds open whole."""

import asyncio
import json
import tempfile

import pytest
from support.command import start
from support.ports import free_port
from support.verbs import call, done

from compat.builds import (
    FORMATS,
    LAST_RELEASE,
    PASSPHRASE,
    RELEASES,
    ROOT,
    TIMEOUT_S,
    WORKING_COPY_FORMAT,
    Device,
    python,
    sql,
)
from compat.generate import ATTACH, ENCRYPTED_FORMATS, LATER
from meshnode import Config, Node

pytestmark = pytest.mark.slow

READ_ONLY = (
    *("status", "peers", "members", "table list", "rows notes", "get notes id=kept", "get notes id=deleted --explain"),
    *("digest", "events --verify", "conflicts", "notices", "sync-state", "frontier", "metrics"),
    *("policy show", "config show", "config check", "invite list"),
)
STATUS_FIELDS = ("site", "name", "mesh_tag", "role", "tables", "rows", "events", "held", "waiting")
every_format = pytest.mark.parametrize("number", FORMATS)


def ask(home, *words):
    return done(home, *words, "--output", "json").json


def unlocked(home, *words):
    """Run a command that needs the passphrase."""
    with tempfile.TemporaryFile() as file:
        file.write(PASSPHRASE.encode())
        file.seek(0)
        return ask(home, *words, "--passphrase-fd", str(file.fileno()))


def ids(rows):
    return {row["id"] for row in rows}


def restricted(new, old):
    """Return `new` without the JSON fields that were added since `old`."""
    if isinstance(new, dict) and isinstance(old, dict):
        return {field: restricted(new[field], old[field]) for field in old if field in new}
    if isinstance(new, list) and isinstance(old, list) and len(new) == len(old):
        return list(map(restricted, new, old, strict=False))
    return new


def assert_reports(home, expected):
    stable = {
        "status": {field: expected["status"][field] for field in STATUS_FIELDS},
        "peers": [{field: peer[field] for field in ("site", "name", "role", "retired")} for peer in expected["peers"]],
    }
    # A released file's changes are still `held`, but since 0.6.0 nothing is `waiting` for its tables.
    stable["status"]["waiting"] = {
        table: events for table, events in expected["status"]["waiting"].items() if not table.startswith("released.")
    }
    for command, old in (expected | stable).items():
        assert restricted(ask(home, *command.split()), old) == old, command


@every_format
def test_read_only_commands_work_and_leave_the_database_unchanged(number, unpack, tmp_path):
    expected, home = unpack(f"format-{number}"), tmp_path / "desk"
    is_in_app_file = 5 <= number < WORKING_COPY_FORMAT
    database = home / ("app.db" if is_in_app_file else "meshnode.db")
    before = database.read_bytes()
    for command in READ_ONLY:
        done(home, *command.split())
    differences = call(home, "check", "--output", "json").json["differences"]
    unsigned = [] if number < 5 else ["items"] if is_in_app_file else [""]  # a working copy is reported as a whole
    assert [each["table"] for each in differences] == unsigned
    assert call(home, "doctor", "database").code in (0, 3)  # it warns that a migration is pending
    assert_reports(home, expected)
    assert sql(database, "SELECT value FROM meshnode_meta WHERE name = 'format'") == [(number,)]
    assert database.read_bytes() == before


@every_format
def test_migration_keeps_everything_and_unsent_writes_arrive(number, unpack, tmp_path):
    expected, desk, laptop = unpack(f"format-{number}"), tmp_path / "desk", tmp_path / "laptop"
    done(desk, "table", "class", "notes", "shared")  # a write that changes no row
    if number >= 5:  # that write also signed the pending SQL write to `items`, whose rows are compared below
        expected["status"]["events"] += 1
        if number >= WORKING_COPY_FORMAT:  # until then the row was only in the working copy
            expected["status"]["rows"] += 1
        for everything, notes in (("digest", "digest notes"), ("events", "events --table notes")):
            expected[notes] = [each for each in expected.pop(everything) if each["table"] == "notes"]
    assert_reports(desk, expected)
    done(desk, *LATER)
    assert ids(ask(desk, "rows", "later")) == {"held"}
    if number >= 5:
        sql(desk / "app.db", "INSERT INTO items VALUES ('upgraded', 1)")
        done(laptop, "table", "add", "items", "--key", "id:TEXT", "--column", "value:BLOB")
    asyncio.run(sync(desk, laptop))
    assert ask(desk, "digest") == ask(laptop, "digest")
    for home in (desk, laptop):
        assert ids(ask(home, "rows", "notes")) == {"kept", "conflict", "unsent-desk", "unsent-laptop"}
        done(home, "check")
    if number >= 5:
        items = dict(sql(laptop / "meshnode.db", "SELECT * FROM items"))
        assert items == {"signed": b"\x00\xff", "unsigned": 0.1, "upgraded": 1}


async def sync(desk, laptop):
    port, local = free_port(), {"listen": "127.0.0.1", "mdns_enabled": False}
    database = "app.db" if (desk / "app.db").exists() else ""
    async with (
        Node(desk, config=Config(port=port, database=database, **local)) as one,
        Node(laptop, config=Config(port=free_port(), peers=[f"127.0.0.1:{port}"], **local)) as other,
    ):
        for node in (one, other):
            assert (await node.wait(timeout_s=TIMEOUT_S)).complete


@pytest.mark.needs("sqlcipher3")
@pytest.mark.parametrize("number", ENCRYPTED_FORMATS)
def test_an_encrypted_home_is_read_and_then_migrated(number, unpack, tmp_path):
    unpack(f"format-{number}")
    vault = tmp_path / "vault"
    assert ids(unlocked(vault, "rows", "notes")) == {"secret"}
    unlocked(vault, "put", "notes", "id=new")
    assert ids(unlocked(vault, "rows", "notes")) == {"secret", "new"}


def test_a_device_can_be_exported_before_it_is_migrated(unpack, tmp_path):
    expected, file = unpack("format-4"), str(tmp_path / "device")
    unlocked(tmp_path / "desk", "identity", "export", file)
    unlocked(tmp_path / "new", "identity", "import", file)
    assert_reports(tmp_path / "new", expected)


@pytest.mark.needs("git", "tar")
async def test_watch_follows_an_older_writer_and_then_the_migration(unpack, last_release, tmp_path):
    unpack(f"format-{RELEASES[LAST_RELEASE]}")
    home = tmp_path / "desk"
    watch = await start("watch", "notes", "--since", "0", home=home)

    async def sees(key):
        async with asyncio.timeout(TIMEOUT_S):
            while json.loads(await watch.stdout.readline())["key"] != {"id": key}:
                pass

    try:
        await sees("unsent-desk")
        for key, build in (("old", last_release), ("new", ROOT)):
            python(build, "-m", "meshnode", "--home", home, "put", "notes", f"id={key}")
            await sees(key)
    finally:
        watch.kill()
        await watch.communicate(b"")


@pytest.fixture(params=RELEASES)
def files(request, unpack):
    return unpack(f"files-{request.param}")


def test_protected_keys_are_needed_only_for_writing(files, tmp_path):
    desk = tmp_path / "desk"
    assert ids(ask(desk, "rows", "todo.tasks")) == {"old"}
    with pytest.raises(AssertionError, match="passphrase"):
        Device(desk).run("put", "notes", "id=new")
    unlocked(desk, "put", "notes", "id=new")
    assert ids(ask(desk, "rows", "notes")) == {"new"}


def test_settings_keep_their_values(files, tmp_path):
    old, new = (
        {each["setting"]: each["value"] for each in view["settings"]}
        for view in (files["config"], ask(tmp_path / "desk", "config", "show"))
    )
    assert restricted(new, old) == old


def test_a_bundle_is_imported(files, tmp_path):
    unlocked(tmp_path / "desk", "import-events", str(tmp_path / "events.bundle"))
    assert restricted(ask(tmp_path / "desk", "rows", "notes"), files["rows"]) == files["rows"]


def test_an_identity_export_is_imported(files, tmp_path):
    home = tmp_path / "new"
    unlocked(home, "identity", "import", str(tmp_path / "identity.export"))
    assert ask(home, "status")["site"] == files["site"]
    assert restricted(ask(home, "rows", "notes"), files["rows"]) == files["rows"]
    done(home, "check")


def test_an_attached_file_keeps_syncing(files, tmp_path):
    desk = Device(tmp_path / "desk")
    unlocked(desk.home, "identity", "unprotect")
    with desk.running():
        assert python(ROOT, "-c", ATTACH, tmp_path / "attached.db", desk.home, "new").split() == ["new", "old"]
    assert ids(ask(desk.home, "rows", "todo.tasks")) == {"new", "old"}
