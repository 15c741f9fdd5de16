"""Which peers a transport admits as links (protocol §7.2)."""

import pytest
from support.quic import ALICE, BOB, CAROL, PATIENCE_S, STRANGER, station

from meshnode.errors import CloseCode, TransportError
from meshnode.limits import MIB
from meshnode.net.transport.config import ALPN_PAIRING

pytestmark = pytest.mark.every_transport


async def dial(here, there, **options):
    return await here.endpoint.dial("127.0.0.1", there.endpoint.port, **options)


async def close_code(here, there, *, events=b"", **options):
    """Dial, and return the code with which the attempt or its link ends."""
    try:
        seen = here.of(await dial(here, there, **options))
    except TransportError as error:
        return error.code
    if events:
        seen.link.send_events(events)
    await here.until(lambda: seen.closed is not None)
    return seen.closed[0]


async def test_a_device_of_another_mesh_gets_no_link():
    async with station(CAROL) as carol, station(ALICE, mesh=bytes(16)) as other:
        assert await close_code(other, carol) is CloseCode.NOT_AUTHENTICATED
        assert not other.links
        assert not any(seen.control or seen.events for seen in carol.links)


async def test_a_non_member_cannot_send_events():
    async with station(CAROL, introduce_s=PATIENCE_S) as carol, station(STRANGER) as stranger:
        assert await close_code(stranger, carol, events=b"events") is CloseCode.NOT_A_MEMBER
        assert not carol.links[0].events
        assert not carol.endpoint.links()


async def test_a_retired_member_is_refused():
    async with station(CAROL) as carol, station(ALICE) as alice:
        carol.retired.add(ALICE.site)
        assert await close_code(alice, carol) is CloseCode.RETIRED
        assert carol.notices[0][:2] == ("retired", ALICE.site)
        assert not carol.links[0].link.admitted


async def test_a_dialer_refuses_another_site_than_it_expects():
    async with station(BOB) as bob, station(ALICE) as alice:
        assert await close_code(alice, bob, expect_site=CAROL.site) is CloseCode.NOT_AUTHENTICATED
        assert not alice.links


async def test_pairing_needs_an_open_invite():
    async with station(CAROL) as carol, station(STRANGER) as joiner:
        assert await close_code(joiner, carol, alpn=ALPN_PAIRING) is CloseCode.NOT_AUTHENTICATED
        assert not carol.links


async def test_a_paused_link_stops_the_sender_until_it_resumes():
    async with station(CAROL) as carol, station(ALICE) as alice:
        carol.take = lambda seen: seen.link.pause()
        link = await dial(alice, carol)
        theirs = await carol.first()
        link.send_events(bytes(4 * MIB))
        await carol.until(lambda: len(theirs.events) >= MIB // 4)
        for _ in range(20):
            assert await link.ping(PATIENCE_S)
        assert len(theirs.events) <= 2 * MIB
        assert link.buffered >= 2 * MIB
        theirs.link.resume()
        await carol.until(lambda: len(theirs.events) == 4 * MIB)
