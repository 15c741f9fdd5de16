"""Sync resumes after an address change under load, and works with a small MTU (protocol §7).

Keep-alives and the idle timeout are put out of reach, so recovery cannot rely on them. The timers that it does use are
tested in virtual time, in `test_liveness_probe.py` and `test_replaced_links.py`.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
from support.lan import Lan
from support.nodes import PATIENCE_S, TABLE, free_port, linked, loopback, note, pair_of_homes, until

from meshnode import Config, Node
from meshnode.mesh.discovery.peer_discovery import PeerDiscovery
from meshnode.mesh.replication import network
from meshnode.net.host.adapters import selection
from meshnode.net.host.interfaces import Selection
from meshnode.net.transport.link import Link

pytestmark = pytest.mark.needs("root", "ip", "tc")

PORT = 4747
ROWS = 20  # per batch, written every 50 ms on each side


@asynccontextmanager
async def pair(
    lan: Lan, folder: Path, smaller_dials: bool, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[Node, Node]]:
    """Run a dialer and an acceptor in this process, each in its own host and without mDNS."""
    homes = await pair_of_homes(folder, [free_port(), free_port()])
    sites = [await site_of(home) for home in homes]
    dialer = (0 if sites[0] < sites[1] else 1) if smaller_dials else (0 if sites[0] > sites[1] else 1)
    configs = [
        Config(
            name=home.name,
            port=PORT,
            mdns_enabled=False,
            peers=[f"{lan.address(1 - host)}:{PORT}"] * (host == dialer),
        )
        for host, home in enumerate(homes)
    ]
    hosts = {home.name: host for host, home in enumerate(homes)}

    def scan(finder: PeerDiscovery) -> Selection:
        with lan.inside(hosts[finder._settings.name]):
            return selection()

    monkeypatch.setattr(PeerDiscovery, "_scan", scan)
    without_timeouts = partial(network.EndpointConfig, keep_alive_s=5 * PATIENCE_S, silence_s=15 * PATIENCE_S)
    monkeypatch.setattr(network, "EndpointConfig", without_timeouts)
    async with AsyncExitStack() as stack:
        nodes = []
        for host, home in enumerate(homes):
            with lan.inside(host):
                nodes.append(await stack.enter_async_context(Node(home, config=configs[host])))
        await linked(nodes[0], nodes[1])
        yield nodes[dialer], nodes[1 - dialer]


async def site_of(home: Path) -> str:
    async with Node(home, config=loopback(name=home.name)) as node:
        return (await node.status()).site


async def write_on(node: Node, written: list[int], start: int) -> None:
    """Write batches until cancelled, recording the first key of each in `written`."""
    for first in range(start, start + 500_000, ROWS):
        await node.import_rows(TABLE, [note(first + row) for row in range(ROWS)])
        written.append(first)
        await asyncio.sleep(0.05)


async def has(node: Node, key: int) -> bool:
    return await node.get(TABLE, {"id": f"n{key:06}"}) is not None


@pytest.mark.parametrize(
    ("moves", "smaller_dials"),
    [("dialer", True), ("acceptor", True), ("acceptor", False)],
    ids=["dialer", "acceptor-smaller-dialed", "acceptor-larger-dialed"],
)
async def test_sync_survives_an_address_change_under_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, moves: str, smaller_dials: bool
) -> None:
    with Lan(2) as lan:
        async with pair(lan, tmp_path, smaller_dials, monkeypatch) as nodes, AsyncExitStack() as stack:
            mover, still = nodes if moves == "dialer" else reversed(nodes)
            written: dict[Node, list[int]] = {mover: [], still: []}
            for node, first in ((mover, 0), (still, 500_000)):
                stack.push_async_callback(cancelled, asyncio.create_task(write_on(node, written[node], first)))
            await until(mover, lambda: has(mover, 500_000))
            await until(still, lambda: has(still, 0))
            lan.readdress(0 if (await mover.status()).name == "a" else 1, "10.47.0.77/24")
            for node, other in ((mover, still), (still, mover)):  # new writes replicate in both directions
                key = written[node][-1] + ROWS
                await until(other, partial(has, other, key))
            await until(still, partial(shown, still, f"10.47.0.77:{PORT}"))


async def test_sync_works_with_an_mtu_of_1280(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The path MTU drops under load, as with a new tunnel, while the interface MTUs stay larger."""
    with Lan(2) as lan:
        async with pair(lan, tmp_path, True, monkeypatch) as nodes, AsyncExitStack() as stack:
            one, other = nodes
            for node in nodes:  # a virtual bridge lets a burst of segments past its MTU
                assert node._network is not None
                node._network._transports.quic._socket._segmentation.sends = False
            written: list[int] = []
            stack.push_async_callback(cancelled, asyncio.create_task(write_on(one, written, 0)))
            await until(one, partial(sized, one, 1452))
            await until(other, partial(has, other, 0))
            lan.narrow(0, 1280)
            await until(other, partial(has, other, written[-1] + ROWS))
            await until(one, partial(sized, one, 1200))
            assert [link.live for link in (*links(one), *links(other))] == [True, True]
            lan.narrow(0, 1420)
            for link in (*links(one), *links(other)):  # like the search a minute later, or on a new path
                link.connection.rerouted()
            await until(one, partial(sized, one, 1300))
            await until(other, partial(has, other, written[-1] + ROWS))


async def sized(node: Node, size: int) -> bool:
    return [link.connection.quic.datagram_bytes for link in links(node)] == [size]


def links(node: Node) -> list[Link]:
    assert node._network is not None
    return node._network._transports.links()


async def shown(node: Node, address: str) -> bool:
    return [peer.address for peer in await node.peers()] == [address]


async def cancelled(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task
