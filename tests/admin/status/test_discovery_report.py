"""`discover` lists members and non-members and explains each dial state (protocol §11)."""

import sqlite3
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from support.nodes import free_port, linked, loopback, pair_of_homes, until

from meshnode import Home, Node
from meshnode.admin.status.discovery_report import dial_words, discover_view, discover_without_node
from meshnode.mesh.discovery.dial_state import DialReason, DialState
from meshnode.mesh.discovery.snapshot import DISABLED_AT_START, DiscoverySnapshot
from meshnode.mesh.replication.peer_status import PeerState
from meshnode.model.site import SiteKey
from meshnode.net.host.addresses import Address
from meshnode.net.host.interfaces import Selection
from meshnode.net.mdns.announcement import AnnouncementStatus, SeenAnnouncement
from meshnode.node.local import open_local

pytestmark = pytest.mark.slow

HERE, THERE = Address("10.0.0.1", 4747), Address("fe80::1%2", 4747)
LINKED = PeerState(linked=True, address="10.0.0.1:4747", opened_by_us=True)


@pytest.mark.parametrize(
    ("reason", "heard", "says"),
    [
        (DialReason(DialState.LINKED, addresses=(HERE,)), LINKED, "connected at 10.0.0.1:4747"),
        (
            DialReason(DialState.LINKED, failures=2, error="old", addresses=(THERE,)),
            PeerState(linked=True, address="10.0.0.1:4747", opened_by_us=False),
            "connected at 10.0.0.1:4747 (incoming); other addresses are not needed",
        ),
        (DialReason(DialState.LINKED), PeerState(), "connected"),
        (DialReason(DialState.DIALING, addresses=(HERE, THERE)), PeerState(), "dialing 2 addresses"),
        (DialReason(DialState.DIALING, addresses=(HERE,)), PeerState(), "dialing 1 address"),
        (
            DialReason(DialState.WAITING, 11.2, 2, "10.0.0.1:4747: no answer within 10 s", (HERE,)),
            PeerState(),
            "next attempt in 12 s; 2 failures so far; last error: 10.0.0.1:4747: no answer within 10 s",
        ),
        (
            DialReason(DialState.WAITING, 1.0, 1, "", (HERE, THERE), ((HERE, b"\xab" * 16),)),
            PeerState(),
            "next attempt in 1 s; 1 failure so far; skipped 10.0.0.1:4747, which belongs to abababab",
        ),
        (DialReason(DialState.YIELDING, 0.42), PeerState(), "waiting 0.4 s: the lower id dials first"),
        (DialReason(DialState.QUEUED), PeerState(), "queued behind other connection attempts"),
        (
            DialReason(DialState.NO_ADDRESS),
            PeerState(),
            "no address is known: not discovered, and never reached before",
        ),
        (
            DialReason(DialState.NO_PLACE),
            PeerState(),
            "connection limit (`max_links`) reached: waiting for a free slot",
        ),
        (DialReason(DialState.DOUBLED), PeerState(), "one of its addresses is being dialed already"),
        (
            DialReason(DialState.OWN, error="10.0.0.1:4747: that address is this node itself"),
            PeerState(),
            "this device's own address: harmless, and can be removed from peers",
        ),
        (DialReason(DialState.NO_TARGET), PeerState(), "not dialed yet: the device has just joined"),
    ],
    ids=lambda value: value.state.value if isinstance(value, DialReason) else "",
)
def test_every_dial_state_has_an_explanation(reason: DialReason, heard: PeerState, says: str) -> None:
    assert dial_words(reason, heard) == says


def test_without_a_node_all_devices_are_non_members() -> None:
    seen = SeenAnnouncement(
        "desk-01.",
        AnnouncementStatus.UNKNOWN_SITE,
        "no member",
        b"\x01" * 16,
        b"\x02" * 8,
        4747,
        ("10.0.0.1", "fe80::1%2"),
    )
    found = discover_view(DiscoverySnapshot("on", Selection(()), (seen,)), None, "nobody looks")
    assert (found.members, found.peers) == ((), ())
    (stranger,) = found.strangers
    assert stranger.reason.startswith("cannot be verified")
    assert (stranger.instance, stranger.short, stranger.mesh_tag) == ("desk-01.", "01" * 4, "02" * 8)
    assert stranger.addresses == ("10.0.0.1:4747", "[fe80::1%2]:4747")


