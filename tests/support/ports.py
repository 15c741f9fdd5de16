"""Loopback ports that stay free until the test uses them, and while it restarts a node.

A port found by binding to 0 is free only at that instant: the kernel may give it to any other socket. These ports lie
below the ephemeral range, in a block that belongs to one test process.
"""

import itertools
import socket
from contextlib import suppress
from functools import cache

FIRST, END, BLOCK = 10_000, 32_000, 250


@cache
def _own_ports():
    """Claim a block by holding its first port until the process ends, and cycle through the others."""
    for first in range(FIRST, END, BLOCK):
        with socket.socket() as claim, suppress(OSError):
            claim.bind(("127.0.0.1", first))
            claim.detach()
            return itertools.cycle(range(first + 1, first + BLOCK))
    raise RuntimeError("every block of test ports is taken")


def free_port() -> int:
    """Return a port that is free for both UDP and TCP."""
    for port in itertools.islice(_own_ports(), BLOCK):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, suppress(OSError):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port
    raise RuntimeError("every test port of this process is in use")
