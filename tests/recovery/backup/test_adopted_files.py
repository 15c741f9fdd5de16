"""Backups and identity exports include adopted files, and restoring them never undoes newer work."""

import asyncio
import shutil
from contextlib import closing

import pytest
from support.adopted_homes import add_peer, adopted_home, conflicts, labels, select, sign, sync
from support.damage import execute, overwrite, pages_of
from support.nodes import loopback
from support.verbs import call, done

from meshnode import BackupError, BlockingNode, Home, Node, UsageError, backup, restore
from meshnode.codec.digest import blake3_256
from meshnode.recovery.identity.renewal import renew
from meshnode.recovery.identity.transfer import export_device, import_device

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cheap_passphrases")]


@pytest.fixture
def file(tmp_path):
    return tmp_path / "backup"


def test_every_adopted_file_returns_with_local_tables_and_unsigned_writes(tmp_path, file):
    home, app = adopted_home(tmp_path)
    other = tmp_path / "other.db"
    execute(other, "CREATE TABLE items (label TEXT PRIMARY KEY); INSERT INTO items VALUES ('other')")
    done(home, "adopt", str(other), "--rows", "--schema", "other")
    execute(app, "UPDATE items SET done = 1")
    sign(home)
    execute(app, "UPDATE items SET done = 0; INSERT INTO items (label) VALUES ('unsigned')")
    assert backup(file, home).adopted == [str(app), str(other)]
    shutil.rmtree(home)
    app.unlink()
    other.unlink()
    assert restore(file, home).database == str(app)
    sign(home)
    assert (select(app, "SELECT * FROM drafts"), labels(other)) == ([("local",)], ["other"])
    rows = done(home, "rows", "items", "--output", "json").json
    assert [(row["label"], row["done"]) for row in rows] == [("first", 0), ("unsigned", 0)]
    assert (conflicts(home), call(home, "check").code, app.stat().st_mode & 0o077) == ([], 0, 0)


def test_a_missing_folder_is_created_or_else_a_further_file_goes_into_the_home(tmp_path, file):
    home, app = adopted_home(tmp_path)
    other = tmp_path / "drive" / "data" / "other.db"
    other.parent.mkdir(parents=True)
    execute(other, "CREATE TABLE items (label TEXT PRIMARY KEY); INSERT INTO items VALUES ('other')")
    done(home, "adopt", str(other), "--rows", "--schema", "other")
    backup(file, home)
    for folder in (home, app.parent, tmp_path / "drive"):
        shutil.rmtree(folder)
    (tmp_path / "drive").touch()  # not even root can create the folder now
    with pytest.raises(UsageError, match=r"cannot be created.*--database"):
        restore(file, home, database=other)
    restore(file, home, dry_run=True)
    assert not app.parent.exists()
    first, second = restore(file, home).adopted
    assert (first, labels(app)) == (str(app), ["first"])
    assert second.startswith(str(home / "adopted"))
    done(home, "put", "other.items", "label=new")
    assert labels(second) == ["new", "other"]


@pytest.mark.parametrize("fault", ["missing", "garbage", "damaged"])
def test_an_unusable_file_is_reported_and_the_store_is_backed_up(tmp_path, file, fault):
    home, app = adopted_home(tmp_path)
    good = app.read_bytes()
    if fault == "damaged":
        overwrite(app, pages_of(app, "items", "leaf")[0])
    else:
        app.unlink() if fault == "missing" else app.write_bytes(b"garbage" * 1000)
    result = call(home, "backup", str(file))
    assert (result.code, f"{app} is not included" in result.err) == (1, True)
    app.write_bytes(good)
    view = restore(file, home, force=True)
    assert (list(view.left_out), view.unchanged, view.events, app.read_bytes()) == ([str(app)], [str(app)], 1, good)


@pytest.mark.parametrize("content", [bytes(4096), b""], ids=["damaged", "emptied"])
def test_an_incomplete_backup_never_replaces_another(tmp_path, file, content):
    home, app = adopted_home(tmp_path)
    backup(file, home)
    complete = file.read_bytes()
    app.write_bytes(content)
    for _night in range(2):
        view = backup(file, home, force=True)
        assert (view.file, list(view.left_out)) == (f"{file}.incomplete", [str(app)])
    assert file.read_bytes() == complete
    assert list(restore(view.file, home, dry_run=True).left_out) == [str(app)]


