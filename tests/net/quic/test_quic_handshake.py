"""Each refused handshake gets the right close code, and the listener keeps running (protocol §7.2)."""

import asyncio

import pytest
from aioquic.quic import events
from aioquic.tls import SessionTicket
from support.quic import (
    ALICE,
    BOB,
    CAROL,
    PATIENCE_S,
    STRANGER,
    Seen,
    Station,
    bare_client,
    bare_configuration,
    bare_server,
    identity,
    station,
)

from meshnode.errors import CloseCode, TransportError
from meshnode.net.quic.error_messages import describe_quic_error
from meshnode.net.transport.config import ALPN_PAIRING, ALPN_SYNC

BAD_CERTIFICATES = [
    "no-binding",
    "signed-by-another-key",
    "lifted-from-alice",
    "other-mesh",
    "garbage-binding",
    "empty-binding",
    "two-certificates",
]


async def still_listens(here: Station) -> None:
    """Assert that a member can still connect and send data."""
    async with bare_client(here.endpoint.port, "bob") as bob:
        await bob.completed()
        bob.send(0, b"hello")
        await here.until(lambda: any(seen.link.site == BOB.site and seen.control == b"hello" for seen in here.links))


@pytest.mark.every_transport
async def test_members_authenticate_each_other() -> None:
    async with station(CAROL) as carol, station(ALICE) as alice:
        link = await alice.endpoint.dial("127.0.0.1", carol.endpoint.port, expect_site=CAROL.site)
        theirs = carol.links[0].link
        assert (link.site, link.public_key, link.opened_by_us, link.alpn) == (
            CAROL.site,
            CAROL.public_key,
            True,
            ALPN_SYNC,
        )
        assert (theirs.site, theirs.public_key, theirs.opened_by_us) == (ALICE.site, ALICE.public_key, False)
        assert (link.spki, link.own_spki) == (theirs.own_spki, theirs.spki)
        assert link.admitted
        assert link.live
        assert theirs.live
        assert link.remote_address == f"127.0.0.1:{carol.endpoint.port}"


async def test_no_client_certificate() -> None:
    async with station() as here:
        async with bare_client(here.endpoint.port, None) as peer:
            assert await peer.close_code() == CloseCode.NOT_AUTHENTICATED
        assert here.kinds() == ["not-authenticated"]
        assert not here.links
        await still_listens(here)


@pytest.mark.parametrize("fixture", BAD_CERTIFICATES)
async def test_bad_client_certificates(fixture: str) -> None:
    async with station() as here:
        async with bare_client(here.endpoint.port, fixture) as peer:
            assert await peer.close_code() == CloseCode.NOT_AUTHENTICATED
        assert here.kinds() == ["not-authenticated"]
        assert not here.links
        await still_listens(here)


@pytest.mark.parametrize("fixture", BAD_CERTIFICATES)
async def test_bad_server_certificates_are_refused_by_the_dialer_and_the_server_learns_the_code(fixture: str) -> None:
    async with station() as here, bare_server(fixture) as (port, accepted):
        with pytest.raises(TransportError) as refusal:
            await here.endpoint.dial("127.0.0.1", port)
        assert refusal.value.code is CloseCode.NOT_AUTHENTICATED
        assert await accepted[0].close_code() == CloseCode.NOT_AUTHENTICATED
        assert not here.links


async def test_a_dialer_requires_the_site_it_expects() -> None:
    async with station() as here, bare_server("bob") as (port, accepted):
        with pytest.raises(TransportError, match="another site") as refusal:
            await here.endpoint.dial("127.0.0.1", port, expect_site=ALICE.site)
        assert (refusal.value.code, refusal.value.site) == (CloseCode.NOT_AUTHENTICATED, BOB.site)
        assert await accepted[0].close_code() == CloseCode.NOT_AUTHENTICATED


async def test_an_unknown_site_without_an_introduction_is_refused() -> None:
    async with station() as here:
        async with bare_client(here.endpoint.port, "stranger") as peer:
            assert await peer.close_code() == CloseCode.NOT_A_MEMBER
        await here.until(lambda: bool(here.notices))
        assert here.notices[0][:2] == ("not-a-member", STRANGER.site)
        assert not here.links[0].link.admitted
        await still_listens(here)


