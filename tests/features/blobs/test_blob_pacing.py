"""A blob transfer pauses until rows are delivered, but only for a bounded share of the time."""

import asyncio

import pytest

from meshnode.features.blobs import pacing
from meshnode.features.blobs.pacing import Pacer
from meshnode.util.notifier import ChangeNotifier


async def is_paused(giving_way):
    for _ in range(5):
        await asyncio.sleep(0)
    return not giving_way.done()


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
    assert not await is_paused(asyncio.ensure_future(pacer.give_way()))
    rows.append("row")
    giving_way = asyncio.ensure_future(pacer.give_way())
    changed.ring()
    assert await is_paused(giving_way)
    rows.clear()
    changed.ring()
    assert not await is_paused(giving_way)


async def test_constant_writes_leave_three_quarters_of_the_time_to_the_transfer(clock):
    pacer, paused, giving_way = Pacer(ChangeNotifier(), lambda: False), 0, None
    for _ in range(400):
        if giving_way is None or giving_way.done():
            giving_way = asyncio.ensure_future(pacer.give_way())
        paused += await is_paused(giving_way)
        clock[0] += pacing.LONGEST_PAUSE_S / 20
    assert paused == pytest.approx(100, abs=10)
