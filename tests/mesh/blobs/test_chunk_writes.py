"""When chunks reach the disk, and how they share the writer with rows."""

import threading

import pytest
from support.blobs import Note, chunks, data, eventually, notes

from meshnode import NoRoomError
from meshnode.codec.digest import blake3_256
from meshnode.limits import MIB
from meshnode.mesh.blobs import parts
from meshnode.mesh.blobs.upload import write_part_untrusted
from meshnode.model.blobs import LargeValue, split_chunks
from meshnode.store.blobs import content
from meshnode.testing import LocalMesh

NORMAL, FULL = 1, 2


@pytest.mark.slow
async def test_only_the_commit_that_completes_a_download_waits_for_the_disk(monkeypatch):
    store, levels, wal_sizes = parts.store_part_untrusted, [], []

    def observed(peer, blob, part, chunk, context, tx):
        levels.append(tx.execute("PRAGMA synchronous").fetchone()[0])
        wal_sizes.append(context.db.path.with_name(f"{context.db.path.name}-wal").stat().st_size)
        store(peer, blob, part, chunk, context, tx)

    monkeypatch.setattr(parts, "store_part_untrusted", observed)
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, _ = await notes(a, b)
        await ours.upsert(Note("1", file=await a.add_attachment(data(1, 6 * MIB))))
        await mesh.wait_synced()
        assert levels == [FULL, *[NORMAL] * 5, FULL]
        assert wal_sizes[-1] - wal_sizes[0] < 4 * MIB
        for node in mesh:
            assert await node.storage.transact(lambda _, tx: tx.execute("PRAGMA synchronous").fetchone()) == (FULL,)


async def test_a_download_stops_when_the_disk_fills_up_and_is_retried_without_the_writer(monkeypatch):
    store, plan, record, steps = parts.store_part_untrusted, parts.missing_parts, parts.record_failure, []

    def fill_disk(peer, blob, part, chunk, context, tx):
        store(peer, blob, part, chunk, context, tx)
        if part == 1:
            monkeypatch.setattr(parts, "FREE_DISK_BYTES", 2**60)

    def planned(context, tx, **arguments):
        steps.append(threading.current_thread().name)
        return plan(context, tx, **arguments)

    def recorded(*arguments):
        steps.append("recorded")
        record(*arguments)

    async def was_retried():
        return len(steps) > 4 or await chunks(b) == 2

    for name, replacement in (
        ("store_part_untrusted", fill_disk),
        ("missing_parts", planned),
        ("record_failure", recorded),
    ):
        monkeypatch.setattr(parts, name, replacement)
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, _ = await notes(a, b)
        await ours.upsert(Note("1", data=data(1)))
        await eventually(was_retried)
        assert await chunks(b) == 1
        assert [each for each in steps if "reader" not in each] == ["recorded"]


async def test_two_downloads_that_start_together_stay_within_the_quota():
    async with LocalMesh("a", blob_quota_mib=2) as mesh:
        (a,) = mesh
        blobs = {LargeValue.of(each).blob: b"".join(map(blake3_256, split_chunks(each))) for each in map(data, (1, 2))}
        await a.storage.transact(lambda _, tx: [content.expect(tx, blob) for blob in blobs])
        first, second = (write_part_untrusted(a.storage, bytes(16), blob, 0, blobs[blob]) for blob in blobs)
        await first
        with pytest.raises(NoRoomError, match="quota"):
            await second
