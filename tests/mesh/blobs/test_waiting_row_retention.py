"""A row that waits for content gives up its replaced values, and history leaves room for its current one."""

import pytest
from support.blobs import LARGE, Note, chunks, data, eventually, later_than, notes, rows_wait, sql

from meshnode.limits import MIB
from meshnode.runtime.storage import wall_ms
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("command", ["compact", "evict", "evict --all"])
async def test_dropping_history_makes_room_for_the_value_that_a_row_waits_for(command):
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await b.set_config({"blob_quota_mib": 3})
        for version in (1, 2):
            await ours.upsert(Note("1", "first", data(version)))
            await mesh.wait_synced()
        await ours.patch("1", data=data(3))
        await later_than(await ours.patch("1", title="last"))

        async def has_every_event():
            return (await b.status()).events == (await a.status()).events

        await eventually(has_every_event)
        await mesh.partition()
        if command == "compact":
            await b.compact()
        else:
            await b.evict("notes", before_ms=wall_ms(), everything=command == "evict --all")
        assert (await theirs.get("1"), await chunks(b)) == (Note("1", "first", data(2)), 2)
        await mesh.heal()
        await mesh.wait_synced()
        assert await theirs.get("1") == Note("1", "last", data(3))
        assert (await b.check()).count == 0


async def test_a_waiting_value_that_was_replaced_is_dropped_and_its_time_is_uncertain():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await ours.upsert(Note("1", "first"))
        await mesh.wait_synced()
        await b.set_config({"blob_quota_mib": 1})
        await later_than(replaced := await ours.patch("1", data=data(1)))
        await ours.patch("1", data=data(2))
        await ours.upsert(Note("2"))
        await eventually(lambda: theirs.get("2"))
        assert (await b.compact()).events == 1
        assert await sql(b, "SELECT size FROM meshnode_blobs") == [(LARGE,)]
        (page,) = [each async for each in b.find_rows("notes", at_ms=replaced.hlc[0])]
        assert page.uncertain == [0]
        await b.set_config({"blob_quota_mib": 0})
        await mesh.wait_synced()
        assert await theirs.get("1") == Note("1", "first", data(2))


async def test_history_does_not_take_the_room_of_a_current_value():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await b.set_config({"blob_quota_mib": 3})
        await mesh.wait_synced()
        await mesh.partition()
        await ours.upsert(Note("1", file=await a.add_attachment(data(1, 2 * MIB))))
        await ours.upsert(Note("2", file=await a.add_attachment(data(2))))  # newer, so it would be downloaded first
        await ours.patch("2", file=None)
        await ours.upsert(Note("3", data=data(3, 4 * MIB)))  # can never fit, so no room is kept for it
        await mesh.heal()

        async def has_tried_all():
            return await sql(b, "SELECT count(*) FROM meshnode_blobs WHERE NOT missing OR problem <> ''") == [(3,)]

        await eventually(has_tried_all)
        await rows_wait(b)
        assert await sql(b, "SELECT size FROM meshnode_blobs WHERE NOT missing") == [(2 * MIB,)]
        assert await theirs.get("2") == Note("2")
