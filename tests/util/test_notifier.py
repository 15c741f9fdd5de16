"""Waiting for a condition on a change notifier."""

import asyncio

import pytest

from meshnode.util.tasks import ChangeNotifier


async def test_until_returns_after_the_first_ring_at_which_the_condition_holds():
    notifier, state = ChangeNotifier(), []
    waiting = asyncio.ensure_future(notifier.until(lambda: len(state) == 2))
    for _ in range(2):
        await asyncio.sleep(0)
        assert not waiting.done()
        state.append(1)
        notifier.notify()
    await waiting


async def test_until_keeps_waiting_if_the_condition_stops_holding_before_the_task_runs():
    notifier, state = ChangeNotifier(), []
    waiting = asyncio.ensure_future(notifier.until(lambda: bool(state)))
    await asyncio.sleep(0)
    state.append(1)
    notifier.notify()
    state.clear()
    await asyncio.sleep(0)
    assert not waiting.done()
    state.append(1)
    notifier.notify()
    await waiting


async def test_a_failing_or_cancelled_waiter_does_not_disturb_the_others():
    notifier, state = ChangeNotifier(), [1]
    failing, cancelled, other = (
        asyncio.ensure_future(notifier.until(condition))
        for condition in (lambda: state[0] == 2, lambda: not state, lambda: not state)
    )
    await asyncio.sleep(0)
    cancelled.cancel()
    state.clear()
    notifier.notify()
    await other
    with pytest.raises(IndexError):
        await failing