@pytest.mark.every_transport
async def test_a_dialer_learns_that_it_is_not_a_member() -> None:
    async with station(CAROL, members=(CAROL,)) as carol, station(ALICE) as alice:
        link = await alice.endpoint.dial("127.0.0.1", carol.endpoint.port)
        await alice.until(lambda: alice.of(link).closed is not None)
        assert alice.of(link).closed[0] is CloseCode.NOT_A_MEMBER


async def test_an_introduction_reaches_the_node_which_admits() -> None:
    async with station(introduce_s=2.0) as here:

        def admit_on_word(seen: Seen) -> None:
            seen.link.on_control = lambda data: seen.link.admit() if data == b"introduce" else None

        here.take = admit_on_word
        async with bare_client(here.endpoint.port, "stranger") as peer:
            await peer.completed()
            peer.send(0, b"introduce")
            await here.until(lambda: bool(here.links) and here.links[0].link.live)
            link = here.links[0].link
            link.send_control(b"welcome")
            await peer.until(lambda: peer.received.get(0) == b"welcome")
            assert here.endpoint.link_to(STRANGER.site) is link
            peer.send(2, b"events")
            peer.send(0, b"!")
        # After admission the introduction timeout no longer applies, so only the peer closes the connection.
        await here.until(lambda: here.links[0].closed is not None)
        assert here.links[0].closed[0] is CloseCode.DONE
        assert not here.notices


async def test_a_non_member_may_use_only_the_control_stream() -> None:
    async with station(introduce_s=PATIENCE_S) as here, bare_client(here.endpoint.port, "stranger") as peer:
        await peer.completed()
        peer.send(2, b"events")
        assert await peer.close_code() == CloseCode.NOT_A_MEMBER
        assert not here.links[0].events


async def test_an_introduction_is_bounded() -> None:
    async with station(introduce_s=PATIENCE_S) as here, bare_client(here.endpoint.port, "stranger") as peer:
        await peer.completed()
        peer.send(0, bytes(200_000))
        assert await peer.close_code() == CloseCode.NOT_A_MEMBER
        assert len(here.links[0].control) <= 140_000


async def test_a_retired_site_is_refused() -> None:
    async with station() as here:
        here.retired.add(ALICE.site)
        async with bare_client(here.endpoint.port, "alice") as peer:
            assert await peer.close_code() == CloseCode.RETIRED
        assert here.notices[0][:2] == ("retired", ALICE.site)
        await still_listens(here)


async def test_retiring_a_site_closes_its_link() -> None:
    async with station() as here, bare_client(here.endpoint.port, "alice") as peer:
        await here.until(lambda: bool(here.links))
        here.endpoint.authenticator.recheck()
        here.retired.add(ALICE.site)
        here.endpoint.authenticator.recheck()
        assert await peer.close_code() == CloseCode.RETIRED


@pytest.mark.parametrize("alpn", ["h3", "ssp/2", "ssp-near/1", None])
async def test_a_wrong_alpn_fails_the_handshake_for_both(alpn: str | None) -> None:
    configuration = bare_configuration("alice")
    configuration.alpn_protocols = None if alpn is None else [alpn]
    async with station() as here:
        async with bare_client(here.endpoint.port, None, configuration=configuration) as peer:
            await peer.until(lambda: peer.find(events.ConnectionTerminated) is not None)
            assert peer.find(events.HandshakeCompleted) is None
        assert not here.links
        assert here.kinds() == ["handshake-failed"]
        await still_listens(here)


async def test_an_abandoned_dial_posts_no_notice() -> None:
    """The dialer races a node's addresses and abandons the losers, which is not an error."""
    async with station() as here, station(BOB) as bob, asyncio.timeout(PATIENCE_S):
        here.endpoint._socket.send_all = lambda flight: []  # type: ignore[method-assign]  # its answers are late
        dial = asyncio.create_task(bob.endpoint.dial("127.0.0.1", here.endpoint.port))
        while not here.endpoint.authenticator.handshaking:  # noqa: ASYNC110 - nothing reports a half handshake
            await asyncio.sleep(0)
        dial.cancel()
        await asyncio.wait({dial})
        while here.endpoint.authenticator.handshaking:  # noqa: ASYNC110
            await asyncio.sleep(0)
        assert here.kinds() == []


