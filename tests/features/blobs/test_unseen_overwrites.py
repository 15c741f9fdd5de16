"""A device that could not show a large value never replaces it silently."""

import pytest
from support.blobs import Note, data, notes

from meshnode.engine.conflicts.ack_tracking import confirm_possible
from meshnode.engine.delivery.outbox import stream_of
from meshnode.features.replication import network
from meshnode.store.delivery import ack_history
from meshnode.testing import LocalMesh
from meshnode.wire.frames import FEATURE_BLOBS, FEATURES
from meshnode.wire.stream_state import PATH


def repeat_acks(context, tx, peer):
    """Judge the conflicts as if the acks had arrived only after a relay had brought the writes."""
    stream = stream_of(context, tx, peer, PATH)
    confirm_possible(context, tx, stream, ack_history.of_peer(tx, stream.no))


@pytest.mark.slow
async def test_an_overwrite_and_a_delete_from_before_an_upgrade_are_conflicts_that_outlast_compaction(monkeypatch):
    monkeypatch.setattr(network, "FEATURES", tuple(each for each in FEATURES if each != FEATURE_BLOBS))
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        for key in (1, 2):
            await ours.upsert(Note(str(key)))
            await a.wait_synced()
            await ours.patch(str(key), data=data(key))
        await a.wait_synced()
        await mesh.partition()
        await theirs.patch("1", data=b"small")
        await theirs.delete("2")
        monkeypatch.undo()
        await mesh.heal()
        await mesh.wait_synced()
        assert {each.column for each in await a.conflicts()} == {"data", None}
        await a.storage.transact(lambda context, tx: repeat_acks(context, tx, b.storage.engine.context.site))
        await a.compact()
        conflicts = await a.conflicts()
        assert len(conflicts) == 2
        for each in conflicts:
            await a.resolve_conflict(each.id, prefer="a")
        await mesh.wait_synced()
        assert [(await theirs.get(key)).data for key in "12"] == [data(1), data(2)]
        await theirs.upsert(Note("1"))  # now it has seen the value
        await mesh.wait_synced()
        assert await a.conflicts() == []
