"""Selects the transport of the tests marked `every_transport`.

They use QUIC, except in the network namespace in which `tests/transports/test_over_iroh.py` runs them again. iroh may
ask the router to map a port, so it must never run on the machine's own network.
"""

import os
import secrets
import socket
from typing import ClassVar

from meshnode.model.iroh_address import IrohAddress
from meshnode.net.transport.config import ALPN_SYNC, IrohOptions
from meshnode.net.transports import Transports
from support.ports import free_port

VARIABLE = "MESHNODE_TEST_TRANSPORT"
TRANSPORT = os.environ.get(VARIABLE, "quic")
ROUTE = {"quic": "lan", "iroh": "direct"}[TRANSPORT]  # as `peers` shows it


def require_isolation():
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "iroh may run only in a test's network namespace"


if TRANSPORT == "iroh":
    require_isolation()


def settings(**changes):
    """Return the settings of a node that uses only the selected transport, on loopback."""
    network = {"transports": [TRANSPORT], "iroh_relays": [], "mdns_enabled": False}
    return network | {"listen": "127.0.0.1", "port": free_port()} | changes


class IrohStation:
    """An iroh endpoint that is dialed by its port, like the QUIC endpoint."""

    relays = ()
    by_port: ClassVar[dict[int, IrohAddress]] = {}

    def __init__(self, transports, identity):
        self.transports, self.identity = transports, identity
        self.authenticator, self.port = transports.authenticator, transports.port
        self.links, self.link_to, self.close = transports.links, transports.link_to, transports.close
        self.by_port[self.port] = transports.iroh.socket.address

    @classmethod
    async def create(cls, host, port, *, identity, config, **callbacks):
        transports = Transports(identity, config, **callbacks)
        await transports.listen_iroh(IrohOptions(secrets.token_bytes(32), cls.relays, listen=host, port=port))
        return cls(transports, identity)

    async def dial(self, host, port, *, alpn=ALPN_SYNC, expect_site=None):
        return await self.transports.dial(self.by_port[port], alpn=alpn, expect_site=expect_site)
