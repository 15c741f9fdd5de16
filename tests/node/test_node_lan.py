"""Three hosts on a LAN discover, pair and sync without configured addresses (protocol §10, §11)."""

import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest
from support.lan import Lan
from support.lan_mesh import discovery_on, links_to
from support.nodes import PATIENCE_S, TABLE, Process, add_notes, take

from meshnode.api.interface import Operations
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted

pytestmark = pytest.mark.needs("root", "ip", "tc")

NAMES = ("one", "two", "three")


def without_addresses(invite: str) -> str:
    """Return the invite with its addresses removed."""
    return replace(parse_invite_untrusted(invite), addrs=()).text()


def join(lan: Lan, host: int, home: Path, invite: str) -> subprocess.Popen[str]:
    """Run `meshnode join -` in a host, with the invite on stdin."""
    command = [sys.executable, "-m", "meshnode", "--home", str(home), "join", "-", "--yes", "--name", home.name]
    program = lan.popen(host, command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    assert program.stdin is not None
    program.stdin.write(invite)
    program.stdin.close()
    return program


async def test_three_hosts_discover_pair_and_sync(tmp_path: Path) -> None:
    homes = [tmp_path / name for name in NAMES]
    with Lan(3) as lan:
        nodes = [
            Process(home, "--name", home.name, before=["ip", "netns", "exec", lan.namespace(host)])
            for host, home in enumerate(homes)
        ]
        started = time.monotonic()
        async with nodes[0] as one:
            await add_notes(one.client)
            joining = [
                join(lan, host, homes[host], without_addresses((await one.client.invite(60_000)).invite))
                for host in (1, 2)
            ]
            assert [program.wait(PATIENCE_S) for program in joining] == [0, 0]
            async with nodes[1] as two, nodes[2] as three:
                await add_notes(two.client, three.client)
                await one.client.put(TABLE, {"id": "first"}, {"title": "row"})
                for node in (two, three):
                    (change,) = await take(node.client.changes(since=0), 1)
                    assert (change.key, change.columns) == ({"id": "first"}, {"title": "row"})
                seconds = time.monotonic() - started
                print(f"from nothing to the first row at two other hosts: {seconds:.2f} s")
                await _everybody_with_everybody([one.client, two.client, three.client])


async def _everybody_with_everybody(nodes: list[Operations]) -> None:
    """Assert that all nodes connect and sync, including the two that met only through discovery."""
    for number, node in enumerate(nodes):
        await node.put(TABLE, {"id": f"by {number}"}, {"done": number})
    for node in nodes:
        assert (await node.wait(timeout_s=PATIENCE_S)).complete
    digests = [await node.digest() for node in nodes]
    assert digests[0] == digests[1] == digests[2]
    assert digests[0][0].rows == 1 + len(nodes)
    for name, node in zip(NAMES, nodes, strict=True):
        await links_to(node, *set(NAMES) - {name})  # rows may be relayed before every direct connection exists
        await discovery_on(node)
        status = await node.status()
        assert (status.discovery, [peer.linked for peer in status.peers]) == ("on", [True, True])
        assert all(peer.address is not None for peer in status.peers)