async def test_running_node_explains_members_and_configured_addresses(tmp_path: Path) -> None:
    ports, dead = [free_port(), free_port()], free_port()
    first, second = await pair_of_homes(tmp_path, ports)
    async with Node(first, config=loopback(ports[1], dead, port=ports[0], name="a")) as a:
        async with Node(second, config=loopback(port=ports[1], name="b")) as b:
            await linked(a, b)
            site_of_b = (await b.status()).site

            async def owner_known() -> bool:
                return any(peer.site for peer in (await a.discover(seconds=0)).peers)

            await until(a, owner_known)
            found = await a.discover(seconds=0)
            (member,) = found.members
            assert (found.running, found.discovery, found.strangers) == (True, "off", ())
            assert found.deaf == (await a.status()).discovery_off == DISABLED_AT_START
            assert {each.reason for each in found.interfaces if each.up} == {"mDNS is off"}
            assert (member.name, member.linked, member.dial.state) == ("b", True, "linked")
            assert f"connected at 127.0.0.1:{ports[1]}" in member.dial.why
            by_address = {peer.address: peer for peer in found.peers}
            assert by_address[f"127.0.0.1:{ports[1]}"].site == site_of_b
            assert by_address[f"127.0.0.1:{dead}"].dial.state == "dialing"

        async def dialed_again() -> bool:
            (left,) = (await a.discover(seconds=0)).members
            states, at = ("waiting", "dialing", "doubled"), f"127.0.0.1:{ports[1]}"
            return not left.linked and left.dial.state in states and at in left.dial.addresses

        await until(a, dialed_again)
        await a.retire("b")
        (ended,) = (await a.discover(seconds=0)).members
        assert (ended.retired, ended.dial.state) == (True, "retired")
        await a.set_online(False)
        cut = await a.discover(seconds=0)
        assert (cut.running, cut.discovery) == (True, "this device is offline")


async def test_stopped_node_is_reported_and_disabled_mdns_stays_off(
    tmp_path: Path,
) -> None:
    home, _ = await pair_of_homes(tmp_path, [free_port(), free_port()])
    quiet = Home(home, msgspec.structs.replace(Home(home).config, mdns_enabled=False))
    async with open_local(quiet, writing=False) as local:
        found = await local.discover(seconds=60)
    (member,) = found.members
    assert (found.running, found.discovery, member.name, member.dial.state) == (False, "off", "b", "no-node")
    assert found.interfaces
    assert (await discover_without_node(quiet.config, 60)).members == ()


async def test_address_answered_by_another_member_is_skipped_and_reported(tmp_path: Path) -> None:
    ports, away = [free_port(), free_port()], SiteKey.from_seed(bytes(32))
    first, second = await pair_of_homes(tmp_path, ports)
    async with Node(first, config=loopback(port=ports[0], name="a")) as a:
        await a.vouch(away.public_key.hex(), name="c")
    with closing(sqlite3.connect(first / "meshnode.db", isolation_level=None)) as database:
        database.execute("INSERT INTO meshnode_addresses VALUES (?, ?, 1)", (away.site, f"127.0.0.1:{ports[1]}"))
    async with (
        Node(second, config=loopback(port=ports[1], name="b")) as b,
        Node(first, config=loopback(port=ports[0], name="a")) as a,
    ):
        wanted = (f"127.0.0.1:{ports[1]}", (await b.status()).site)

        async def told() -> bool:
            (c,) = [each for each in (await a.discover(seconds=0)).members if each.name == "c"]
            return [(each.address, each.site) for each in c.dial.passed_over] == [wanted]

        await until(a, told)


async def test_own_address_is_reported_and_not_redialed(tmp_path: Path) -> None:
    port = free_port()
    async with Node(tmp_path / "home", config=loopback(port, port=port, name="a")) as node:

        async def told() -> bool:
            (peer,) = (await node.discover(seconds=0)).peers
            return peer.dial.state == "own" and peer.dial.why.startswith("this device's own")

        await until(node, told)
