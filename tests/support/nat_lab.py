"""Two home networks behind NAT routers, and a public host between them, in namespaces with no route out.

DESK ── home ── router ──┬── router ── away ── REMOTE
LAPTOP ─┘              relay                └─ LAPTOP, after `leave_home`

The public host runs a stand-in iroh relay, or a private Hyperswarm DHT.
"""

import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from support.lan import Lan

DESK, LAPTOP, REMOTE, HOME_ROUTER, AWAY_ROUTER, RELAY = range(6)
HOME, AWAY, PUBLIC = range(3)
BRIDGES = [[HOME], [HOME, AWAY], [AWAY], [HOME, PUBLIC], [AWAY, PUBLIC], [PUBLIC]]
RELAY_PORT = 3340

# Each kind of router: the options of its address translation, and an additional forwarding rule.
ROUTERS = {
    "port-preserving": ("", ""),
    "symmetric": ("random", ""),
    "udp-blocked": ("", "meta l4proto udp drop"),
}
RULES = """
table ip router {{
  chain translate {{ type nat hook postrouting priority srcnat; oifname eth1 masquerade {options}; }}
  chain to_router {{ type filter hook input priority filter; iifname eth1 ct state new drop; }}
  chain through {{
    type filter hook forward priority filter
    iifname eth1 ct state new drop
    {rule}
  }}
}}
"""


class NatLab:
    def __init__(self, lan):
        self.lan = lan
        self.relay_url = f"http://{lan.address(RELAY, PUBLIC)}:{RELAY_PORT}"

    def leave_home(self):
        self._attach_laptop("eth1", "eth0", self.lan.address(AWAY_ROUTER, AWAY))

    def come_home(self):
        self._attach_laptop("eth0", "eth1", self.lan.address(HOME_ROUTER, HOME))

    def _attach_laptop(self, up, down, gateway):
        self.lan.configure(LAPTOP, "link", "set", down, "down")
        self.lan.configure(LAPTOP, "link", "set", up, "up")
        self.lan.configure(LAPTOP, "route", "add", "default", "via", gateway)


@contextmanager
def routed_lab(home_kind, away_kind):
    """Build the lab with nothing running on the public host. The laptop starts at home."""
    with Lan(len(BRIDGES), bridges=BRIDGES) as lan:
        homes = (DESK, HOME_ROUTER, HOME, home_kind), (REMOTE, AWAY_ROUTER, AWAY, away_kind)
        for host, router, network, kind in homes:
            options, rule = ROUTERS[kind]
            lan.configure(host, "route", "add", "default", "via", lan.address(router, network))
            setup = [*lan.enter(router), "sh", "-ec", "echo 1 >/proc/sys/net/ipv4/ip_forward; nft -f -"]
            subprocess.run(setup, input=RULES.format(options=options, rule=rule), text=True, check=True)
        lab = NatLab(lan)
        lab.come_home()
        yield lab


@contextmanager
def nat_lab(kind):
    """Build the lab with both routers of one kind, and an iroh relay."""
    with routed_lab(kind, kind) as lab:
        program = [sys.executable, str(Path(__file__).with_name("iroh_relay.py"))]
        address = lab.lan.address(RELAY, PUBLIC)
        relay = lab.lan.popen(RELAY, [*program, address, str(RELAY_PORT)], stdout=subprocess.PIPE)
        assert relay.stdout.readline() == b"ready\n"
        yield lab
