"""Backups are complete and verified, and a restore yields the same device or changes nothing."""

import asyncio
import itertools
import random
import shutil
import sqlite3
import tracemalloc
from contextlib import closing

import pytest
from support.command import run_code
from support.damage import query
from support.nodes import TABLE, free_port, loopback, pair_of_homes, until
from support.verbs import call, done

from meshnode import (
    BackupError,
    BlockingNode,
    BusyError,
    DamagedError,
    Home,
    IdentityError,
    LockedError,
    Node,
    UsageError,
    backup,
    join,
    restore,
)
from meshnode.codec.digest import blake3_256
from meshnode.home.database_file import adopted_paths, is_encrypted
from meshnode.home.key_file import is_protected
from meshnode.home.output_file import OutputFile
from meshnode.recovery.identity.transfer import export_device
from meshnode.runtime import storage

pytestmark = pytest.mark.usefixtures("cheap_passphrases")


def running(home, **options):
    return BlockingNode.open(home, listen="127.0.0.1", port=free_port(), mdns_enabled=False, freeze=False, **options)


def ids(home):
    with running(home) as node:
        assert node.status().publishing
        assert node.run(lambda inner: inner.check()).count == 0
        return [row.key["id"] for row in node.run(lambda inner: inner.rows("t"))]


def tree(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


def sql(path, statement):
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.create_collation("custom", lambda a, b: (a > b) - (a < b))
        connection.create_function("twice", 1, lambda value: value * 2, deterministic=True)
        return connection.execute(statement).fetchall()


@pytest.fixture
def file(tmp_path):
    return tmp_path / "backup"


@pytest.fixture
def new(tmp_path):
    return tmp_path / "new"


@pytest.fixture
def home(tmp_path, file):
    """A stopped node with the rows `first` and `later`. Only `first` is in the backup."""
    with running(tmp_path / "home") as node:
        node.add_table("t", {"id": "TEXT"}, {"title": "TEXT"})
        node.table("t").upsert({"id": "first"})
        node.backup(file)
        node.table("t").upsert({"id": "later"})
    return tmp_path / "home"


@pytest.mark.slow
async def test_peers_supply_what_came_after_the_backup(tmp_path, file):
    ports = free_port(), free_port()
    home_a, home_b = await pair_of_homes(tmp_path, ports)
    config = loopback(ports[1], port=ports[0])

    async def has(node, count):
        return len(await node.rows(TABLE)) == count

    async with Node(home_b, config=loopback(ports[0], port=ports[1])) as b:
        async with Node(home_a, config=config) as a:
            await a.put(TABLE, {"id": "1"}, {})
            await a.invite()
            made = await a.backup(file)
            await a.put(TABLE, {"id": "2"}, {})
            await b.put(TABLE, {"id": "3"}, {})
            await a.wait_synced()
        shutil.rmtree(home_a)
        restore(file, home_a)
        await b.set_online(False)
        async with Node(home_a, config=loopback()) as a:  # a write before any peer is reached
            await a.put(TABLE, {"id": "4"}, {})
        await b.set_online(True)
        async with Node(home_a, config=config) as a:
            await until(a, lambda: has(a, 4))
            await until(b, lambda: has(b, 4))
            status = await a.status()
            assert (status.site, status.publishing, await a.invites()) == (made.site, True, [])


def test_no_hlc_is_reused_when_the_wall_clock_is_behind(home, file, monkeypatch):
    backup(file, home, force=True)
    monkeypatch.setattr(storage, "wall_ms", lambda: 1000)
    clocks = []
    for _ in range(3):
        with running(home) as node:
            clocks.append(tuple(node.put("t", {"id": "x"}, {}).hlc))
        restore(file, home, force=True)
    assert len(set(clocks)) == 3
    assert len({physical for physical, _ in clocks}) == 1


@pytest.mark.slow
def test_a_large_backup_streams_one_snapshot_while_the_node_writes(home, file, new):
    size, steps = 12_000_000, {}
    sql(home / "meshnode.db", f"CREATE TABLE big AS SELECT zeroblob({size})")
    with running(home) as node:

        def progress(step, count, total):
            assert count >= steps.get(step, (0, 0))[0]
            steps[step] = count, total
            if step == "copying":
                node.table("t").upsert({"id": f"during {count}"})

        tracemalloc.start()
        try:
            node.backup(file, force=True, progress=progress)
            restore(file, new)
            assert tracemalloc.get_traced_memory()[1] < size / 3
        finally:
            tracemalloc.stop()
    assert list(steps) == ["copying", "checking", "writing", "verifying"]
    assert all(count == total > size for count, total in steps.values())
    assert not any(path.stat().st_mode & 0o077 for path in (file, new, *new.iterdir()))
    assert ids(new) == ["first", "later"]


@pytest.mark.slow
@pytest.mark.parametrize(("encrypt", "keys", "outer"), list(itertools.product([False, True], [None, "k"], [None, "o"])))
def test_protection_survives_a_restore(tmp_path, file, new, encrypt, keys, outer):
    with running(Home(tmp_path / "home", passphrase=keys, encrypt=encrypt)) as node:
        node.add_table("t", {"id": "TEXT"}, {"title": "TEXT"})
        node.table("t").upsert({"id": "confidential"})
        node.backup(file, passphrase=outer)
    assert (b"confidential" in file.read_bytes()) == (not encrypt and not outer)
    assert (Home(tmp_path / "home", passphrase=keys).site_key().seed in file.read_bytes()) == (not keys and not outer)
    if keys or outer:
        for given, error in ((None, LockedError), ("wrong", IdentityError)):
            with pytest.raises(error, match="passphrase") as raised:
                restore(file, new, passphrase=given)
            assert str(file) in str(raised.value)
        assert not new.exists()
    restore(file, Home(new, passphrase=keys), passphrase=outer)
    assert (is_encrypted(new / "meshnode.db"), is_protected(new / "site.key")) == (encrypt, bool(keys))
    assert ids(Home(new, passphrase=keys)) == ["confidential"]


def test_protected_keys_are_backed_up_without_their_passphrase(new, file):
    running(Home(new, passphrase="keys")).close()
    assert backup(file, new).keys_protected


@pytest.mark.slow
@pytest.mark.parametrize("passphrase", [None, "secret"])
def test_bad_files_change_nothing(home, file, new, passphrase):
    backup(file, home, passphrase=passphrase, force=True)
    data, before = file.read_bytes(), tree(home)
    places = [0, 17, 18, 21, 40, 400, len(data) - 32, len(data) - 1, *random.Random(1).sample(range(len(data)), 4)]
    flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in places]
    for bad in [*flipped, *(data[:at] for at in places), data + b"\0", before[home / "meshnode.db"]]:
        file.write_bytes(bad)
        for target in (home, new):
            with pytest.raises((BackupError, IdentityError) if passphrase else BackupError):
                restore(file, target, passphrase=passphrase, force=True)
    assert tree(home) == before
    assert set(home.parent.iterdir()) == {home, file}


