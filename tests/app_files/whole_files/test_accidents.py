"""Lost and damaged files, a full disk, invalid versions, and restored or rebuilt homes lose nothing."""

import asyncio
import errno
import os
import shutil

import msgspec
import pytest
from support.command import meshnode
from support.whole_files import BALLAST, SCHEMA, eventually, execute, notes, sharing, sync

from meshnode.app_files.whole_files import pages, replacement
from meshnode.errors import StoreError
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow

TABLE = "meshnode-versions"


def recreate(path):
    path.unlink()
    execute(path, "CREATE TABLE note(body); CREATE TABLE setting(value)")


ACCIDENTS = {
    "missing": os.unlink,
    "emptied": lambda path: path.write_bytes(b""),
    "damaged": lambda path: path.write_bytes(path.read_bytes()[:4096] + b"\xff" * 8192),
    "no rows": recreate,
}


@pytest.mark.parametrize("accident", ACCIDENTS)
async def test_a_lost_file_pauses_and_does_not_spread(pair, accident):
    a, b = pair
    ACCIDENTS[accident](b.path)
    left = b.path.read_bytes() if b.path.exists() else None
    assert accident in (await b.reaches("paused")).problem
    await a.write("later")
    assert not (await b.node.wait(timeout_s=0.3)).complete
    assert (b.path.read_bytes() if b.path.exists() else None, len(await a.versions())) == (left, 2)
    assert accident in (await b.node.check()).differences[0].what
    await b.node.adopt_file(b.path, existing="replace")
    await sync(a, b)
    assert (b.notes, len(b.copies)) == (["later"], 1 if left else 0)


async def test_a_new_file_in_place_of_a_lost_one_syncs_only_if_the_user_says_so(pair):
    a, b = pair
    b.path.unlink()
    await b.reaches("paused")
    b.do(f"{SCHEMA}; INSERT INTO note VALUES ('fresh')")
    assert "another database" in (await b.reaches("paused")).problem
    await b.node.adopt_file(b.path, existing="edited")
    await sync(b, a)
    assert a.notes == ["fresh"]


async def test_a_small_new_database_in_place_of_a_large_one_pauses(pair):
    a, b = pair
    a.do(BALLAST.format(20))
    await sync(a, b)
    execute(f"{b.path}.new", f"{SCHEMA}; CREATE TABLE photo(data)")
    os.replace(f"{b.path}.new", b.path)
    assert "another database" in (await b.reaches("paused")).problem
    a.do("DELETE FROM photo; VACUUM")
    await a.reaches("up to date")


async def test_a_damaged_file_cannot_be_sent_and_no_earlier_copy_is_reported(pair):
    _, b = pair
    ACCIDENTS["damaged"](b.path)
    assert (await b.adopt(existing="replace")).backup == str(b.copies[0])
    assert (await b.adopt(existing="edited")).backup == ""
    ACCIDENTS["damaged"](b.path)
    with pytest.raises(StoreError, match="damaged"):
        await b.adopt(existing="edited")


SEEDED = "CREATE TABLE note(body); CREATE TABLE setting(value); INSERT INTO setting VALUES " + ", ".join(["(0)"] * 50)
TWELVE = "".join(f"INSERT INTO note VALUES ('{number}');" for number in range(12))


@pytest.mark.parametrize("device", ["author", "receiver"])
@pytest.mark.parametrize(("mode", "loss"), [("delete", "removed"), ("wal", "removed"), ("delete", "truncated")])
async def test_a_lost_file_that_the_application_recreates_at_once_pauses(mesh, tmp_path, mode, loss, device):
    start = f"PRAGMA journal_mode = {mode}; {SEEDED};"
    devices = await sharing(mesh, tmp_path, start + TWELVE)
    here, other = devices if device == "author" else devices[::-1]
    size = here.path.stat().st_size
    await here.node.close()
    here.path.unlink() if loss == "removed" else here.path.write_bytes(b"")
    here.do(f"{start} INSERT INTO note VALUES ('x')")
    assert here.path.stat().st_size == size
    here.node = await mesh.restart(here.node)
    assert not (await here.node.wait(timeout_s=0.3)).complete
    assert "another database" in (await here.reaches("paused")).problem
    assert (len(other.notes), len(await here.versions())) == (12, 1)


@pytest.mark.parametrize("mode", ["delete", "wal"])
async def test_deleting_most_rows_and_saving_by_rename_need_no_answer(mesh, tmp_path, mode):
    a, b = await sharing(mesh, tmp_path, f"PRAGMA journal_mode = {mode}; {SEEDED}; {TWELVE}")
    b.do("DELETE FROM note WHERE rowid > 5")
    await sync(b, a)
    b.do(f"DELETE FROM note WHERE rowid = 5; VACUUM INTO '{b.path}.new'")
    os.replace(f"{b.path}.new", b.path)
    await sync(b, a)
    b.do("DELETE FROM note WHERE rowid > 1; VACUUM")
    await sync(b, a)
    assert a.notes == ["0"]


async def test_a_file_that_is_released_during_a_wait_stops_syncing(mesh, pair):
    a, b = pair

    async def keep_syncing():
        while await b.node.adopted_files():
            await b.round()

    await asyncio.gather(keep_syncing(), b.node.release_file())
    await a.write("later")
    await mesh.wait_synced()
    await b.round()
    assert b.notes == []


