"""`check --repair` brings a device back from a corrupt or lost database, and from damaged internal state."""

import asyncio
import io
import os
import random
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.attached import serving_node
from support.damage import PAGE, execute, make_pair, notes, overwrite, pages_of, query, sync
from support.nodes import TABLE, free_port, loopback, note
from support.verbs import call, done

from meshnode import DamagedError, Home, Node, join
from meshnode.home.database_file import database_of, is_encrypted
from meshnode.home.lock import try_lock
from meshnode.recovery.identity.transfer import export_device, import_device
from meshnode.recovery.integrity.database_rebuild import rescue_unlinked
from meshnode.recovery.integrity.repair_service import repair_running
from meshnode.runtime import storage

pytestmark = pytest.mark.slow

OWN_EVENTS = (
    "SELECT event FROM meshnode_log JOIN meshnode_sites ON no = site_no"
    " WHERE site = (SELECT value FROM meshnode_meta WHERE name = 'site') ORDER BY 1"
)
CLASSES = "SELECT name, class, registered FROM meshnode_tables ORDER BY 1"


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pair")
    asyncio.run(make_pair(folder))
    return folder


@pytest.fixture
def home(template, tmp_path):
    shutil.copytree(template, tmp_path, dirs_exist_ok=True)
    return tmp_path / "a"


@pytest.fixture
def db(home):
    return home / "meshnode.db"


@pytest.fixture
def peer(home):
    return home.parent / "b"


def precious(home):
    others = (OWN_EVENTS, CLASSES, "SELECT * FROM diary", "SELECT * FROM meshnode_forgotten")
    return notes(home), [query(home, sql) for sql in others]


def synced_notes(home):
    return {key: title for key, title in notes(home).items() if key < "n000100"}


@pytest.mark.parametrize("manifest", [True, False], ids=["manifest", "released-home"])
@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("sqlite_schema", "internal"),
        ("meshnode_log", "internal"),
        ("meshnode_log", "leaf"),
        ("meshnode_log", "overflow"),
        ("meshnode_log_clock", "leaf"),
        ("meshnode_rows", "internal"),
        ("notes", "leaf"),
        ("diary", "leaf"),
    ],
)
def test_one_lost_page_loses_no_write(home, db, name, kind, manifest):
    before = precious(home)
    overwrite(db, pages_of(db, name, kind)[0 if kind == "overflow" else -1])
    damaged = db.read_bytes()
    if not manifest:
        (home / "manifest").unlink()
    checked = call(home, "check")
    assert checked.code == 1
    assert "meshnode check --repair" in checked.err
    done(home, "check", "--repair")
    assert precious(home) == before
    assert [each.read_bytes() for each in home.glob("damaged-*/meshnode.db")] == [damaged]


@pytest.mark.parametrize("seed", range(int(os.environ.get("MESHNODE_DAMAGE_SEEDS", "12"))))
def test_random_damage_to_a_page_loses_no_write(home, db, peer, seed):
    chance, before = random.Random(seed), precious(home)
    count = db.stat().st_size // PAGE
    overwrite(db, chance.randint(1, count), chance.choice([bytes(PAGE), chance.randbytes(PAGE)]))
    call(home, "check", "--repair")
    sync(home, peer, before[0])
    assert precious(home) == before


@pytest.mark.parametrize("seed", range(int(os.environ.get("MESHNODE_DAMAGE_SEEDS", "12"))))
def test_scattered_damage_leaves_a_working_device(home, db, seed):
    chance, data = random.Random(seed), bytearray(db.read_bytes())
    for _ in range(chance.choice([3, 10, 60])):
        at, size = chance.randrange(len(data)), chance.choice([1, 8, 512])
        data[at : at + size] = chance.randbytes(size)
    db.write_bytes(data)
    result = call(home, "check", "--repair")
    assert " changes, " in result.out, result
    done(home, "put", TABLE, "id=new", "title=t")
    assert query(home, "SELECT class FROM meshnode_tables WHERE name = 'diary'") == [("private",)]


