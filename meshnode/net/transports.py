"""A node's enabled transports, which share one authenticator and so one link per member (protocol §7)."""

import socket
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from meshnode.errors import CloseCode, TransportError
from meshnode.model.iroh_address import IrohAddress
from meshnode.net.host.addresses import Address
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.endpoint import Endpoint
from meshnode.net.transport.authentication import Authenticator
from meshnode.net.transport.config import Admit, EndpointConfig, IrohOptions, OnNotice
from meshnode.net.transport.counters import EndpointCounts
from meshnode.net.transport.interface import Tunnel
from meshnode.net.transport.link import Link
from meshnode.util.supervisor import Supervisor

if TYPE_CHECKING:
    from meshnode.net.hyperswarm.endpoint import HyperswarmEndpoint
    from meshnode.net.iroh.endpoint import IrohEndpoint


class Transports:
    """Starts with no transport. Call the `listen_` method of each one that is enabled."""

    def __init__(
        self,
        identity: EndpointIdentity,
        config: EndpointConfig,
        *,
        admit: Admit,
        on_link: Callable[[Link], None],
        on_notice: OnNotice = lambda _kind, _site, _text: None,
        counts: EndpointCounts | None = None,
        supervisor: Supervisor | None = None,
    ) -> None:
        self.authenticator = Authenticator(
            identity.key.site, identity.spki, config, admit=admit, on_link=on_link, on_notice=on_notice, counts=counts
        )
        self.quic: Endpoint | None = None
        self.iroh: IrohEndpoint | None = None
        self.hyperswarm: HyperswarmEndpoint | None = None
        self._identity = identity
        self._supervisor = supervisor or Supervisor()

    async def listen_quic(self, sock: socket.socket) -> None:
        self.quic = await Endpoint.listen(sock, self._identity, self.authenticator)

    async def listen_iroh(self, options: IrohOptions) -> None:
        from meshnode.net.iroh.endpoint import IrohEndpoint  # needs the extra

        self.iroh = IrohEndpoint(
            options, self.authenticator, self._identity.mesh_id, self._identity.key, self._supervisor
        )
        await self.iroh.listen()

    def listen_hyperswarm(self, bootstrap: Sequence[str], on_tunnels: Callable[[list[Tunnel]], None]) -> None:
        """Start the Hyperswarm endpoint, which keeps trying if its software is missing."""
        from meshnode.net.hyperswarm.endpoint import HyperswarmEndpoint  # off by default

        self.hyperswarm = HyperswarmEndpoint(
            self._identity, self.authenticator, bootstrap, on_tunnels, self._supervisor
        )
        self.hyperswarm.start()

    @property
    def port(self) -> int:
        """The QUIC endpoint's UDP port, or else iroh's, or 0."""
        endpoint = self.quic or self.iroh
        return 0 if endpoint is None else endpoint.port

    def links(self) -> list[Link]:
        return self.authenticator.links.live()

    def link_to(self, site: bytes) -> Link | None:
        return self.authenticator.links.link_to(site)

    def rerouted(self) -> None:
        for endpoint in (self.quic, self.hyperswarm, self.iroh):
            if endpoint is not None:
                endpoint.rerouted()

    async def dial(
        self,
        address: Address | IrohAddress | Tunnel,
        *,
        alpn: str,
        expect_site: bytes | None,
        timeout: float | None = None,  # noqa: ASYNC109 - applies to QUIC, where the addresses of one host share it
        on_proven: Callable[[], None] | None = None,
    ) -> Link:
        """Connect over the address's transport. Raises TransportError, with the close code if there was one."""
        if isinstance(address, IrohAddress) and self.iroh is not None:
            return await self.iroh.dial(address, alpn=alpn, expect_site=expect_site, on_proven=on_proven)
        if isinstance(address, Tunnel) and self.hyperswarm is not None:
            return await self.hyperswarm.dial(address, on_proven)
        if isinstance(address, Address) and self.quic is not None:
            return await self.quic.dial(
                address.host, address.port, alpn=alpn, expect_site=expect_site, timeout=timeout, on_proven=on_proven
            )
        raise TransportError(f"{address.label}: its transport is not in the setting `transports`")

    async def close(self, code: CloseCode = CloseCode.SHUTTING_DOWN, reason: str = "shutting down") -> None:
        self.authenticator.stop()
        for endpoint in (self.quic, self.hyperswarm, self.iroh):
            if endpoint is not None:
                await endpoint.close(code, reason)
