"""A node on two networks relays between them, even if their addresses overlap (protocol §11)."""

from pathlib import Path

import pytest
from support.lan import Lan
from support.lan_mesh import PORT, LanMesh, links_to, row_at
from support.nodes import TABLE, Process

pytestmark = [pytest.mark.full("variants"), pytest.mark.needs("root", "ip", "tc")]

LEFT, MIDDLE, RIGHT, OTHER = range(4)
FORWARD_S = 10.0  # far longer than relaying takes, far shorter than the periodic cycle that would hide a failure


async def everything_everywhere(nodes: list[Process]) -> None:
    """Assert that a write on each node reaches all the others."""
    for number, node in enumerate(nodes):
        await node.client.put(TABLE, {"id": f"by {number}"}, {"done": number})
        for other in nodes:  # check before the next write, which would flush this one along
            await row_at(other.client, f"by {number}", seconds=FORWARD_S)
    digests = [await node.client.digest(TABLE) for node in nodes]
    assert all(digest == digests[0] for digest in digests)


async def address_of(node: Process, name: str) -> str | None:
    """Return the address of the node's connection to a member."""
    return next(peer.address for peer in await node.client.peers() if peer.name == name)


async def test_two_lans_with_the_same_addresses_and_a_node_on_both(homes: list[Path], tmp_path: Path) -> None:
    """Hosts on the right LAN also use the left LAN's subnet, and n3 has the address that n1 announces."""
    with Lan(4, bridges=[[0], [0, 1], [1], [1]]) as lan:
        lan.configure(RIGHT, "address", "add", "10.47.0.99/24", "dev", "eth0")
        lan.configure(OTHER, "address", "add", f"{lan.address(MIDDLE)}/24", "dev", "eth0")
        async with LanMesh(lan, homes, tmp_path).running(LEFT, MIDDLE, RIGHT, OTHER) as nodes:
            left, middle, right, other = nodes
            await links_to(middle.client, "n0", "n2", "n3")
            await links_to(left.client, "n1")
            await links_to(right.client, "n1", "n3")
            await links_to(other.client, "n1", "n2")
            await everything_everywhere(nodes)
            assert await address_of(left, "n1") in (f"{lan.address(MIDDLE)}:{PORT}", _scoped(lan, LEFT, MIDDLE, "eth0"))
            for node in (right, other):
                assert f"10.47.0.2:{PORT}" != await address_of(node, "n1")


async def test_two_links_without_a_router_where_two_hosts_have_one_address(homes: list[Path], tmp_path: Path) -> None:
    """There are only IPv6 link-local addresses, and the two outer hosts use the same one on separate links."""
    same = "fe80::5"
    with Lan(3, bridges=[[0], [0, 1], [1]]) as lan:
        for host, device in ((LEFT, "eth0"), (MIDDLE, "eth0"), (MIDDLE, "eth1"), (RIGHT, "eth0")):
            lan.configure(host, "-4", "address", "flush", "dev", device)
        for host in (LEFT, RIGHT):
            lan.configure(host, "address", "flush", "dev", "eth0", "scope", "link")
            lan.configure(host, "address", "add", f"{same}/64", "dev", "eth0")
        async with LanMesh(lan, homes[:3], tmp_path).running(LEFT, MIDDLE, RIGHT) as nodes:
            left, middle, right = nodes
            await links_to(middle.client, "n0", "n2")
            await links_to(left.client, "n1")
            await links_to(right.client, "n1")
            await everything_everywhere(nodes)
            assert await address_of(middle, "n0") == f"[{same}%{lan.cable(MIDDLE, 'eth0').index}]:{PORT}"
            assert await address_of(middle, "n2") == f"[{same}%{lan.cable(MIDDLE, 'eth1').index}]:{PORT}"
            assert await address_of(left, "n1") == _scoped(lan, LEFT, MIDDLE, "eth0")
            assert await address_of(right, "n1") == _scoped(lan, RIGHT, MIDDLE, "eth1")


def _scoped(lan: Lan, host: int, other: int, device: str) -> str:
    """Return the other host's link-local address, with the scope that this host needs to reach it."""
    return f"[{lan.link_local(other, device)}%{lan.cable(host).index}]:{PORT}"
