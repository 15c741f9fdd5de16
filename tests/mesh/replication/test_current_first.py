"""Running nodes that receive current rows before their history."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest
from support.adopted_homes import add_peer, adopted_home, select
from support.damage import execute
from support.nodes import PATIENCE_S, TABLE, free_port, loopback, note, pair_of_homes, until
from support.waiting import moment

from meshnode import Node
from meshnode.admin.status.summary import progress_lines
from meshnode.engine.delivery import catch_up, staging
from meshnode.engine.delivery.staging import FrameStager
from meshnode.sync.send_window import SendWindow

pytestmark = pytest.mark.slow

ROWS = 20


@pytest.fixture
def gate(monkeypatch):
    """Let a catch-up send only `gate.events` of its state, three at a time, and its history once `gate.history`."""
    gate = SimpleNamespace(events=1000, history=False)
    state, new_events = FrameStager._state, FrameStager._new_events

    def stall(stager):
        stager._log_scan_pending = True
        return False

    def gated_state(stager):
        # Counting calls would be wrong: after a reconnect, the same events may be staged again.
        if stager._catch_up.sends_state and stager._catch_up._progress.sent >= gate.events:
            return stall(stager)
        return state(stager)

    def gated_events(stager):
        return stall(stager) if stager._catch_up.sends_history and not gate.history else new_events(stager)

    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    monkeypatch.setattr(staging, "LIVE_BACKLOG", 1000)
    monkeypatch.setattr(SendWindow, "events", 3)
    monkeypatch.setattr(FrameStager, "_state", gated_state)
    monkeypatch.setattr(FrameStager, "_new_events", gated_events)
    return gate


async def reach(node, phase, done=0):
    async def is_there():
        return any(each.phase == phase and each.done >= done for each in (await node.status()).catching_up)

    await until(node, is_there)
    return await node.status()


async def write_versions(node):
    """Write three versions of each row, and return a time at which the second was current."""
    for version in range(3):
        between = await moment()
        await node.import_rows(TABLE, [note(number, f"version {version}") for number in range(ROWS)])
    return between


async def past(node, at_ms):
    (page,) = [each async for each in node.find_rows(TABLE, at_ms=at_ms)]
    return {row.columns["title"] for row in page.rows}, " ".join(page.warnings)


async def test_status_wait_and_past_rows_tell_the_truth_in_each_phase(tmp_path, gate):
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with Node(homes[0], config=loopback(port=ports[0])) as a:
        between, gate.events = await write_versions(a), 6
        async with Node(homes[1], config=loopback(ports[0], port=ports[1])) as b:
            assert "30% of the current rows (6 of 20 changes)" in next(progress_lines(await reach(b, "state", 6), 0))
            gate.events = 1000
            assert ": 0% of history; the rows are current" in next(progress_lines(await reach(b, "history"), 0))
            assert await b.digest() == await a.digest()
            assert [(await node.wait(timeout_s=0)).complete for node in (a, b)] == [False, False]
            assert "have not all arrived" in (await past(b, between))[1]
            assert not (await b.history(TABLE, note(0).key)).entries[0].certain
            await b.revert(TABLE, to_ms=between)
            assert await b.digest() == await a.digest()
            gate.history = True
            assert (await b.wait(timeout_s=PATIENCE_S)).complete
            assert (await past(b, between), (await b.status()).catching_up) == (({"version 1"}, ""), [])


async def test_a_device_without_history_is_in_sync_and_says_what_it_lacks(tmp_path, gate):
    ports, gate.history = (free_port(), free_port()), True
    homes = await pair_of_homes(tmp_path, ports)
    async with Node(homes[0], config=loopback(port=ports[0])) as a:
        between = await write_versions(a)
        config = msgspec.structs.replace(loopback(ports[0], port=ports[1]), fetch_history=False)
        async with Node(homes[1], config=config) as b:
            for node in (a, b):
                assert (await node.wait(timeout_s=PATIENCE_S)).complete
            assert ((await b.status()).events, await b.digest()) == (ROWS, await a.digest())
            assert "left out changes" in (await past(b, between))[1]
            await b.revert(TABLE, to_ms=between)
            assert await b.digest() == await a.digest()
            assert not (await b.check()).differences


def test_an_adopted_file_shows_the_state_at_once_and_before_the_history(tmp_path, gate):
    gate.history = True
    home, source = adopted_home(tmp_path)
    peer, target = add_peer(home)
    everything, port = "SELECT * FROM items ORDER BY id", free_port()
    before = select(target, everything)

    async def run():
        async with Node(home, config=loopback(port=port)) as a:
            inserts = "".join(f"INSERT INTO items (label) VALUES ('item {number}');" for number in range(ROWS))
            for script in (
                inserts,
                "UPDATE items SET done = 1;",
                *(f"UPDATE items SET done = 2 WHERE id % 7 = {n};" for n in range(7)),
            ):
                execute(source, f"BEGIN; {script} COMMIT")
                await a.wait(timeout_s=0.05)
            gate.events, gate.history = 30, False
            async with Node(peer, config=loopback(port)) as b:
                await reach(b, "state", 30)  # includes whole transactions, but not the one that preceded them
                await b.wait(timeout_s=0.2)
                assert select(target, everything) == before
                gate.events = 1000

                async def is_current():
                    return select(target, everything) == select(source, everything)

                await until(b, is_current)
                assert [each.phase for each in (await b.status()).catching_up] == ["history"]
                gate.history = True
                assert (await b.wait(timeout_s=PATIENCE_S)).complete
                assert await is_current()
                assert await b.conflicts() == []

    asyncio.run(run())