@pytest.mark.parametrize("size", [None, 0, 777, 3 * PAGE], ids=["deleted", "empty", "stub", "truncated"])
def test_a_lost_database_is_refilled_by_a_peer(home, db, peer, size):
    expected, classes = synced_notes(home), query(home, CLASSES)
    db.unlink() if size is None else os.truncate(db, size)
    assert "meshnode check --repair" in call(home, "put", TABLE, "id=x", "title=t").err
    said = done(home, "check", "--repair").err
    assert "not salvaged: events" in said
    assert "not encrypted" not in said
    assert "not salvaged: table 'diary'" in said
    assert query(home, CLASSES) == classes
    sync(home, peer, expected)


def test_a_garbled_unsent_event_is_reconstructed_in_place(home, db):
    before = precious(home)
    overwrite(db, pages_of(db, "meshnode_log", "overflow")[-1])  # SQLite cannot detect this
    done(home, "check", "--repair")
    assert precious(home) == before


def test_a_joined_device_remembers_its_peers_address(peer):
    before = query(peer, "SELECT address FROM meshnode_addresses")
    (peer / "meshnode.db").unlink()
    done(peer, "check", "--repair")
    assert query(peer, "SELECT address FROM meshnode_addresses") == before != []


def test_no_hlc_is_reused_when_the_wall_clock_went_back(home, db, monkeypatch):
    now = storage.wall_ms()
    monkeypatch.setattr(storage, "wall_ms", lambda: now + 60_000)
    done(home, "put", TABLE, "id=x", "title=t")
    db.unlink()
    monkeypatch.setattr(storage, "wall_ms", lambda: now)
    done(home, "check", "--repair")
    done(home, "put", TABLE, "id=y", "title=t")
    assert query(home, "SELECT physical FROM meshnode_log")[0][0] > now + 60_000


async def test_a_released_home_without_a_database_rejoins_as_itself(home, peer, monkeypatch):
    site = "SELECT value FROM meshnode_meta WHERE name IN ('site', 'mesh_id')"
    before = query(peer, site)
    (peer / "meshnode.db").unlink()
    (peer / "manifest").unlink()
    assert "--rejoin" in (await asyncio.to_thread(call, peer, "check", "--repair")).err
    async with Node(home, config=loopback()) as node:
        monkeypatch.setattr("sys.stdin", io.StringIO((await node.invite()).invite))
        await asyncio.to_thread(done, peer, "check", "--repair", "--rejoin")
    assert query(peer, site) == before


async def test_a_running_node_rejoins_with_the_invite(home, peer):
    async with Node(home, config=loopback()) as inviter, Node(peer, config=loopback()) as node:
        invite = await inviter.invite()
        for name in "meshnode_records", "meshnode_meta":
            execute(peer / "meshnode.db", f"DELETE FROM {name}")
        (peer / "manifest").unlink()
        await repair_running(node.home, node.storage, node.check, node._suspended, invite.invite)
        assert len(await node.members()) == 2
        assert not await inviter.invites()


async def test_rejoin_reports_an_invite_that_is_not_needed(tmp_path, monkeypatch):
    async with serving_node(tmp_path / "n") as node:
        monkeypatch.setattr("sys.stdin", io.StringIO((await node.invite()).invite))
        repaired = await asyncio.to_thread(done, tmp_path / "n", "check", "--repair", "--rejoin")
    assert "invite is not used" in repaired.err


def test_a_table_of_unknown_class_stays_private(home, db):
    (home / "manifest").unlink()
    overwrite(db, pages_of(db, "meshnode_tables", "leaf")[0])
    assert "stays private" in done(home, "check", "--repair").err
    assert query(home, "SELECT DISTINCT class FROM meshnode_tables") == [("private",)]


def test_another_devices_database_is_left_alone(home, db, peer):
    shutil.copy(peer / "meshnode.db", db)
    assert "another device" in call(home, "check", "--repair").err
    assert notes(home) == notes(peer)


