"""A blob transfer pauses until rows are delivered, but only for a bounded share of the time."""

import asyncio

import pytest
from support.blobs import Note, data, notes
from support.nodes import PATIENCE_S

from meshnode.limits import MIB
from meshnode.mesh.blobs import streams
from meshnode.mesh.blobs.streams import Pacer
from meshnode.testing import LocalMesh
from meshnode.util.tasks import ChangeNotifier


async def is_paused(pausing):
    for _ in range(5):
        await asyncio.sleep(0)
    return not pausing.done()


@pytest.fixture
async def clock(monkeypatch):
    """Stop the event loop's clock. The test moves it by changing the list's item."""
    now = [asyncio.get_running_loop().time()]
    with monkeypatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "time", lambda: now[0])
        yield now


async def test_a_pause_lasts_until_the_rows_are_delivered(clock):
    changed, rows = ChangeNotifier(), []
    pacer = Pacer(changed, lambda: not rows)
    assert not await is_paused(asyncio.ensure_future(pacer.pause_for_rows()))
    rows.append("row")
    pausing = asyncio.ensure_future(pacer.pause_for_rows())
    changed.notify()
    assert await is_paused(pausing)
    rows.clear()
    changed.notify()
    assert not await is_paused(pausing)


async def test_constant_writes_leave_three_quarters_of_the_time_to_the_transfer(clock):
    pacer, paused, pausing = Pacer(ChangeNotifier(), lambda: False), 0, None
    for _ in range(400):
        if pausing is None or pausing.done():
            pausing = asyncio.ensure_future(pacer.pause_for_rows())
        paused += await is_paused(pausing)
        clock[0] += streams.LONGEST_PAUSE_S / 20
    assert paused == pytest.approx(100, abs=10)


@pytest.mark.slow
async def test_both_ends_of_a_transfer_are_paced_by_their_own_rows(monkeypatch):
    pacers, pause = set(), Pacer.pause_for_rows
    monkeypatch.setattr(Pacer, "pause_for_rows", lambda pacer: pacers.add(pacer) or pause(pacer))
    async with LocalMesh() as mesh:
        ours, theirs = await notes(*mesh)
        await ours.upsert(Note("1", data=data(1, 3 * MIB)))
        await mesh.wait_synced()
        assert len(pacers) == 2
        for node, table in zip(mesh, (ours, theirs), strict=True):
            (pacer,) = (each for each in pacers if each._changed is node.storage.changed)
            await table.upsert(Note(node.storage.engine.context.site.hex()))
            assert not pacer._rows_delivered()
            async with asyncio.timeout(PATIENCE_S):
                await node.storage.changed.until(pacer._rows_delivered)
