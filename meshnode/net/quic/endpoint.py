"""A QUIC endpoint that dials and accepts many connections on one UDP socket (protocol §7)."""

import socket
from collections.abc import Callable, Sequence

from meshnode.errors import CloseCode, TransportError
from meshnode.net.host.resolver import HostResolver
from meshnode.net.host.socket_errors import describe_socket_error
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.multiplexer import Multiplexer
from meshnode.net.transport.authentication import Authenticator
from meshnode.net.transport.config import (
    ALPN_SYNC,
    Admit,
    EndpointConfig,
    OnNotice,
)
from meshnode.net.transport.counters import EndpointCounts
from meshnode.net.transport.happy_eyeballs import STAGGER_S, race
from meshnode.net.transport.interface import Route
from meshnode.net.transport.link import Link
from meshnode.net.udp.datagram_socket import Address, Datagram, DatagramSocket, address_text, bind, resolve


class Endpoint(Multiplexer):
    """Create with `create` or `listen`; `on_link` is called once per link, before its first byte is delivered."""

    route = Route.LAN

    def __init__(self, identity: EndpointIdentity, authenticator: Authenticator) -> None:
        super().__init__(identity, authenticator, authenticator.config.alpns)
        self._socket: DatagramSocket
        self._resolver = HostResolver()

    @classmethod
    async def create(
        cls,
        host: str,
        port: int,
        *,
        identity: EndpointIdentity,
        admit: Admit,
        on_link: Callable[[Link], None],
        on_notice: OnNotice = lambda _kind, _site, _text: None,
        config: EndpointConfig | None = None,
        counts: EndpointCounts | None = None,
    ) -> Endpoint:
        """Listen with an authenticator that no other transport shares."""
        authenticator = Authenticator(
            identity.key.site,
            identity.spki,
            config or EndpointConfig(),
            admit=admit,
            on_link=on_link,
            on_notice=on_notice,
            counts=counts,
        )
        return await cls.listen(bind(host, port), identity, authenticator)

    @classmethod
    async def listen(cls, sock: socket.socket, identity: EndpointIdentity, authenticator: Authenticator) -> Endpoint:
        """Start listening on a socket from `bind`."""
        endpoint = cls(identity, authenticator)
        endpoint._socket = DatagramSocket(sock, endpoint._received_untrusted)
        endpoint._probe_mtu = endpoint._socket.unfragmented
        await endpoint._socket.start()
        return endpoint

    @property
    def port(self) -> int:
        return self._socket.port

    def rerouted(self) -> None:
        self._socket.rerouted()
        for connection in self._connections:
            connection.rerouted()

    async def dial(
        self,
        host: str,
        port: int,
        *,
        alpn: str = ALPN_SYNC,
        expect_site: bytes | None = None,
        timeout: float | None = None,  # noqa: ASYNC109 - the addresses of one host share it
        on_proven: Callable[[], None] | None = None,
    ) -> Link:
        """Connect and return the accepted link. Raises TransportError, with the close code if there was one.

        `on_proven` is called once the peer is authenticated, before any duplicate link is resolved.
        """
        seconds = timeout or self.config.handshake_s
        addresses = await resolve(self._socket.raw, host, port, self._resolver, seconds)
        stagger_s = min(STAGGER_S, seconds / 2 / len(addresses))  # the last attempt gets at least half of the timeout
        failures: list[TransportError] = []

        async def attempt(address: Address, hold_others: Callable[[], None]) -> Link | None:
            def prove() -> None:
                hold_others()
                if on_proven is not None:
                    on_proven()

            left_s = seconds - stagger_s * addresses.index(address)
            try:
                return await self._dial_one(address, alpn, expect_site, left_s, prove)
            except TransportError as error:
                if error.code is not None:  # a refusal ends the race
                    raise
                failures.append(error)
                return None

        if (link := await race(addresses, attempt, stagger_s)) is None:
            raise failures[-1]
        return link

    async def close(self, code: CloseCode = CloseCode.SHUTTING_DOWN, reason: str = "shutting down") -> None:
        await super().close(code, reason)
        self._socket.close()

    def _transmit(self, flight: Sequence[Datagram]) -> None:
        self._socket.send_all(flight)

    async def _dial_one(
        self, address: Address, alpn: str, expect_site: bytes | None, seconds: float, on_proven: Callable[[], None]
    ) -> Link:
        self._socket.send_errors.pop(address, None)  # a timeout must not cite an earlier attempt's error
        try:
            return await self._connect(address, alpn, expect_site, seconds, on_proven)
        except TimeoutError:
            error = self._socket.send_errors.pop(address, None)
            silence = f"the peer is offline, or a firewall drops UDP port {address[1]}"
            cause = silence if error is None else f"sending failed: {describe_socket_error(error)}"
            raise TransportError(f"{address_text(address)}: no answer within {seconds:g} s: {cause}") from None
