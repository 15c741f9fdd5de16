"""Endpoint behaviour at each of its limits (protocol §7, §12)."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from aioquic.quic import events
from aioquic.tls import Epoch
from support.quic import ALICE, BOB, CAROL, PATIENCE_S, STRANGER, Bare, Station, bare_client, station

from meshnode import limits
from meshnode.errors import CloseCode, TransportError
from meshnode.model.site import SiteKey
from meshnode.net.transport.config import EndpointConfig
from meshnode.net.transport.notice_throttle import NoticeThrottle

CROWD = [SiteKey.from_seed(bytes([n]) * 32) for n in range(1, 8)]


def test_the_defaults_match_the_protocol() -> None:
    config = EndpointConfig()
    assert (config.live_links, config.handshakes) == (64, 64)
    assert (config.handshake_s, config.keep_alive_s, config.silence_s, config.duplicate_ping_s) == (10, 15, 45, 2)
    assert config.idle_s + config.keep_alive_s == config.silence_s
    assert (limits.DATAGRAM_BYTES, limits.LARGEST_DATAGRAM_BYTES) == (1200, 8952)


async def begin(stack: AsyncExitStack, here: Station, *, proven: bool = False) -> Bare:
    """Start a client that sends its first flight and then stays silent, optionally answering a Retry."""
    peer = await stack.enter_async_context(bare_client(here.endpoint.port, "stranger", transmit=False))
    received = peer.datagram_received

    def only_retry(data: bytes, addr: tuple[str, int]) -> None:
        if proven and data[0] & 0xF0 == 0xF0:
            received(data, addr)
            peer._timer.cancel()

    peer.datagram_received = only_retry
    peer.transmit()
    peer._timer.cancel()
    return peer


async def half_handshakes(stack: AsyncExitStack, here: Station, number: int, *, proven: bool = False) -> None:
    """Leave the given number of handshakes pending on the listener."""
    for _ in range(number):
        await begin(stack, here, proven=proven)
    async with asyncio.timeout(PATIENCE_S):
        while here.endpoint.authenticator.handshaking < number:  # noqa: ASYNC110 - nothing reports a half handshake
            await asyncio.sleep(0)


async def test_an_incomplete_handshake_times_out() -> None:
    async with station(handshake_s=0.2) as here, AsyncExitStack() as stack:
        await half_handshakes(stack, here, 1)
        await here.until(lambda: here.endpoint.authenticator.handshaking == 0)
        assert not here.endpoint._connections
        assert not here.endpoint._by_id
        assert here.kinds() == ["handshake-failed"]


async def test_from_the_threshold_on_a_new_connection_must_answer_a_retry() -> None:
    async with station(retry_from=3) as here, AsyncExitStack() as stack:
        await half_handshakes(stack, here, 2)
        async with bare_client(here.endpoint.port, "alice") as peer:
            await peer.completed()
            assert peer.quic._retry_count == 0
        await half_handshakes(stack, here, 3)
        # A spoofed source never answers the Retry, and so leaves nothing behind.
        await begin(stack, here)
        async with bare_client(here.endpoint.port, "bob") as peer:
            await peer.completed()
            assert peer.quic._retry_count == 1
            await here.until(lambda: any(seen.link.site == BOB.site for seen in here.links))
        assert here.endpoint.authenticator.handshaking == 3


async def test_our_own_dialer_answers_a_retry() -> None:
    async with station(CAROL, retry_from=0) as carol, station(ALICE) as alice:
        link = await alice.endpoint.dial("127.0.0.1", carol.endpoint.port)
        assert link.connection.quic._retry_count == 1


async def test_a_foreign_retry_token_is_rejected() -> None:
    async with station() as here, AsyncExitStack() as stack:
        peer = await stack.enter_async_context(bare_client(here.endpoint.port, "alice", transmit=False))
        peer.quic._peer_token = b"a token from somewhere else"
        peer.transmit()
        async with bare_client(here.endpoint.port, "bob"):
            await here.first()
        assert here.endpoint.authenticator.handshaking == 0
        assert peer.find(events.HandshakeCompleted) is None


async def test_a_flood_of_handshakes_keeps_no_member_out() -> None:
    async with station(handshakes=4, retry_from=100) as here, AsyncExitStack() as stack:
        await half_handshakes(stack, here, 4)
        for _ in range(10):
            await begin(stack, here)
        async with bare_client(here.endpoint.port, "alice") as peer:
            await peer.completed()
            peer.send(0, b"through")
            await here.first()
            await here.until(lambda: here.links[0].control == b"through")
        assert here.endpoint.authenticator.handshaking <= 4
        assert here.kinds().count("handshakes") == 1


@pytest.mark.needs("127.0.0.2")
async def test_handshakes_from_one_address_are_bounded_and_do_not_block_others() -> None:
    """`127.0.0.2` is another host as far as QUIC can tell."""
    async with station(retry_from=0, handshakes_per_address=3) as here, AsyncExitStack() as stack:
        await half_handshakes(stack, here, 3, proven=True)
        late = await begin(stack, here, proven=True)
        async with bare_client(here.endpoint.port, "alice", local="127.0.0.2") as peer:
            await peer.completed()
            await here.first()
        assert here.endpoint.authenticator.handshaking == 3
        assert late.quic._retry_count == 0, "it is not even asked again"


async def test_spoofed_packets_do_not_count_against_an_address() -> None:
    async with (
        station(retry_from=3, handshakes_per_address=3, handshake_s=2 * PATIENCE_S) as here,
        AsyncExitStack() as stack,
    ):
        await half_handshakes(stack, here, 3)
        async with bare_client(here.endpoint.port, "alice") as peer:
            await peer.completed()
            await here.first()


@pytest.mark.needs("127.0.0.2")
async def test_the_oldest_handshake_of_the_busiest_address_is_evicted() -> None:
    async with station(retry_from=0, handshakes=4) as here, AsyncExitStack() as stack:
        alone = await stack.enter_async_context(
            bare_client(here.endpoint.port, "stranger", local="127.0.0.2", transmit=False)
        )
        received = alone.datagram_received
        alone.datagram_received = lambda data, addr: received(data, addr) if alone.quic._retry_count == 0 else None
        alone.transmit()
        async with asyncio.timeout(PATIENCE_S):
            while here.endpoint.authenticator.handshaking < 1:  # noqa: ASYNC110 - nothing reports a half handshake
                await asyncio.sleep(0)
        (first,) = here.endpoint.authenticator._unadmitted
        await half_handshakes(stack, here, 4, proven=True)
        oldest = list(here.endpoint.authenticator._unadmitted)[1]
        await begin(stack, here, proven=True)
        async with asyncio.timeout(PATIENCE_S):
            while oldest in here.endpoint.authenticator._unadmitted:  # noqa: ASYNC110 - likewise
                await asyncio.sleep(0)
        assert first in here.endpoint.authenticator._unadmitted
        assert here.endpoint.authenticator.handshaking == 4


async def test_lingering_non_members_are_evicted_too() -> None:
    async with (
        station(introduce_s=PATIENCE_S, handshakes=1) as here,
        bare_client(here.endpoint.port, "stranger") as first,
    ):
        await here.first()
        async with bare_client(here.endpoint.port, "alice") as second:
            assert await first.close_code() == CloseCode.LIMIT
            await second.completed()


async def test_live_links_are_bounded_and_the_next_peer_is_told() -> None:
    members = (CAROL, ALICE, BOB, *CROWD)
    async with AsyncExitStack() as stack:
        here = await stack.enter_async_context(station(CAROL, members=members, live_links=3))
        links = []
        for key in CROWD[:3]:
            peer = await stack.enter_async_context(station(key, members=members))
            links.append((peer, await peer.endpoint.dial("127.0.0.1", here.endpoint.port)))
        await here.until(lambda: len(here.endpoint.links()) == 3)
        async with bare_client(here.endpoint.port, "alice") as one_too_many:
            assert await one_too_many.close_code() == CloseCode.LIMIT
        assert here.notices[0][:2] == ("too-many-peers", ALICE.site)
        # An already connected peer can reconnect.
        await links[0][0].endpoint.dial("127.0.0.1", here.endpoint.port)
        assert len(here.endpoint.links()) == 3
        # A dialer at its own limit gets a local error.
        async with station(BOB, members=members) as bob:
            with pytest.raises(TransportError) as refusal:
                await here.endpoint.dial("127.0.0.1", bob.endpoint.port)
            assert refusal.value.code is CloseCode.LIMIT
            assert refusal.value.ours
            assert "this node has reached its connection limit (`max_links`)" in str(refusal.value)


async def test_the_farthest_link_is_evicted_for_a_neighbour() -> None:
    members = sorted(CROWD, key=lambda key: key.site)
    async with AsyncExitStack() as stack:
        here = await stack.enter_async_context(station(members[3], members=members, live_links=2, yields=True))
        peers = {at: await stack.enter_async_context(station(members[at], members=members)) for at in (0, 2, 4, 6)}
        links = {at: await peers[at].endpoint.dial("127.0.0.1", here.endpoint.port) for at in (0, 6, 2)}
        await peers[0].until(lambda: peers[0].of(links[0]).closed is not None)
        assert peers[0].of(links[0]).closed[0] is CloseCode.LIMIT
        with pytest.raises(TransportError) as refusal:
            await here.endpoint.dial("127.0.0.1", peers[0].endpoint.port)
        assert (refusal.value.code, refusal.value.site) == (CloseCode.LIMIT, members[0].site)
        await here.endpoint.dial("127.0.0.1", peers[4].endpoint.port)
        await peers[6].until(lambda: peers[6].of(links[6]).closed is not None)
        assert {link.site for link in here.endpoint.links()} == {members[2].site, members[4].site}
        here.endpoint.authenticator.links.allow(3)
        links[6] = await peers[6].endpoint.dial("127.0.0.1", here.endpoint.port)
        await here.until(lambda: len(here.endpoint.links()) == 3)
        here.endpoint.authenticator.links.allow(2)
        await peers[6].until(lambda: peers[6].of(links[6]).closed is not None)
        assert {link.site for link in here.endpoint.links()} == {members[2].site, members[4].site}
        assert here.notices == [], "few links are no condition to be told about"


@pytest.mark.slow
async def test_packets_that_are_never_acknowledged_are_bounded() -> None:
    async with station() as here, bare_client(here.endpoint.port, "alice") as peer:
        quic = (await here.first()).link.connection.quic
        peer.quic._write_ack_frame = lambda *args, **kwargs: None
        space = quic._spaces[Epoch.ONE_RTT]
        space.largest_received_packet += 10_000  # so that each ping is acknowledged at once
        # After a lost packet, every eighth ack carries a PING. Only the congestion window limits those.
        peer.quic._packet_number += 1
        for number in range(4000):
            peer.quic.send_ping(number)
            peer.transmit()
            # Force one reply per packet. Pings that arrive together share a reply, so fewer packets are retained.
            await peer.until(lambda number=number: answered(peer) > number)
        pings = [packet for packet in space.sent_packets if packet.is_ack_eliciting]
        assert len(space.sent_packets) - len(pings) <= 512
        assert sum(packet.sent_bytes for packet in pings) <= quic._loss.congestion_window + limits.DATAGRAM_BYTES


def answered(peer: Bare) -> int:
    """PINGs that the listener acknowledged."""
    return sum(isinstance(event, events.PingAcknowledged) for event in peer.events)


async def test_repeated_failures_post_one_notice() -> None:
    async with station() as here:
        for _ in range(5):
            async with bare_client(here.endpoint.port, None) as peer:
                assert await peer.close_code() == CloseCode.NOT_AUTHENTICATED
        assert here.kinds() == ["not-authenticated"]


def test_notices_count_repeats_and_are_bounded() -> None:
    now = [0.0]
    posted: list[tuple[str, bytes | None, str]] = []
    board = NoticeThrottle(lambda *notice: posted.append(notice), lambda: now[0], 60)
    for _ in range(4):
        board.post("not-authenticated", "198.51.100.7", "who is that")
    assert posted == [("not-authenticated", None, "who is that")]
    now[0] = 60.0
    board.post("not-authenticated", "198.51.100.7", "who is that")
    assert posted[1][2] == "who is that (and 3 more like it)"
    board.post("retired", STRANGER.site, "retired")
    assert posted[2] == ("retired", STRANGER.site, "retired")
    for number in range(10_000):
        board.post("not-authenticated", f"host {number}", "flood")
    assert len(posted) <= limits.NOTICE_SUBJECTS + 5
    assert len(board._last_posts) <= limits.NOTICE_SUBJECTS + 5
    now[0] = 1_000.0
    board.post("not-authenticated", "a new host", "again")
    assert posted[-1][2] == "again"
    assert len(board._last_posts) <= 5
