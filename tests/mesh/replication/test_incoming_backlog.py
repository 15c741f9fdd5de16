"""A receiver learns how much of a large transfer is left (feature `backlog`)."""

import asyncio
import threading

import pytest
from support.nodes import PATIENCE_S, TABLE, add_notes, free_port, loopback, note, pair_of_homes

from meshnode import Node
from meshnode.engine.delivery import outbox
from meshnode.limits import BATCH_EVENTS
from meshnode.sync.sender import Sender
from meshnode.testing import LocalMesh
from meshnode.testing.cluster import Cluster


@pytest.mark.slow
async def test_the_receiver_sees_the_backlog_until_it_has_arrived(tmp_path):
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with Node(homes[0], config=loopback(port=ports[0], name="a")) as a:
        for start in range(0, 3000, 1000):
            await a.import_rows(TABLE, [note(number) for number in range(start, start + 1000)])
        async with Node(homes[1], config=loopback(ports[0], port=ports[1], name="b")) as b, asyncio.timeout(PATIENCE_S):
            while not (first := (await b.peers())[0].incoming):
                pass
            assert first <= 3000
            await a.wait_synced(timeout_s=PATIENCE_S)
            while (await b.peers())[0].incoming:
                pass
            assert (await b.status()).rows == 3000


@pytest.mark.slow
async def test_the_backlog_is_announced_without_waiting_for_the_first_frame(monkeypatch):
    announced, advance = threading.Event(), outbox.advance

    def slow_advance(context, *arguments, **named):
        assert context.site != a.storage.engine.context.site or announced.wait(PATIENCE_S)
        return advance(context, *arguments, **named)

    # If both dialed, one connection could block the writer and then give way to the other, whose hello needs it.
    may_dial = Cluster._may_dial
    monkeypatch.setattr(Cluster, "_may_dial", lambda self, name, address: name == "b" and may_dial(self, name, address))
    async with LocalMesh() as mesh:
        a, b = mesh
        await add_notes(a, b)
        await mesh.partition()
        await a.import_rows(TABLE, [note(number) for number in range(BATCH_EVENTS + 1)])
        monkeypatch.setattr(outbox, "advance", slow_advance)
        monkeypatch.setattr(b.storage, "expect_events", lambda _count: announced.set())
        await mesh.heal()
        await mesh.wait_synced()
        assert announced.is_set()


@pytest.mark.parametrize("suspend", [lambda sender: sender.set_paused(True, 0), Sender.stop], ids=["held", "stopped"])
def test_a_suspended_stream_has_no_transfer_to_announce(suspend):
    sender = Sender(None, (), offers_first=True)
    sender.hello_received(None, 0)
    assert sender.is_sending
    suspend(sender)
    assert not sender.is_sending