async def test_a_full_disk_leaves_the_old_file(pair, monkeypatch):
    a, b = pair

    def fail(_descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patched:
        patched.setattr(replacement, "sync_to_disk", fail)
        await a.write("x")
        assert "No space" in (await b.reaches("paused")).problem
        assert (b.notes, os.listdir(b.path.parent)) == ([], ["app.db"])
    await sync(a, b)
    assert b.notes == ["x"]


async def forge(device, content, **changes):
    """Add a child of the current version, with any content."""
    (row,) = [each for each in await device.node.rows(TABLE) if each.key["id"] == (await device.file()).version]
    record = msgspec.json.decode(row.columns["record"])
    stated = {**record["content"], "digest": pages.digest_of([content]), **changes.pop("stated", {})}
    record |= {"ancestors": {record["branch"]: record["number"]}, "number": 9, "content": stated, **changes}
    cells = {"record": msgspec.json.encode(record).decode(), "content": str(await device.node.add_attachment(content))}
    await device.node.put(TABLE, {"id": "f" * 12}, cells)


@pytest.mark.parametrize(
    ("fault", "reported"),
    [("garbage", "not an intact database"), ("digest", "digest"), ("delta", "within a page"), ("huge", "fewer pages")],
)
async def test_a_version_with_bad_content_is_never_installed(pair, fault, reported):
    a, b = pair
    before, (good,) = b.path.read_bytes(), await a.versions()
    if fault in ("garbage", "digest"):
        await forge(
            a,
            before if fault == "digest" else bytes(len(before)),
            stated={"digest": "0" * 64} if fault == "digest" else {},
        )
    else:
        await forge(a, b"short", builds_on=good, stated={"size": 2**33} if fault == "huge" else {})
    assert reported in (await b.reaches("paused")).problem
    assert (b.path.read_bytes(), os.listdir(b.path.parent)) == (before, ["app.db"])
    await b.node.revert(transaction=good)
    await sync(a, b)


async def test_an_invalid_row_is_reported_until_a_version_follows(pair):
    a, b = pair
    for number, record in enumerate((None, 7, b"\xff", "[" * 5000, '{"format": 2}', "x" * 500_000)):
        await a.node.put(TABLE, {"id": f"{number:012}"}, {"record": record, "content": "nothing"})
    assert "is invalid or from a later release" in (await b.reaches("paused")).problem
    assert len(await b.versions()) == 1
    await a.write("x")
    await sync(a, b)
    assert b.notes == ["x"]


async def test_retiring_a_lost_device_undoes_its_versions(mesh, pair):
    a, b = pair
    await a.write("before")
    await sync(a, b)
    lost_ms = wall_ms()
    await b.write("by the thief")
    await sync(b, a)
    await a.node.retire("b", at_ms=lost_ms)
    await eventually(lambda: a.copies)
    await sync(a)
    assert (a.notes, notes(a.copies[0])) == (["before"], ["before", "by the thief"])


@pytest.mark.parametrize("file", ["lost", "kept", "fresh"])
async def test_a_restored_home(mesh, pair, tmp_path, file):
    a, b = pair
    await a.write("backed up")
    await sync(a, b)
    assert (await b.node.backup(tmp_path / "backup")).adopted == [str(b.path)]
    await b.write("after the backup")
    await sync(b, a)
    await b.node.close()
    shutil.rmtree(home := b.node.home.path)
    if file != "kept":
        b.path.unlink()
    if file == "fresh":
        b.do(f"{SCHEMA}; UPDATE setting SET value = 'new install'")
    assert (restored := await meshnode("restore", str(tmp_path / "backup"), home=home)).code == 0, restored
    assert b.notes == {"lost": ["backed up"], "kept": a.notes, "fresh": []}[file]
    b.node = await mesh.restart(b.node)
    if file == "fresh":
        await a.node.resolve_conflict((await a.conflict()).conflicts[0], prefer="a")
    await sync(a, b)
    assert a.notes == b.notes == ["backed up", "after the backup"]


async def test_a_rebuilt_store_still_syncs_the_file(mesh, pair):
    a, b = pair
    await b.node.close()
    for each in b.node.home.path.glob("meshnode.db*"):
        each.unlink()
    await a.write("meanwhile")
    await meshnode("check", "--repair", home=b.node.home.path)
    b.node = await mesh.restart(b.node)
    await sync(a, b)
    assert b.notes == ["meanwhile"]


async def test_a_home_that_was_copied_back_cannot_overwrite_its_later_versions(mesh, tmp_path):
    a, b = await sharing(mesh, tmp_path)
    await b.write("one")
    await sync(b, a)
    await b.node.close()
    home, old_file = b.node.home.path, b.path.read_bytes()
    shutil.copytree(home, tmp_path / "old home")
    b.node = await mesh.restart(b.node)
    await b.write("two")
    await sync(b, a)
    await b.node.close()
    shutil.copytree(tmp_path / "old home", home, dirs_exist_ok=True)
    b.path.write_bytes(old_file)
    b.add("fork")
    b.node = await mesh.restart(b.node)
    await b.write("fork again")
    await eventually(b.node.conflicts)
    assert (a.notes, b.notes) == (["one", "two"], ["one", "fork", "fork again"])


@pytest.mark.parametrize("both_work", [False, True])
async def test_a_removed_device_brings_its_work_back_when_it_rejoins(pair, both_work):
    a, b = pair
    await b.node.set_online(False)
    await a.node.retire("b")
    await b.write("while removed")
    if both_work:
        await a.write("meanwhile")
    await b.node.set_online(True)
    await b.node.join((await a.node.invite()).invite)
    if both_work:
        await a.conflict()
    else:
        await sync(b, a)
    assert (a.notes, b.notes) == (["meanwhile" if both_work else "while removed"], ["while removed"])
