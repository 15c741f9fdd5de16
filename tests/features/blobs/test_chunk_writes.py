"""When chunks reach the disk, and how they share the writer with rows."""

from support.blobs import Note, data, notes

from meshnode.features.blobs import parts
from meshnode.limits import MIB
from meshnode.testing import LocalMesh

NORMAL, FULL = 1, 2


async def test_only_the_commit_that_completes_a_download_waits_for_the_disk(monkeypatch):
    store, levels, wal_sizes = parts.store_part_untrusted, [], []

    def observed(peer, blob, part, content, context, tx):
        levels.append(tx.execute("PRAGMA synchronous").fetchone()[0])
        wal_sizes.append(context.db.path.with_name(f"{context.db.path.name}-wal").stat().st_size)
        store(peer, blob, part, content, context, tx)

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