@pytest.mark.slow
@pytest.mark.parametrize("app_index", [None, "a COLLATE custom", "twice(a)"])
def test_a_damaged_database_does_not_replace_a_good_backup(home, file, app_index):
    database = home / "meshnode.db"
    if app_index:
        sql(database, "CREATE TABLE own AS SELECT 'x' AS a")
        sql(database, f"CREATE INDEX own_a ON own ({app_index})")
    backup(file, home, force=True)
    good = file.read_bytes()
    [(page,)] = sql(database, "SELECT rootpage FROM sqlite_master WHERE name = 't'")
    with database.open("r+b") as stream:
        stream.seek((page - 1) * 4096)
        stream.write(b"\xff" * 4096)
    with pytest.raises(DamagedError, match="check --repair"):
        backup(file, home, force=True)
    assert file.read_bytes() == good
    restore(file, home, force=True)
    assert sql(database, "SELECT id FROM t ORDER BY id") == [("first",), ("later",)]

    at = good.index(b"SQLite format 3") + (page - 1) * 4096
    body = good[:at] + b"\xff" * 4096 + good[at + 4096 : -32]
    file.write_bytes(body + blake3_256(body))
    with pytest.raises(BackupError, match="database in it is damaged"):
        restore(file, home, dry_run=True)


