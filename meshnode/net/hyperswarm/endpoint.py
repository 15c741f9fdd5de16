"""A QUIC endpoint whose datagrams travel through Hyperswarm tunnels instead of a socket (protocol §7.8)."""

import asyncio
from collections.abc import Callable, Sequence

from meshnode.codec.digest import derive_key
from meshnode.errors import CloseCode, TransportError
from meshnode.limits import LINK_ANSWER_S
from meshnode.net.hyperswarm.forwarder import Forwarder
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.connection import Connection
from meshnode.net.quic.multiplexer import Multiplexer
from meshnode.net.transport.authentication import Authenticator
from meshnode.net.transport.config import ALPN_SYNC
from meshnode.net.transport.interface import Route, Tunnel
from meshnode.net.transport.link import Link
from meshnode.net.transport.network_change import fatal_network_change
from meshnode.net.udp.datagram_socket import Datagram
from meshnode.util.supervisor import BackgroundTasks, Supervisor
from meshnode.util.tasks import racing

_TOPIC_CONTEXT = "meshnode 2026 hyperswarm topic v1"
_YIELD_S = 2.0  # the side that opened a tunnel dials first, which avoids most duplicate links
_TUNNEL_CLOSED = "the Hyperswarm tunnel was closed"


def topic_of(mesh_id: bytes) -> bytes:
    """Derive a mesh's topic. It reveals nothing about the mesh id, and the public mesh tag does not lead to it."""
    return derive_key(_TOPIC_CONTEXT, mesh_id)


class HyperswarmEndpoint(Multiplexer):
    """Call `start` first. `on_tunnels` is given the open tunnels whenever they change, to have them dialed."""

    route = Route.HYPERSWARM

    def __init__(
        self,
        identity: EndpointIdentity,
        authenticator: Authenticator,
        bootstrap: Sequence[str],
        on_tunnels: Callable[[list[Tunnel]], None],
        supervisor: Supervisor,
    ) -> None:
        super().__init__(identity, authenticator, alpns=[ALPN_SYNC])
        topic = topic_of(identity.mesh_id)
        self.forwarder = Forwarder(topic, bootstrap, self._received_untrusted, self._tunnels_changed)
        self._on_tunnels = on_tunnels
        self._site_behind: dict[Tunnel, bytes | None] = {}  # the open tunnels; None until a member has used one
        self._addresses_changed = asyncio.Event()
        self._background = BackgroundTasks(supervisor)
        authenticator.on_member = self._on_member

    def start(self) -> None:
        """Start the forwarder in the background. Trouble with its process only shows in its `state`."""
        self._background.start("running Hyperswarm", self._run_forwarder)

    def rerouted(self) -> None:
        self._addresses_changed.set()

    async def dial(self, tunnel: Tunnel, on_proven: Callable[[], None] | None) -> Link:
        """Return a link to the tunnel's peer, connecting unless one that answers exists. Raises TransportError."""
        if not tunnel.opened_by_us:
            await asyncio.sleep(_YIELD_S)
        link = self.link_to(self._site_behind.get(tunnel) or b"")
        if link is not None and await link.ping(LINK_ANSWER_S):
            return link
        if tunnel not in self._site_behind:
            raise TransportError(_TUNNEL_CLOSED)
        try:
            return await self._connect(tunnel, ALPN_SYNC, None, self.config.handshake_s, on_proven)
        except TimeoutError:
            raise TransportError("no answer through the Hyperswarm tunnel") from None

    async def close(self, code: CloseCode = CloseCode.SHUTTING_DOWN, reason: str = "shutting down") -> None:
        await super().close(code, reason)
        await self._background.stop()

    async def _run_forwarder(self) -> None:
        """Replace the forwarder after a change of network, because it would be slow to learn its new NAT."""
        while True:
            change = fatal_network_change(self._addresses_changed, self._connections)
            async with racing(self.forwarder.run(), change) as (running, changed):
                (running if running.done() else changed).result()

    def _transmit(self, flight: Sequence[Datagram]) -> None:
        self.forwarder.send_all(flight)

    def _tunnels_changed(self) -> None:
        self._site_behind = {tunnel: self._site_behind.get(tunnel) for tunnel in self.forwarder.tunnels.values()}
        for connection in [each for each in self._connections if each.address not in self._site_behind]:
            connection.abandon(_TUNNEL_CLOSED)
        self._on_tunnels(list(self._site_behind))

    def _on_member(self, link: Link) -> None:
        """Keep a member's tunnel open, even if a direct link is preferred for now."""
        tunnel = link.connection.address if isinstance(link.connection, Connection) else None
        if isinstance(tunnel, Tunnel) and tunnel in self._site_behind:
            self._site_behind[tunnel] = link.site
            self.forwarder.trust(tunnel, link.site)