@pytest.mark.parametrize(
    ("error", "says"),
    [
        (0xC, "the peer closed the connection during the handshake (QUIC error 0xc)"),
        (0x7, "connection aborted (QUIC error 0x7); if the peer is yours, upgrade both devices to the same release"),
        (0x178, "the peer uses a different protocol or protocol version; upgrade both devices"),
        (0x105, "connection aborted (TLS alert 5); if the peer is"),
    ],
)
def test_transport_errors_have_descriptions(error: int, says: str) -> None:
    assert describe_quic_error(error).startswith(says)


async def test_a_server_with_another_alpn_is_refused() -> None:
    async with station() as here, bare_server("bob", alpn="h3") as (port, _):
        with pytest.raises(TransportError) as refusal:
            await here.endpoint.dial("127.0.0.1", port)
        assert refusal.value.code is None
        assert not here.links


async def test_pairing_is_refused_while_no_invite_is_open() -> None:
    async with station() as here, bare_client(here.endpoint.port, "stranger", alpn=ALPN_PAIRING) as peer:
        assert await peer.close_code() == CloseCode.NOT_AUTHENTICATED
        assert not here.links


@pytest.mark.every_transport
async def test_pairing_links_have_one_stream_and_are_never_live() -> None:
    async with station(CAROL) as carol, station(STRANGER, members=()) as joiner:
        carol.pairing = True
        link = await joiner.endpoint.dial("127.0.0.1", carol.endpoint.port, alpn=ALPN_PAIRING, expect_site=CAROL.site)
        link.send_control(b"pair-hello")
        await carol.until(lambda: bool(carol.links) and carol.links[0].control == b"pair-hello")
        assert not carol.endpoint.links()
        carol.links[0].link.send_control(b"pair-open")
        await joiner.until(lambda: joiner.of(link).control == b"pair-open")
        link.send_events(b"not in this protocol")
        await joiner.until(lambda: joiner.of(link).closed is not None)
        assert joiner.of(link).closed[0] is CloseCode.PROTOCOL_ERROR


async def test_pairing_times_out() -> None:
    async with station(pairing_s=0.1) as here:
        here.pairing = True
        async with bare_client(here.endpoint.port, "stranger", alpn=ALPN_PAIRING) as peer:
            assert await peer.close_code() == CloseCode.NOT_AUTHENTICATED


async def test_a_resumed_session_is_a_full_handshake_and_so_needs_a_certificate() -> None:
    tickets: list[SessionTicket] = []
    async with (
        bare_server("bob", gives_tickets=True) as (port, _),
        bare_client(port, "alice", tickets=tickets) as first,
    ):
        await first.completed()
        await first.until(lambda: bool(tickets))
    async with station() as here:
        resuming = bare_configuration(None)
        resuming.session_ticket = tickets[0]
        async with bare_client(here.endpoint.port, None, configuration=resuming) as peer:
            peer.send(0, b"early data")
            assert await peer.close_code() == CloseCode.NOT_AUTHENTICATED
            done = peer.find(events.HandshakeCompleted)
            assert not done.session_resumed
            assert not done.early_data_accepted
        assert not here.links
        await still_listens(here)


async def test_the_listener_gives_no_session_tickets() -> None:
    tickets: list[SessionTicket] = []
    async with station() as here, bare_client(here.endpoint.port, "alice", tickets=tickets) as peer:
        await here.until(lambda: bool(here.links))
        here.links[0].link.send_events(b"something after the handshake")
        await peer.until(lambda: bool(peer.received.get(3)))
        assert not tickets


async def test_a_node_that_dials_itself_notices() -> None:
    async with station(ALICE) as here:
        with pytest.raises(TransportError, match="itself") as refusal:
            await here.endpoint.dial("127.0.0.1", here.endpoint.port)
        assert refusal.value.code is CloseCode.DUPLICATE
        assert not here.endpoint.links()


async def test_a_copy_of_a_node_that_meets_the_original_is_a_twin() -> None:
    async with station(ALICE) as one, station(ALICE) as other:
        with pytest.raises(TransportError) as refusal:
            await one.endpoint.dial("127.0.0.1", other.endpoint.port)
        assert refusal.value.code is CloseCode.TWIN
        assert one.kinds() == ["twin"]


async def test_tls_keys_are_fresh_at_each_start_and_reprs_hide_secrets() -> None:
    first, second = identity(ALICE), identity(ALICE)
    assert first.spki != second.spki
    assert "secret" not in repr(first)
    assert "tls_key" not in repr(first)