def test_a_damaged_file_in_a_backup_changes_nothing(tmp_path, file):
    home, app = adopted_home(tmp_path)
    backup(file, home)
    data = file.read_bytes()
    at = data.rindex(b"SQLite format 3") + (pages_of(app, "items", "leaf")[0] - 1) * 4096
    body = data[:at] + b"\xff" * 4096 + data[at + 4096 : -32]
    file.write_bytes(body + blake3_256(body))
    with pytest.raises(BackupError, match="damaged"):
        restore(file, home, force=True)
    assert labels(app) == ["first"]


@pytest.mark.parametrize("force", [False, True], ids=["newer file", "backup's file"])
def test_writes_that_were_signed_after_the_backup_are_not_repeated(tmp_path, file, force):
    home, app = adopted_home(tmp_path)
    peer, theirs = add_peer(home)
    execute(app, "INSERT INTO items (label) VALUES ('unsigned'); UPDATE items SET label = 'ours' WHERE id = 1")
    backup(file, home)
    execute(app, "INSERT INTO items (label) VALUES ('later')")
    sync(home, peer)
    execute(theirs, "UPDATE items SET label = 'newest' WHERE id = 1")
    execute(app, "UPDATE items SET done = 1 WHERE id = 1")
    shutil.rmtree(home)
    restore(file, home, force=force)
    sync(home, peer)
    assert labels(app) == labels(theirs) == ["later", "newest", "unsigned"]
    assert select(theirs, "SELECT done FROM items WHERE id = 1") == [(0 if force else 1,)]
    assert [done(each, "status", "--output", "json").json["rows"] for each in (home, peer)] == [3, 3]


@pytest.mark.parametrize("command", [["backup"], ["export-events", "--all"]])
@pytest.mark.parametrize("suffix", ["", "-wal"])
def test_an_output_never_replaces_an_adopted_file(tmp_path, command, suffix):
    home, app = adopted_home(tmp_path)
    (tmp_path / "link").symlink_to(app.parent)
    refused = call(home, *command, f"{tmp_path}/link/app.db{suffix}", "--force")
    assert (refused.code, "adopted database" in refused.err, labels(app)) == (2, True, ["first"])


def test_an_export_moves_the_adopted_files_into_the_new_home(tmp_path, file):
    (home, app), new = adopted_home(tmp_path), tmp_path / "new"
    execute(app, "INSERT INTO items (label) VALUES ('unsigned')")
    assert export_device(Home(home), file, "secret").adopted == [str(app)]
    new.mkdir(mode=0o700)
    (new / "adopted").mkdir()
    with pytest.raises(UsageError, match="adopted already exists"):
        import_device(Home(new, passphrase="secret"), file)
    (new / "adopted").rmdir()
    with pytest.raises(UsageError, match="cannot be encrypted"):
        import_device(Home(new, passphrase="secret", encrypt=True), file)
    [moved] = import_device(Home(new, passphrase="secret"), file).adopted
    done(new, "put", "items", "id:=1", "label=edited")
    assert (labels(moved), select(moved, "SELECT * FROM drafts")) == (["edited", "unsigned"], [("local",)])
    assert (labels(app), call(new, "check").code) == (["first", "unsigned"], 0)
    done(new, "backup", str(file), "--force")
    assert restore(file, tmp_path / "third").adopted == [moved.replace("/new/", "/third/")]


def test_a_renewed_copy_takes_other_ids_than_the_original(tmp_path, file):
    home, app = adopted_home(tmp_path)
    backup(file, home)
    copy, copied = tmp_path / "copy", tmp_path / "copied.db"
    restore(file, copy, database=copied)

    async def run():
        async with Node(home, config=loopback()) as node:
            await renew(Home(copy), (await node.invite()).invite, name="copy")

    asyncio.run(run())
    sign(copy)
    for path in (app, copied):
        execute(path, "INSERT INTO items (label) VALUES ('new')")
    assert select(app, "SELECT max(id) FROM items") != select(copied, "SELECT max(id) FROM items")


def test_a_file_inside_the_home_is_restored_into_the_new_home(tmp_path, file):
    first, second = tmp_path / "first", tmp_path / "second"
    with BlockingNode.open(Home(first, loopback())) as node:
        db = node.database(node.home.path / "notes.db")
        with closing(db.connect()) as sql:
            sql.executescript("CREATE TABLE notes (body TEXT PRIMARY KEY); INSERT INTO notes VALUES ('Milk')")
        node.backup(file)
    shutil.rmtree(first)
    assert restore(file, second).adopted == [str(second / "notes.db")]
    with BlockingNode.open(Home(second, loopback())) as node:
        assert node.database(node.home.path / "notes.db").query("SELECT body FROM notes") == [{"body": "Milk"}]
    assert not first.exists()