@pytest.mark.parametrize("passphrase", [None, "secret"])
def test_a_file_that_reads_back_wrong_is_not_kept(home, file, monkeypatch, passphrase):
    good, write = file.read_bytes(), OutputFile.write
    monkeypatch.setattr(OutputFile, "write", lambda self, data: write(self, data.replace(b"\7", b"\6")))
    with pytest.raises(BackupError, match="read back"):
        backup(file, home, force=True, passphrase=passphrase)
    assert file.read_bytes() == good
    assert not list(home.parent.rglob(".*"))


def test_a_false_alarm_of_sqlites_integrity_check_does_not_block_a_backup(home, file):
    sql(home / "meshnode.db", "CREATE TABLE own (a TEXT, b TEXT, id INTEGER NOT NULL PRIMARY KEY) WITHOUT ROWID")
    sql(home / "meshnode.db", "INSERT INTO own VALUES ('x', NULL, 1)")
    assert backup(file, home, force=True).events == 2


def test_a_home_is_replaced_only_by_force_and_is_kept(home, file):
    before = tree(home.parent)
    for command in ("backup", "restore"):
        refused = call(home, command, str(file))
        assert (refused.code, "--force" in refused.err) == (2, True)
    assert "needs --force" in done(home, "restore", str(file), "--dry-run").out
    assert tree(home.parent) == before
    with running(home), pytest.raises(BusyError):
        restore(file, home, force=True)
    [kept] = done(home, "restore", str(file), "--force", "--output", "json").json["kept"]
    assert (ids(home), ids(kept)) == (["first"], ["first", "later"])


def test_a_home_with_broken_settings_is_restored_from_a_backup_inside_it(home, file):
    inside = file.rename(home / "backup")
    (home / "config.toml").write_text("[[[")
    done(home, "restore", str(inside), "--force")
    assert (ids(home), inside.exists()) == (["first"], True)


@pytest.mark.slow
def test_a_failure_at_any_step_of_the_swap_is_undone(home, file, monkeypatch):
    before = tree(home)
    for failing in itertools.count():
        calls = itertools.count()

        def sync(_folder, failing=failing, calls=calls):
            assert Home(home).founded, "a crash here would let `up` create a new mesh"
            if next(calls) == failing * 2:
                raise OSError(5, "Input/output error")

        monkeypatch.setattr("meshnode.recovery.backup.home_swap.sync_folder", sync)
        try:
            restore(file, home, force=True)
            break
        except UsageError:
            assert tree(home) == before
    assert (failing > 5, ids(home)) == (True, ["first"])


KILLED = """
import os, sys, meshnode
from meshnode.recovery.backup import home_swap as homeswap
rename = homeswap._rename
homeswap._rename = lambda old, new, undo: os._exit(9) if str(new) == sys.argv[3] else rename(old, new, undo)
meshnode.restore(sys.argv[1], sys.argv[2], force=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("name", ["incarnation", "site.key"])
def test_a_killed_restore_can_be_repeated(home, file, name):
    assert asyncio.run(run_code(KILLED, str(file), str(home), str(home / name))).code == 9
    with pytest.raises(IdentityError):
        running(home)
    [kept] = home.glob("before-restore-*")
    restore(file, home, force=True)
    assert (ids(home), ids(kept), list(home.glob(".*"))) == (["first"], ["first", "later"], [])


@pytest.fixture
def app(tmp_path, new):
    """An application's database, adopted by the stopped node in `new`."""
    path = tmp_path / "app" / "app.db"
    path.parent.mkdir()
    sql(path, "CREATE TABLE t (id TEXT PRIMARY KEY NOT NULL, title TEXT)")
    with running(new, database=path) as node:
        node.adopt("t")
    sql(path, "INSERT INTO t VALUES ('first', 'old')")
    return path