def test_evicted_rows_survive(home, db):
    async def evict():
        async with Node(home, config=loopback()) as node:
            await node.evict(TABLE, before_ms=storage.wall_ms(), everything=True)

    asyncio.run(evict())
    before = precious(home), query(home, "SELECT horizon_physical FROM meshnode_tables")
    overwrite(db, 1)
    done(home, "check", "--repair")
    assert (precious(home), query(home, "SELECT horizon_physical FROM meshnode_tables")) == before


@pytest.mark.parametrize(
    "sql",
    [
        *(
            f"UPDATE meshnode_meta SET value = 'junk' WHERE name = '{name}'"
            for name in ("format", "site", "founder", "clock", "next_position", "catalog", "incarnation", "links")
        ),
        "UPDATE meshnode_meta SET value = zeroblob(16) WHERE name = 'mesh_id'",
        "UPDATE meshnode_records SET record = x'00' WHERE position = 1",
        "DELETE FROM meshnode_records",
        "DELETE FROM meshnode_sites",
        "DELETE FROM meshnode_tables",
        "UPDATE meshnode_frontier SET counter = -1",
        "UPDATE meshnode_tables SET shape = x'c1'",
        "UPDATE meshnode_watermarks SET reached = x'00'",
        "DROP TABLE meshnode_acks",
    ],
)
def test_damaged_internal_state_is_rebuilt(home, db, sql):
    before = precious(home)
    execute(db, sql)
    assert call(home, "check").code == 1
    done(home, "check", "--repair")
    assert precious(home) == before


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT OR REPLACE INTO meshnode_staged (site_no, path, no, frame, digest, cursor_after, record_cursor_after,"
        " items, filter, offer_cursor_after) SELECT site_no, path, settled_no + 1, x'ff00', zeroblob(32), cursor,"
        " record_cursor, x'00', '', offer_cursor FROM meshnode_outbound",
        "UPDATE meshnode_outbound SET cursor = 99999",
        "UPDATE meshnode_outbound SET epoch = x'00'",
        "UPDATE meshnode_inbound SET next = -1",
        "UPDATE meshnode_acks SET ack = x'ff'",
        "INSERT INTO meshnode_requests SELECT zeroblob(16), site_no, x'ff', 0 FROM meshnode_inbound",
    ],
    ids=["frame", "cursor", "epoch", "inbound", "ack", "request"],
)
def test_a_damaged_stream_restarts_in_place(home, db, peer, sql):
    execute(db, sql)
    assert call(home, "check").code == 1
    done(home, "check", "--repair")
    assert not list(home.glob("damaged-*"))
    done(peer, "put", TABLE, "id=new", "title=t")
    sync(home, peer, {**notes(home), "new": "t"})


def test_a_kill_at_any_file_operation_loses_nothing(home, tmp_path, monkeypatch):
    crashed, states = tmp_path / "crashed", {}
    log_page = pages_of(home / "meshnode.db", "meshnode_log_clock", "leaf")[0]
    with closing(sqlite3.connect(home / "meshnode.db")) as connection:
        connection.executescript("CREATE TABLE in_wal (x); INSERT INTO in_wal VALUES (1)")
        shutil.copytree(home, crashed)
    overwrite(crashed / "meshnode.db", log_page)

    def recording(operation):
        def run(path, *arguments, **options):
            names = frozenset(each.name for each in crashed.glob("meshnode.db*"))
            if names not in states:
                states[names] = shutil.copytree(crashed, tmp_path / f"killed{len(states)}")
            return operation(path, *arguments, **options)

        return run

    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", recording(Path.unlink))
        patch.setattr(Path, "replace", recording(Path.replace))
        done(crashed, "check", "--repair")
    assert len(states) >= 5
    for killed in states.values():
        done(killed, "check", "--repair")
        assert (precious(killed), query(killed, "SELECT x FROM in_wal")) == (precious(home), [(1,)])


