"""The NAT lab with a private Hyperswarm DHT. Every Hyperswarm process runs in it, with its bootstrap node."""

import json
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshnode.home.config_file import change_settings
from meshnode.net.hyperswarm.installation import locate, missing_software
from support.lan_mesh import PORT, TUNED, eventually
from support.nat_lab import PUBLIC, RELAY, routed_lab
from support.nodes import Process

DHT_PORT = 49737
HERE = Path(__file__).parent


class SwarmLab:
    def __init__(self, nat):
        self.nat, self.lan = nat, nat.lan
        self.bootstrap = f"{self.lan.address(RELAY, PUBLIC)}:{DHT_PORT}"

    def node(self, host, home, *, transports=("quic", "hyperswarm"), limits=None):
        """Return a host's node without starting it."""
        settings = {"transports": list(transports), "hyperswarm_bootstrap": [self.bootstrap]}
        change_settings(home / "config.toml", settings)
        program = ["-m", "meshnode"] if limits is None else [str(TUNED), json.dumps(limits)]
        return Process(home, "--port", str(PORT), before=self.lan.enter(host), program=program)

    def script(self, name, *arguments):
        """Start a Node.js program on the public host."""
        node, package = locate()
        command = [node, str(HERE / name), str(package), *map(str, arguments)]
        return self.lan.popen(RELAY, command, stdout=subprocess.PIPE, text=True)


@contextmanager
def swarm_lab(home_kind="port-preserving", away_kind="port-preserving"):
    if missing := str(missing_software() or ""):
        pytest.skip(missing)
    with routed_lab(home_kind, away_kind) as nat:
        lab = SwarmLab(nat)
        # A peer needs answers from several addresses to tell how its NAT maps ports.
        others = [lab.lan.address(100 + number, PUBLIC) for number in range(4)]
        for address in others:
            lab.lan.configure(RELAY, "address", "add", f"{address}/24", "dev", "eth0")
        dht = lab.script("private_dht.cjs", DHT_PORT, lab.lan.address(RELAY, PUBLIC), *others)
        assert dht.stdout.readline() == "ready\n"
        yield lab


async def reached_by(node, **transports):
    """Wait until the node is connected to exactly these members, each by the given transport."""

    async def holds():
        return {peer.name: peer.transport for peer in await node.client.peers() if peer.linked} == transports

    return await eventually(holds)
