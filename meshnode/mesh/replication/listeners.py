"""Start a node's enabled transports, and keep its published iroh address current (protocol §7)."""

import asyncio
import errno
import socket
from dataclasses import replace
from typing import TYPE_CHECKING

from meshnode.errors import TransportError
from meshnode.home.iroh_settings import iroh_options
from meshnode.home.network_settings import NetworkSettings
from meshnode.model.iroh_address import IrohAddress, iroh_secret
from meshnode.model.transports import TRANSPORT_IROH, TRANSPORT_QUIC
from meshnode.net.udp.datagram_socket import bind
from meshnode.util.supervisor import report_success

if TYPE_CHECKING:
    from meshnode.mesh.discovery.iroh_directory import IrohDirectory
    from meshnode.net.iroh.endpoint import IrohEndpoint
    from meshnode.net.transports import Transports

ADDRESS_POLL_S = 1.0


async def listen(transports: Transports, settings: NetworkSettings, iroh_port: int) -> str:
    """Start the enabled transports. Return a notice if the QUIC port was taken.

    `iroh_port` is the port that iroh used last. It is used again if QUIC has the configured one.
    """
    config, notice = settings.config, ""
    if TRANSPORT_QUIC in config.transports:
        sock, notice = _bind_port(settings)
        await transports.listen_quic(sock)
    if TRANSPORT_IROH in config.transports:
        # Without relays, members can only dial the port that they last learned.
        port = config.port if transports.quic is None else iroh_port
        await transports.listen_iroh(iroh_options(config, iroh_secret(settings.key, settings.mesh_id), port))
    return notice


def publish_address(endpoint: IrohEndpoint | None, directory: IrohDirectory) -> IrohAddress | None:
    """Publish and return the endpoint's address, or None if iroh is disabled and there is no `endpoint`.

    The last relay is kept while iroh has none, as when offline.
    """
    address = None if endpoint is None else endpoint.socket.address
    last = directory.last_own_address
    if endpoint is not None and address is not None and not address.relay:
        address = replace(address, relay=endpoint.socket.likely_relay("" if last is None else last.relay))
    directory.publish(address)
    return address


async def follow_address(endpoint: IrohEndpoint, directory: IrohDirectory) -> None:
    while True:
        await asyncio.sleep(ADDRESS_POLL_S)
        publish_address(endpoint, directory)
        report_success()


def _bind_port(settings: NetworkSettings) -> tuple[socket.socket, str]:
    """Bind the configured port, or any other with a notice if it is in use. Peers learn the port by discovery."""
    # Both forms mean all interfaces, IPv4 included.
    host = "" if settings.config.listen == "::" else settings.config.listen
    try:
        return bind(host, settings.config.port), ""
    except TransportError as error:
        cause = error.__cause__
        is_port_taken = isinstance(cause, OSError) and cause.errno == errno.EADDRINUSE
        if settings.port_asked or not is_port_taken:  # a port that the caller chose is never replaced
            raise
        return bind(host, 0), f"{error}: listening on another port until the next start"