@pytest.mark.parametrize("deleted", [False, True])
async def test_a_running_node_rebuilds_and_continues(home, db, deleted):
    before, page = notes(home), pages_of(db, "meshnode_invites", "leaf")[0]
    async with Node(home, config=loopback(port=free_port()), lock=try_lock(home / "lock", "up")) as node:
        await node.import_rows(TABLE, [note(900)])
        db.unlink() if deleted else overwrite(db, page)
        report = await node.check(repair=True)
        assert (report.count, report.mendings[0].where) == (0, "database file")
        await node.import_rows(TABLE, [note(901)])
    assert notes(home) == {**before, "n000900": "title 900", "n000901": "title 901"}


async def test_an_embedded_node_asks_to_be_stopped(home, db):
    execute(db, "UPDATE meshnode_frontier SET counter = -1")
    async with Node(home, config=loopback()) as node:
        with pytest.raises(DamagedError, match="stop the program"):
            await node.check(repair=True)


async def test_a_rebuild_warns_if_it_cannot_tell_that_the_database_was_encrypted(home, tmp_path, monkeypatch):
    lost, export = tmp_path / "lost", tmp_path / "export"
    async with Node(home, config=loopback()) as node:
        await join(Home(lost, encrypt=True), (await node.invite()).invite)
        (lost / "meshnode.db").write_bytes(bytes(4 * PAGE))
        (lost / "manifest").unlink()
        monkeypatch.setattr("sys.stdin", io.StringIO((await node.invite()).invite))
        assert "not encrypted" in (await asyncio.to_thread(done, lost, "check", "--repair", "--rejoin")).err
    export_device(Home(lost), export, "secret")  # the remedy that the warning names
    new = Home(tmp_path / "new", passphrase="secret", encrypt=True)
    new.prepare()
    import_device(new, export)
    assert is_encrypted(tmp_path / "new" / "meshnode.db")


def test_no_hlc_is_reused_after_a_rebuild_without_a_manifest(home, db, monkeypatch):
    now, before, clocks = storage.wall_ms(), db.read_bytes(), set()
    monkeypatch.setattr(storage, "wall_ms", lambda: now)
    for _ in range(3):
        done(home, "put", TABLE, "id=x", "title=t")
        clocks.update(query(home, "SELECT physical, logical FROM meshnode_log ORDER BY position DESC LIMIT 1"))
        db.write_bytes(before)  # as if the commit was lost with its WAL
        overwrite(db, pages_of(db, "meshnode_invites", "leaf")[0])
        (home / "manifest").unlink()
        done(home, "check", "--repair")
    assert len(clocks) == 3


def test_an_abandoned_rebuild_does_not_replace_later_writes(home, db):
    shutil.copy(db, f"{db}.rebuilt")
    done(home, "put", TABLE, "id=later", "title=t")
    before = precious(home)
    overwrite(db, pages_of(db, "sqlite_schema", "leaf")[0])
    done(home, "check", "--repair")
    assert precious(home) == before


def test_a_rescued_database_survives_a_kill_before_it_is_relinked(home, db):
    before = precious(home)
    with closing(database_of(Home(home)).writer()) as database:
        db.unlink()
        assert rescue_unlinked(database)
    done(home, "check", "--repair")
    assert precious(home) == before


@pytest.mark.parametrize("damage", ["renames", "page", "lost"])
def test_a_renamed_column_survives_a_repair(home, db, peer, damage):
    expected = synced_notes(home)
    done(home, "table", "alter", TABLE, "--rename-column", "done=finished")
    values = "SELECT id, finished FROM notes WHERE id < 'n000100' AND finished IS NOT NULL ORDER BY id"
    before = query(home, values)
    assert before
    if damage == "renames":
        execute(db, "UPDATE meshnode_tables SET renames = x'c1' WHERE name = 'notes'")
    elif damage == "page":
        overwrite(db, pages_of(db, "notes", "leaf")[-1])
    else:
        db.unlink()
    done(home, "check", "--repair")
    sync(home, peer, expected if damage == "lost" else notes(home))
    assert query(home, values) == before
