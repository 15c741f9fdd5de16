"""Tests that need the real iroh library. `test_over_iroh.py` runs them in a network namespace."""

import asyncio
import secrets
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from support.iroh_relay import Relay, answer_probe
from support.lan_mesh import eventually
from support.quic import ALICE, BOB, CAROL, MESH, PATIENCE_S, cut_off, station
from support.separate import invite, separate
from support.transport import TRANSPORT, IrohStation
from websockets.asyncio.server import serve

from meshnode.bench.plan import QUICK
from meshnode.bench.results import ratios
from meshnode.bench.runner import measure
from meshnode.errors import CloseCode, TransportError
from meshnode.mesh.discovery.dial_plans import DialPlans
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.model.iroh_address import IrohAddress
from meshnode.model.record import seal_binding
from meshnode.net.host.addresses import Address
from meshnode.net.iroh import library
from meshnode.net.transport import network_change
from meshnode.net.transport.config import ALPN_SYNC, IrohOptions
from meshnode.net.transport.interface import CloseInfo, Route
from meshnode.net.udp.datagram_socket import bind
from meshnode.util.private_files import write_private

assert TRANSPORT == "iroh"


@asynccontextmanager
async def on_both_transports():
    async with station(ALICE) as alice, station(CAROL) as carol:
        for each in (alice, carol):
            await each.endpoint.transports.listen_quic(bind("127.0.0.1", 0))
        there = carol.endpoint.transports

        def dial(route):
            address = Address("127.0.0.1", there.quic.port) if route is Route.LAN else there.iroh.socket.address
            return alice.endpoint.transports.dial(address, alpn=ALPN_SYNC, expect_site=CAROL.site)

        yield alice, carol, dial


async def settled_on(route, *stations):
    async def holds():  # iroh may select its path after the handshake, and no callback reports that
        return all([link.route for link in each.endpoint.links()] == [route] for each in stations)

    await eventually(holds)


async def test_a_peer_is_dialed_by_its_id_through_a_relay_that_needs_a_token(tmp_path, monkeypatch):
    def check_token(connection, request):
        allowed = request.headers.get("Authorization") == "Bearer hunter2"
        return answer_probe(connection, request) or (None if allowed else connection.respond(401, ""))

    monkeypatch.setattr(DialPlans, "set_iroh_address", lambda *_: None)  # leaves only `peers` to dial
    write_private(tmp_path / "token", b"hunter2\n")
    options = {"subprotocols": ["iroh-relay-v2"], "process_request": check_token, "compression": None}
    async with serve(Relay().serve_client, "127.0.0.1", 0, **options) as relay:
        url = f"http://127.0.0.1:{relay.sockets[0].getsockname()[1]}"
        settings = {"transports": ["iroh"], "iroh_relays": [url], "iroh_relay_token_file": str(tmp_path / "token")}
        async with separate(tmp_path / "a", **settings) as first:
            text = await invite(first)
            peers = [parse_invite_untrusted(text).iroh.id.hex()]
            async with separate(tmp_path / "b", invite=text, peers=peers, **settings) as second:

                async def connected():
                    return any(peer.transport for peer in await second.peers())

                await eventually(connected)


async def test_a_lan_link_replaces_an_iroh_link():
    async with on_both_transports() as (alice, carol, dial):
        first = await dial(Route.DIRECT)
        await dial(Route.LAN)
        await settled_on(Route.LAN, alice, carol)
        assert first.ending.code is CloseCode.DUPLICATE


async def test_an_iroh_link_replaces_only_a_dead_lan_link():
    async with on_both_transports() as (alice, carol, dial):
        lan = await dial(Route.LAN)
        with pytest.raises(TransportError) as refusal:
            await dial(Route.DIRECT)
        assert refusal.value.code is CloseCode.DUPLICATE
        assert not lan.closed
        cut_off(carol.endpoint.transports.quic)
        await dial(Route.DIRECT)
        await settled_on(Route.DIRECT, alice, carol)


