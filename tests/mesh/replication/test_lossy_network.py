"""Two nodes sync despite packet loss, delay and NAT rebinding (protocol §7)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
from support.nodes import TABLE, free_port, linked, loopback, note, pair_of_homes, until
from support.relay import Conditions, Relay, relay

from meshnode import Node

pytestmark = pytest.mark.slow

EVENTS = 2000  # size of the bulk load
LIVE = 20  # concurrent writes on the other node


@asynccontextmanager
async def through_relay(folder: Path, conditions: Conditions) -> AsyncIterator[tuple[Node, Node, Relay]]:
    """Run a dialer and an acceptor connected through the relay."""
    homes = await pair_of_homes(folder, [free_port(), free_port()])
    port = free_port()
    async with (
        relay(port, conditions) as between,
        Node(homes[0], config=loopback(port=port, name="a")) as acceptor,
        Node(homes[1], config=loopback(between.port, name="b")) as dialer,
    ):
        await linked(dialer, acceptor)
        await linked(acceptor, dialer)
        yield dialer, acceptor, between


async def equal(one: Node, other: Node) -> bool:
    return await one.digest() == await other.digest()


async def has(node: Node, key: str) -> bool:
    return await node.get(TABLE, {"id": key}) is not None


async def test_sync_survives_5_percent_loss_and_50_ms_delay(tmp_path: Path) -> None:
    async with through_relay(tmp_path, Conditions(loss=0.05, delay_s=0.05, carries=1472)) as (
        dialer,
        acceptor,
        between,
    ):
        links = [next(iter(node._network._transports.links())) for node in (dialer, acceptor)]  # type: ignore[union-attr]
        await acceptor.import_rows(TABLE, [note(number) for number in range(EVENTS)])
        for number in range(LIVE):
            await dialer.put(TABLE, {"id": f"live {number}"}, {"title": "meanwhile"})
            await asyncio.sleep(0.02)
        await until(acceptor, partial(has, acceptor, f"live {LIVE - 1}"))
        await until(dialer, partial(equal, dialer, acceptor))
        assert between.lost > 10
        assert all(link.live and not link.closed for link in links), "no link died of it"


async def test_a_connection_survives_nat_rebinding(tmp_path: Path) -> None:
    async with through_relay(tmp_path, Conditions(delay_s=0.005)) as (dialer, acceptor, between):
        (link,) = acceptor._network._transports.links()  # type: ignore[union-attr]
        assert link.remote_address == f"127.0.0.1:{between.back_port}"
        await between.rebind()
        await dialer.put(TABLE, {"id": "after"}, {"title": "from behind"})
        await until(acceptor, partial(has, acceptor, "after"))
        await acceptor.put(TABLE, {"id": "back"}, {"title": "to behind"})
        await until(dialer, partial(has, dialer, "back"))
        assert link.live
        assert link.remote_address == f"127.0.0.1:{between.back_port}"
        assert [peer.address for peer in await acceptor.peers()] == [link.remote_address]
