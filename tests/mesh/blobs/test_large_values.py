"""Large values in typed tables, between real nodes."""

from functools import partial

import pytest
from msgspec.structs import replace
from support.blobs import LARGE, Note, chunks, data, eventually, later_than, notes, notice_kinds, rows_wait, sql

from meshnode import BehindError, NoRoomError, UsageError
from meshnode.engine.apply import deferred_merges
from meshnode.limits import MIB
from meshnode.mesh.blobs import parts
from meshnode.model import event
from meshnode.model.blobs import LargeValue
from meshnode.runtime.storage import wall_ms
from meshnode.store.blobs import waiting_rows
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


async def test_large_blobs_and_text_arrive_unchanged_and_are_stored_once():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        feed = theirs.changes(since=0)
        rows = [Note("1", data=data(1), text="é\0x" * (MIB // 3)), Note("2", data=data(1))]
        for row in rows:
            await ours.upsert(row)
        await a.wait_synced()  # the sender's wait covers the content
        assert [await theirs.get(key) for key in "12"] == rows
        assert (await anext(feed)).new["data"] == data(1)
        await feed.aclose()
        assert await chunks(a) == await chunks(b) == 4
        assert await a.digest() == await b.digest()
        assert (await a.check()).count == (await b.check()).count == 0


async def test_many_medium_values_in_one_row():
    async with LocalMesh() as mesh:
        a, b = mesh
        values = {f"c{n}": data(n, 300_000) for n in range(8)}
        await a.add_table("wide", {"id": "TEXT"}, dict.fromkeys(values, "BLOB"))
        assert (await a.put("wide", {"id": "1"}, values)).events == 1
        await mesh.wait_synced()
        assert (await b.get("wide", {"id": "1"})).columns == values


async def test_a_row_keeps_its_earlier_version_while_content_is_missing_and_others_sync():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await ours.upsert(Note("1", "first", b"small"))
        await mesh.wait_synced()
        await b.set_config({"blob_quota_mib": 1})
        await ours.patch("1", title="second", data=data(1))
        await ours.patch("1", title="third")
        await ours.upsert(Note("2", data=data(1)))
        await ours.upsert(Note("3", "plain"))
        await eventually(lambda: theirs.get("3"))
        assert [await theirs.get(key) for key in "12"] == [Note("1", "first", b"small"), None]
        with pytest.raises(BehindError, match="quota"):
            await b.wait_synced(timeout_s=0.3)
        with pytest.raises(BehindError, match=r"large items? to send"):
            await a.wait_synced(timeout_s=0.1)
        assert "blob-no-room" in await notice_kinds(b)
        await b.compact()
        assert (await b.check()).count == 0
        b = await mesh.restart(b)
        await b.set_config({"blob_quota_mib": 0})
        await mesh.wait_synced()
        (theirs,) = await notes(b)
        assert [await theirs.get(key) for key in "12"] == [Note("1", "third", data(1)), Note("2", data=data(1))]
        assert "blob-no-room" not in await notice_kinds(b)


@pytest.mark.parametrize("ending", ["replaced", "deleted", "written here"])
async def test_a_row_stops_waiting_for_a_value_that_no_longer_wins(ending):
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await ours.upsert(Note("1", "first"))
        await b.set_config({"blob_quota_mib": 1})
        await eventually(lambda: theirs.get("1"))
        await ours.patch("1", title="second", data=data(1))
        await rows_wait(b)
        if ending == "deleted":
            await ours.delete("1")
        else:
            await (ours if ending == "replaced" else theirs).patch("1", data=b"small")
        await rows_wait(b, 0)
        # After a local write, the waiting events are merged in a later transaction.
        await eventually(lambda: b.storage.read(lambda tx: not waiting_rows.exist(tx)))
        assert await theirs.get("1") == (None if ending == "deleted" else Note("1", "second", b"small"))
        if ending == "written here":  # this device never saw the value that it replaced
            (conflict,) = await b.conflicts()
            assert (conflict.column, conflict.theirs.kept) == ("data", False)
            await b.acknowledge_conflict(conflict.id)
        await mesh.wait_synced()


async def test_content_comes_from_any_member_and_survives_a_wrong_chunk(monkeypatch):
    async with LocalMesh("a", "b", "c") as mesh:
        a, b, c = mesh
        ours, _, theirs = await notes(a, b, c)
        await mesh.partition(c)
        await ours.upsert(Note("1", data=data(1)))
        await mesh.wait_synced()
        with monkeypatch.context() as patch:
            honest = parts.read_part
            patch.setattr(parts, "read_part", lambda tx, blob, part: honest(tx, blob, part)[:: -1 if part else 1])
            await mesh.partition(a, c)

            async def refused():
                return "blob-invalid" in await notice_kinds(c)

            await eventually(refused)
        assert (await theirs.get("1"), await chunks(c)) == (None, 0)
        await mesh.partition(b, c)
        await mesh.wait_synced()
        assert (await theirs.get("1")).data == data(1)


async def test_a_download_resumes_where_it_stopped(monkeypatch):
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, _ = await notes(a, b)
        with monkeypatch.context() as patch:
            honest = parts.read_part
            patch.setattr(parts, "read_part", lambda tx, blob, part: honest(tx, blob, part) if part < 3 else b"")
            await ours.upsert(Note("1", data=data(1, 3 * MIB)))

            async def halfway():
                return await chunks(b) == 2

            await eventually(halfway)
            # Only b dials, because a chunk is sent again if a second connection replaces the first.
            a._network.settings = replace(a._network.settings, may_dial=lambda _address: False)
            b, sent = await mesh.restart(b), a.storage.meter.blob_bytes_sent
        await mesh.wait_synced()
        assert (await b.get("notes", {"id": "1"})).columns["data"] == data(1, 3 * MIB)
        assert a.storage.meter.blob_bytes_sent - sent == MIB


async def test_a_full_disk_holds_back_only_the_large_value(monkeypatch):
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        monkeypatch.setattr(parts, "FREE_DISK_BYTES", 2**60)
        await ours.upsert(Note("1", data=data(1)))
        await ours.upsert(Note("2"))
        await eventually(lambda: theirs.get("2"))
        with pytest.raises(BehindError, match="disk is full"):
            await b.wait_synced(timeout_s=0.3)
        monkeypatch.undo()
        await mesh.wait_synced()
        assert (await theirs.get("1")).data == data(1)


async def test_a_chunk_that_sqlite_has_no_room_for_holds_back_only_its_row():
    def allow_pages(more, _context, tx):
        (pages,) = tx.execute("PRAGMA page_count").fetchone()
        tx.execute(f"PRAGMA max_page_count = {pages + more}")

    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await b.storage.transact(partial(allow_pages, 400))  # enough for one chunk
        await ours.upsert(Note("1", data=data(1, 3 * MIB)))

        async def reported():
            return "disk is full" in (await b.status()).blobs.problem

        await eventually(reported)
        await ours.upsert(Note("2"))
        await eventually(lambda: theirs.get("2"))
        assert (await chunks(b), await theirs.get("1")) == (1, None)
        await b.storage.transact(partial(allow_pages, 10_000))
        await mesh.wait_synced()
        assert (await theirs.get("1")).data == data(1, 3 * MIB)


async def test_a_write_past_the_limit_or_the_quota_is_refused(monkeypatch):
    async with LocalMesh("a", blob_quota_mib=2) as mesh:
        (ours,) = await notes(*mesh)
        await ours.upsert(Note("1", data=data(1)))
        await ours.upsert(Note("2", data=data(1)))
        with pytest.raises(NoRoomError, match="blob_quota_mib"):
            await ours.upsert(Note("3", data=data(2)))
        monkeypatch.setattr(event, "VALUE_BYTES", LARGE - 1)
        with pytest.raises(UsageError, match="exceeds the limit"):
            await ours.upsert(Note("3", data=data(1)))
        assert await ours.get("3") is None


async def test_history_revert_conflicts_and_collection():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await mesh.partition()
        first = await ours.upsert(Note("1", data=data(1)))
        await later_than(first)
        await ours.patch("1", data=data(2))
        await mesh.heal()
        await mesh.wait_synced()
        (entry,) = (await b.history("notes", {"id": "1"}, limit=1)).entries
        assert [(each.old, each.new) for each in entry.changes] == [(data(1), data(2))]
        await b.revert("notes", to_ms=first.hlc[0])
        await mesh.wait_synced()
        assert (await ours.get("1")).data == data(1)

        await mesh.partition()
        await ours.patch("1", data=data(3))
        await theirs.patch("1", data=data(4))
        await mesh.heal()
        await mesh.wait_synced()
        (conflict,) = await a.conflicts()
        assert (conflict.ours.value, conflict.theirs.value) == (data(3), data(4))
        await a.resolve_conflict(conflict.id, prefer="a")
        await mesh.wait_synced()
        assert (await theirs.get("1")).data == data(3)
        await b.compact()
        assert await chunks(b) == 2
        await b.evict("notes", before_ms=wall_ms(), everything=True)
        assert (await chunks(b), (await b.check()).count) == (2, 0)


async def test_retiring_the_author_restores_the_earlier_value_and_ends_the_wait(monkeypatch):
    async with LocalMesh("a", "b", "c") as mesh:
        a, b, _ = mesh
        ours, theirs = await notes(a, b)
        first = await ours.upsert(Note("1", data=data(1)))
        await mesh.wait_synced()
        await later_than(first)
        await theirs.patch("1", data=data(2))
        await mesh.wait_synced()
        await a.compact()  # only the others have the earlier content now
        await a.set_config({"blob_quota_mib": 1})
        await theirs.upsert(Note("2", data=data(3)))
        await rows_wait(a)
        await a.retire("b", at_ms=first.hlc[0])
        await rows_wait(a, 0)
        assert [await ours.get(key) for key in "12"] == [None, None]

        async def arrived():
            return await sql(a, f"SELECT 1 FROM meshnode_blobs WHERE hash = x'{earlier}' AND NOT missing")

        earlier = LargeValue.of(data(1)).blob.hash.hex()
        with monkeypatch.context() as patch:
            patch.setattr(deferred_merges, "step", lambda _context, _tx: False)
            await a.set_config({"blob_quota_mib": 0})
            await eventually(arrived)
            with pytest.raises(BehindError, match="not in their rows yet"):
                await a.wait_synced("c", timeout_s=0.3)
        await ours.upsert(Note("3"))  # wakes the writer
        await a.wait_synced("c")
        assert [await ours.get(key) for key in "12"] == [Note("1", data=data(1)), None]
        await a.compact()
        assert await sql(a, "SELECT size FROM meshnode_blobs") == [(LARGE,)]


async def test_a_column_added_later_and_a_merged_mesh_get_their_large_values():
    async with LocalMesh(auto_create_tables=False) as mesh:
        a, b = mesh
        await b.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        c = await mesh.add("c", paired=False)
        (ours,) = await notes(c)
        await ours.upsert(Note("1", data=data(1)))
        await c.join((await a.invite()).invite)
        await mesh.heal()
        await mesh.wait_synced()
        await b.alter_table("notes", add_columns={"data": "BLOB"})
        assert (await b.get("notes", {"id": "1"})).columns["data"] == data(1)


@pytest.mark.parametrize("kind", ["csv", "json"])
async def test_export_and_import(kind, tmp_path):
    async with LocalMesh("a") as mesh:
        (a,) = mesh
        (ours,), row = await notes(a), Note("1", data=data(1, 4 * MIB + 1), text=f'"{"x" * 99}"\n' * 12_000)
        await ours.upsert(row)
        _ = [step async for step in a.export_table("notes", tmp_path / f"notes.{kind}")]
        await ours.delete("1")
        _ = [step async for step in a.import_table("notes", tmp_path / f"notes.{kind}")]
        assert await ours.get("1") == row