@pytest.mark.parametrize("forgery", ["another iroh id", "another transport", "garbage"])
async def test_an_invalid_binding_is_refused(forgery):
    async with station(CAROL) as carol, station(ALICE) as alice, station(BOB) as bob:
        dialer = bob.endpoint.transports.iroh
        binding = {
            "another iroh id": alice.endpoint.transports.iroh._greeting[34:],
            "another transport": seal_binding(BOB, MESH, dialer._spki, 0),
            "garbage": b"garbage",
        }[forgery]
        dialer._greeting = bytes(32) + len(binding).to_bytes(2) + binding
        with pytest.raises(TransportError) as refusal:
            await bob.endpoint.dial("127.0.0.1", carol.endpoint.port)
        assert refusal.value.code is CloseCode.NOT_AUTHENTICATED
        assert not carol.links
        assert carol.kinds() == ["not-authenticated"]


@pytest.mark.parametrize("streams", [0, 2])
async def test_a_peer_that_does_not_greet_is_dropped(streams):
    options = IrohOptions(secrets.token_bytes(32), listen="127.0.0.1")
    async with station(CAROL, handshake_s=PATIENCE_S if streams else 0.5) as carol:
        raw = await library.bind(options, [])
        connection = await raw.connect(carol.endpoint.transports.iroh.socket._raw.addr(), ALPN_SYNC.encode())
        opened = [await connection.open_bi() for _ in range(streams)]
        for stream in opened:
            await stream.send().write_all(b"x")
        ending = library.close_info_untrusted(await asyncio.wait_for(connection.closed(), PATIENCE_S))
        await raw.close()
        assert ending.reason == ("stream data before the handshake" if streams else "the handshake took too long")
        assert not carol.links


async def test_a_network_change_binds_again_unless_a_connection_survives(monkeypatch):
    monkeypatch.setattr(IrohStation, "relays", ("http://127.0.0.1:9",))
    monkeypatch.setattr(network_change, "_SURVIVAL_S", PATIENCE_S)
    monkeypatch.setattr(network_change, "_ROUTE_DELAY_S", 0)
    async with station(ALICE) as alice, station(CAROL) as carol:
        socket, opened = alice.endpoint.transports.iroh.socket, asyncio.Event()
        open_socket = socket.open

        async def open_and_record():
            await open_socket()
            opened.set()

        socket.open = open_and_record
        link = await alice.endpoint.dial("127.0.0.1", carol.endpoint.port)
        alice.endpoint.transports.rerouted()
        for _ in range(10):
            assert await link.ping(PATIENCE_S)
        assert not opened.is_set()
        link.close()
        alice.endpoint.transports.rerouted()
        await asyncio.wait_for(opened.wait(), PATIENCE_S)
        assert (await carol.endpoint.transports.dial(socket.address, alpn=ALPN_SYNC, expect_site=ALICE.site)).live


async def test_an_address_without_hints_gives_a_readable_error():
    async with station(ALICE) as alice, station(BOB) as bob:
        bare = IrohAddress(bob.endpoint.transports.iroh.socket.address.id)
        with pytest.raises(TransportError, match=f"^{bare.label}: No address lookup configured$"):
            await alice.endpoint.transports.dial(bare, alpn=ALPN_SYNC, expect_site=BOB.site)


@pytest.mark.parametrize("reason", ["", "0", "spoofed (code 4)", "two\nlines"])
async def test_a_close_reason_cannot_change_the_code(reason):
    async with station(ALICE) as alice, station(CAROL) as carol:
        (await alice.endpoint.dial("127.0.0.1", carol.endpoint.port)).close(CloseCode.LIMIT, reason)
        theirs = await carol.first()
        await carol.until(lambda: theirs.closed is not None)
        assert theirs.link.ending == CloseInfo(CloseCode.LIMIT, reason, local=False)


async def test_the_benchmark_measures_both_transports(tmp_path):
    plan = replace(QUICK, catch_up_events=200, ceiling_s=0.01)
    figures = await measure(plan, ["iroh"], tmp_path, lambda _text: None)
    assert min(figures.iroh.quic_per_s, figures.iroh.iroh_per_s) > 0
    assert ratios(figures) == {"iroh_to_quic": figures.iroh.iroh_per_s / figures.iroh.quic_per_s}
