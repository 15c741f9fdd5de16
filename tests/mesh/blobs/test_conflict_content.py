"""The content that an open conflict needs outlasts retention on every device."""

import pytest
from support.blobs import Note, chunks, data, eventually, later_than, notes, notice_kinds, read, rows_wait

from meshnode import BehindError
from meshnode.engine.apply.local_changes import CURRENT, LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.mesh.blobs import outgoing
from meshnode.mesh.progress import report_store
from meshnode.mesh.progress.report_jobs import _own_report
from meshnode.mesh.retention import history_limit
from meshnode.model.blobs import LargeValue, blob_of
from meshnode.model.policy import DAY_MS
from meshnode.runtime.storage import wall_ms
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.testing import LocalMesh
from meshnode.wire.blob_frames import Holding

pytestmark = pytest.mark.slow


async def compact(node):
    await node.compact()


async def evict(node):
    await node.evict("notes", before_ms=wall_ms(), everything=True)


async def limit_history(node):
    await node.set_config({"history_days": 1})
    assert await history_limit.compact_if_due(node.storage, node._mesh, wall_ms() + 2 * DAY_MS)


async def needs(node, blob):
    (answer,) = await node.storage.read(lambda tx: outgoing.holdings(tx, [blob], TableFilter.read(tx, PeerFilter(), 0)))
    return Holding.NEEDS in Holding(answer)


async def exchanged_events(*nodes):
    async def acknowledged():
        peers = [peer for node in nodes for peer in await node.peers()]
        return not any(peer.behind for peer in peers)

    await eventually(acknowledged)


async def stall(mesh, **cells):
    """Leave b without room for a's next write to a row, and acknowledge it. Return the two tables."""
    a, b = mesh
    ours, theirs = await notes(a, b)
    await ours.upsert(Note("1", "first", b"small"))
    await mesh.wait_synced()
    await b.set_config({"blob_quota_mib": 1})
    await ours.patch("1", **cells)
    await rows_wait(b)

    async def has_given_up():
        return (await b.status()).blobs.problem

    await eventually(has_given_up)
    await exchanged_events(a, b)
    return ours, theirs


async def choose_author(mesh):
    _, b = mesh
    await b.set_config({"blob_quota_mib": 0})
    await mesh.wait_synced()
    for conflict in await b.conflicts():
        await b.resolve_conflict(conflict.id, prefer="a")
    await mesh.wait_synced()


@pytest.mark.parametrize("drop", [compact, evict, limit_history])
@pytest.mark.parametrize("write", ["overwrite", "delete"])
async def test_a_value_that_was_replaced_before_it_arrived_can_be_chosen(drop, write):
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await stall(mesh, data=data(1))
        await (theirs.delete("1") if write == "delete" else theirs.patch("1", data=b"mine"))
        await rows_wait(b, 0)
        await exchanged_events(a, b)
        for node in (a, a, b) if drop is compact else (a,):  # the second pass must still know of b's write
            await drop(node)
        assert await chunks(a) == 2
        await choose_author(mesh)
        assert await ours.get("1") == Note("1", "first", data(1))


async def overwrite_while_away(mesh):
    """Let b overwrite a value that it lacks, while a replaces that value too."""
    _, b = mesh
    ours, theirs = await stall(mesh, data=data(1))
    await mesh.partition(b)
    await theirs.patch("1", data=b"mine")
    await ours.patch("1", data=b"replaced")
    return ours


@pytest.mark.parametrize("drop", [compact, evict, limit_history])
async def test_a_value_is_kept_for_an_absent_member_that_has_not_confirmed_it(drop):
    async with LocalMesh() as mesh:
        a, b = mesh
        await overwrite_while_away(mesh)
        await drop(a)
        assert await chunks(a) == 2
        await b.set_config({"blob_quota_mib": 0})
        await mesh.heal()
        await mesh.wait_synced()
        conflicts = await b.conflicts(everything=True)
        assert data(1) in [each.theirs.value for each in conflicts]


async def test_a_value_is_not_kept_for_an_absent_member_that_never_heard_of_it():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, _ = await notes(a, b)
        await mesh.wait_synced()
        await mesh.partition(b)
        await ours.upsert(Note("1", data=data(1)))
        await ours.patch("1", data=b"replaced")
        await a.compact()
        assert await chunks(a) == 0


async def test_wait_ends_with_a_notice_when_no_member_has_the_content_of_a_conflict():
    async with LocalMesh() as mesh:
        a, b = mesh
        _, theirs = await stall(mesh, data=data(1))
        await theirs.patch("1", data=b"mine")
        await rows_wait(b, 0)
        await exchanged_events(a, b)
        await a.storage.transact(lambda _, tx: tx.execute("DELETE FROM meshnode_blob_refs"))  # as older releases did
        await b.set_config({"blob_quota_mib": 0})
        await b.wait_synced()
        assert "blob-lost" in await notice_kinds(b)
        (conflict,) = await b.conflicts()
        assert (conflict.ours.kept, conflict.theirs.kept) == (True, False)


