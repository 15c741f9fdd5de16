"""Blobs in bundles and backups, and under encryption, `forget`, `check` and repair."""

import asyncio
from pathlib import Path

import pytest
from support.blobs import Note, chunks, data, eventually, notes, read
from support.damage import execute, overwrite, pages_of
from support.verbs import call, done

import meshnode
from meshnode import DamagedError, Node
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

SECRET = b"a secret in plain sight "
LOCAL = {"listen": "127.0.0.1", "mdns_enabled": False}


async def carry(source, target, path):
    """Deliver a bundle, and return its size."""
    views = [view async for view in source.export_events(path, force=True)]
    _ = [view async for view in target.import_events(path)]
    return views[-1].bytes


def traces(home):
    return [file.name for file in Path(home).glob("meshnode.db*") if SECRET in file.read_bytes()]


def write(home, value, attached):
    async def run():
        async with Node.open(home, **LOCAL) as node:
            (table,) = await notes(node)
            await table.upsert(Note("1", data=value, file=await node.add_attachment(attached)))

    asyncio.run(run())


def contents(home):
    async def run():
        async with Node.open(home, **LOCAL) as node:
            row = await (await notes(node))[0].get("1")
            return row.data, await read(node, row.file)

    return asyncio.run(run())


async def test_bundles_carry_content_until_it_is_confirmed(tmp_path):
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await mesh.partition()
        await b.set_config({"blob_quota_mib": 1})
        await ours.upsert(Note("1", data=data(1), file=await a.add_attachment(b"file")))
        await ours.upsert(Note("2"))
        await carry(a, b, tmp_path / "bundle")
        assert [await theirs.get(key) for key in "12"] == [None, Note("2")]
        await carry(b, a, tmp_path / "bundle")  # acknowledges the events, and asks for the content again
        assert not (await a.wait(timeout_s=0)).complete
        await b.set_config({"blob_quota_mib": 0})
        await carry(a, b, tmp_path / "bundle")
        row = await theirs.get("1")
        assert (row.data, await read(b, row.file)) == (data(1), b"file")
        assert await carry(b, a, tmp_path / "bundle") < 10_000
        assert await carry(a, b, tmp_path / "bundle") < 10_000
        assert (await a.peers())[0].blobs_behind == 0


def test_forget_erases_the_content(tmp_path):
    write(tmp_path, SECRET * 50_000, SECRET * 2)
    assert traces(tmp_path)
    done(tmp_path, "forget", "notes", "id=1")
    assert traces(tmp_path) == []


def test_content_is_encrypted_at_rest_and_restored_from_a_backup(tmp_path):
    done(tmp_path / "home", "init", "--encrypt")
    write(tmp_path / "home", SECRET * 50_000, SECRET * 2)
    assert traces(tmp_path / "home") == []
    meshnode.backup(tmp_path / "backup", tmp_path / "home")
    meshnode.restore(tmp_path / "backup", tmp_path / "restored")
    assert contents(tmp_path / "restored") == (SECRET * 50_000, SECRET * 2)


async def test_damaged_content_is_never_returned_and_comes_back_from_its_row_or_a_peer():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, _ = await notes(a, b)
        file = await a.add_attachment(data(2))
        await ours.upsert(Note("1", data=data(1), file=file))
        await mesh.wait_synced()
        await mesh.partition()
        await a.storage.transact(lambda _, tx: tx.execute("UPDATE meshnode_blob_chunks SET data = x'00' WHERE no = 1"))
        with pytest.raises(DamagedError):
            await read(a, file)
        assert (await a.check()).count == 2
        await a.check(repair=True)
        assert await chunks(a) == 3
        await mesh.heal()
        assert await read(a, file) == data(2)
        assert (await a.check()).count == 0


@pytest.mark.parametrize("table", ["meshnode_blobs", "meshnode_log", "notes"])
def test_rebuilding_a_damaged_database_keeps_the_content(table, tmp_path):
    write(tmp_path, data(1), data(2))
    execute(tmp_path / "meshnode.db", "PRAGMA wal_checkpoint(TRUNCATE)")
    overwrite(tmp_path / "meshnode.db", pages_of(tmp_path / "meshnode.db", table, "leaf")[0])
    call(tmp_path, "check", "--repair")
    assert contents(tmp_path) == (data(1), data(2))
    done(tmp_path, "check")


async def test_forget_also_erases_an_attachment_that_was_added_again():
    async with LocalMesh("a") as mesh:
        (a,) = mesh
        (ours,) = await notes(a)
        for _ in range(2):  # the second write changes nothing
            await ours.upsert(Note("1", file=await a.add_attachment(SECRET)))
        await a.forget("notes", {"id": "1"})
        assert traces(a.home.path) == []


async def test_missing_content_is_reported_by_verify_backup_and_a_retirement(tmp_path):
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await theirs.upsert(Note("old"))
        await a.set_config({"blob_quota_mib": 1, "attachments_on_demand": ["main.notes"]})
        for key in ("old", "new"):
            await theirs.upsert(Note(key, data=data(1)))
        await theirs.upsert(Note("file", file=await b.add_attachment(b"file")))
        await eventually(lambda: ours.get("file"))
        for report in (await a.verify("b"), await b.verify("a")):
            assert report.counts == {"pending": 2}
        assert (await asyncio.to_thread(meshnode.backup, tmp_path / "backup", a.home.path)).missing_blobs == 2
        (warning,) = (await a.preview_retirement("b")).warnings
        assert "lacks the content of 2 large values or attachments" in warning


def damage_the_events(database):
    execute(database, "UPDATE meshnode_log SET event = x'00'")


def damage_the_log_page(database):
    execute(database, "PRAGMA wal_checkpoint(TRUNCATE)")
    overwrite(database, pages_of(database, "meshnode_log", "leaf")[0])


@pytest.mark.parametrize("damage", [damage_the_events, damage_the_log_page])
async def test_a_row_keeps_its_attachment_after_losing_its_event(damage, tmp_path):
    async with Node.open(tmp_path, **LOCAL) as node:
        (table,) = await notes(node)
        file = await node.add_attachment(SECRET)
        for title in ("first", "second"):  # the edit keeps the first event from being recreated from the row
            await table.upsert(Note("1", title, file=file))
    damage(tmp_path / "meshnode.db")
    await asyncio.to_thread(call, tmp_path, "check", "--repair")
    async with Node.open(tmp_path, **LOCAL) as node:
        (table,) = await notes(node)
        await node.compact()
        await table.upsert(Note("2", "a copy", file=file))  # an event refers to it for a while
        await node.forget("notes", {"id": "2"})
        assert (await table.get("1")).file == file
        assert await chunks(node) == 1
        assert await read(node, file) == SECRET
        await node.forget("notes", {"id": "1"})
        assert await chunks(node) == 0