@pytest.mark.slow
def test_an_adopted_database_returns_to_its_place(app, new, file):
    backup(file, new)
    sql(app, "INSERT INTO t VALUES ('later', '')")
    other = new.with_name("other")
    taken = new.with_name("taken.db")
    taken.write_text("unrelated")
    with pytest.raises(UsageError, match=r"taken\.db already exists.*--database"):
        restore(file, other, database=taken)
    assert not other.exists()
    assert restore(file, other).unchanged == [str(app)]
    assert sql(app, "SELECT count(*) FROM t") == [(2,)]
    shutil.rmtree(other)
    with closing(sqlite3.connect(app)) as connection:
        connection.execute("SELECT * FROM t").fetchall()
        with pytest.raises(BusyError, match="close it"):
            restore(file, new, force=True)
    kept_home, _ = restore(file, new, force=True).kept
    assert sql(app, "SELECT id FROM t") == [("first",)]
    assert query(kept_home, "SELECT count(*) FROM t") == [(2,)]
    shutil.rmtree(app.parent)
    app.parent.touch()  # so that the folder cannot be created
    with pytest.raises(UsageError, match="--database"):
        restore(file, other)
    elsewhere = new.with_name("elsewhere.db")
    restore(file, other, database=elsewhere)
    assert (adopted_paths(Home(other)), ids(other)) == ([elsewhere], ["first"])


@pytest.mark.slow
async def test_sql_writes_caught_unsigned_do_not_beat_later_edits(app, new, file):
    port, peer = free_port(), new.with_name("peer")
    async with Node(new, config=loopback()) as a:
        await join(peer, (await a.invite()).invite, name="peer")
    sql(app, "UPDATE t SET title = 'unsigned'")
    backup(file, new)
    async with Node(peer, config=loopback(port=port)) as b:
        await b.add_table("t", {"id": "TEXT"}, {"title": "TEXT"})
        await b.put("t", {"id": "first"}, {"title": "newest"})
        restore(file, new, force=True)
        async with Node(new, config=loopback(port)) as a:
            await a.wait_synced()
            assert [(await node.get("t", {"id": "first"})).columns["title"] for node in (a, b)] == ["newest"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--passphrase-fd", "--backup-passphrase-fd"])
def test_the_commands_read_a_passphrase_from_a_descriptor(home, file, new, flag):
    (home / "secret").write_text("horse\nhorse\n")
    with (home / "secret").open() as secret:
        arguments = (str(file), "--force", flag, str(secret.fileno()))
        assert done(home, "backup", *arguments, "--output", "json").json["encrypted"]
        assert done(new, "restore", *arguments).out.startswith("Restored")
    assert ids(new) == ["first", "later"]


def test_backups_and_identity_exports_are_told_apart(home, file, new):
    assert "use `meshnode restore`" in call(new, "identity", "import", str(file)).err
    export_device(Home(home), file.with_name("export"), "secret")
    with pytest.raises(IdentityError, match="moved"):
        backup(file, home, force=True)
    restore(file.with_name("export"), new, passphrase="secret")
    assert ids(new) == ["first", "later"]


@pytest.mark.slow
def test_a_partial_bundle_warns_that_it_is_not_a_backup(tmp_path, file):
    a, b = asyncio.run(pair_of_homes(tmp_path, (free_port(), free_port())))
    done(a, "put", TABLE, "id=1", "title=x")
    for sender, receiver in ((a, b), (b, a)):
        done(sender, "export-events", str(file), "--force")
        done(receiver, "import-events", str(file))
    assert "use `meshnode backup`" in done(a, "export-events", str(file), "--all", "--force").out


@pytest.mark.slow
@pytest.mark.parametrize("name", ["meshnode.db.rebuilt", "meshnode.db.rescued"])
def test_restore_moves_the_result_of_an_interrupted_repair_aside(home, file, name):
    content = (home / "meshnode.db").rename(home / name).read_bytes()
    restore(file, home, force=True)
    (home / "meshnode.db").unlink()
    done(home, "check", "--repair")
    assert "later" not in ids(home)
    assert [each.read_bytes() for each in home.glob(f"before-restore-*/{name}")] == [content]