async def test_wait_covers_the_content_of_a_conflict_until_it_is_closed():
    async with LocalMesh() as mesh:
        a, b = mesh
        _, theirs = await stall(mesh, data=data(1))
        await theirs.patch("1", data=b"mine")
        await rows_wait(b, 0)
        await exchanged_events(a, b)
        assert await needs(b, LargeValue.of(data(1)).blob)
        with pytest.raises(BehindError, match="quota"):
            await b.wait_synced(timeout_s=0.1)
        (conflict,) = await b.conflicts()
        await b.resolve_conflict(conflict.id, prefer="b")
        await mesh.wait_synced()
        await a.compact()
        assert await chunks(a) == 0


async def test_a_value_is_needed_while_its_row_waits_for_another():
    async with LocalMesh() as mesh:
        a, b = mesh
        text = data(2).hex()
        ours, theirs = await stall(mesh, data=data(1), text=text)
        await theirs.patch("1", data=b"mine")
        await exchanged_events(a, b)
        for node in (a, b):
            await node.compact()
        await choose_author(mesh)
        assert await ours.get("1") == Note("1", "first", data(1), text)


async def test_an_on_demand_attachment_that_was_replaced_while_its_row_waited():
    async with LocalMesh(attachments_on_demand=["main.notes"]) as mesh:
        a, b = mesh
        file = await a.add_attachment(b"file")
        ours, theirs = await stall(mesh, data=data(1), file=file)
        assert await needs(b, blob_of(file))
        await theirs.patch("1", file=await b.add_attachment(b"mine"))
        await exchanged_events(a, b)
        await a.compact()
        await choose_author(mesh)
        assert await read(b, (await ours.get("1")).file, timeout_s=5) == b"file"


async def test_an_on_demand_device_keeps_an_attachment_whose_author_has_closed_the_conflict():
    async with LocalMesh(attachments_on_demand=["main.notes"]) as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await mesh.wait_synced()
        await b.set_config({"blob_quota_mib": 1})
        await mesh.partition()
        await later_than(await ours.upsert(Note("1", file=await a.add_attachment(data(1)))))
        await theirs.upsert(Note("1", file=await b.add_attachment(b"mine")))
        await mesh.heal()
        await eventually(a.conflicts)
        await eventually(b.conflicts)
        await a.acknowledge_conflict((await a.conflicts())[0].id)
        for node in (a, b):
            await node.compact()
        await choose_author(mesh)
        assert await read(b, (await ours.get("1")).file, timeout_s=5) == data(1)


async def test_a_report_through_a_relay_lets_the_author_drop_a_replaced_value():
    async with LocalMesh("a", "relay", "far") as mesh:
        a, relay, far = mesh
        ours, relayed, theirs = await notes(a, relay, far)
        await mesh.wait_synced()
        await mesh.partition(far)
        await ours.upsert(Note("1", data=data(1)))
        await a.wait_synced("relay")
        await mesh.partition(relay, far)
        await eventually(lambda: theirs.get("1"))
        await theirs.patch("1", data=b"small")

        def has_write(table):
            async def arrived():
                return (await table.get("1")).data == b"small"

            return arrived

        def has_report(node):
            async def arrived():
                stored = (await node.storage.read(report_store.read_all)).get(far.storage.engine.context.site)
                return stored and stored.signed.content == await far.storage.read(lambda tx: _own_report(tx, set()))

            return arrived

        await eventually(has_write(relayed))
        await eventually(has_report(relay))
        await mesh.partition(a, relay)
        await eventually(has_write(ours))
        await eventually(has_report(a))
        for conflict in await a.conflicts():
            await a.acknowledge_conflict(conflict.id)
        await a.compact()
        assert await chunks(a) == 0


async def test_a_conflict_outlasts_a_delete_while_the_winner_waits_for_the_value_of_a_new_column():
    async with LocalMesh(auto_create_tables=False) as mesh:
        a, b = mesh
        (ours,) = await notes(a)
        await b.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        await b.set_config({"blob_quota_mib": 1})
        await mesh.wait_synced()
        await mesh.partition(b)
        await later_than(await b.put("notes", {"id": "1"}, {"title": "lost"}))
        await ours.upsert(Note("1", "won", data(1)))
        await mesh.heal()
        await eventually(b.conflicts)
        await b.alter_table("notes", add_columns={"data": "BLOB"})
        await rows_wait(b)
        delete = LocalChange("main", "notes", {"id": "1"}, None, view=CURRENT)  # as an application's, in SQL
        await b.storage.transact(lambda context, tx: write_changes(context, tx, [delete]))
        assert {"title": "lost"} in [side.value for each in await b.conflicts() for side in (each.ours, each.theirs)]


async def test_a_conflict_with_a_delete_does_not_need_a_value_that_its_editor_has_replaced():
    async with LocalMesh() as mesh:
        a, b = mesh
        await notes(a, b)
        await a.put("notes", {"id": "1"}, {"title": "old"})
        await mesh.wait_synced()
        await mesh.partition()
        await b.put("notes", {"id": "1"}, {"title": "edited", "data": data(1)})
        await later_than(await b.put("notes", {"id": "1"}, {"data": data(2)}))
        await a.remove("notes", {"id": "1"})
        await mesh.heal()
        await mesh.wait_synced()
        for node in mesh:
            needed = await node.storage.read(lambda tx: [*map(ConflictNeeds(tx).blobs, ConflictNeeds(tx).open_rows())])
            assert needed == [{blob_of(LargeValue.of(data(2)))}]
