"""Run many QUIC connections over one carrier of datagrams: a UDP socket or Hyperswarm tunnels (protocol §7).

Datagrams are routed by connection id, not by address, so a connection survives a change of the peer's address. A
datagram with an unknown id creates a connection only if it passes `HandshakeAdmission`, which keeps no state. After the
TLS handshake, `Authenticator` decides whether the connection becomes a link. No stream data reaches the node before
then.

Work is done in turns. A datagram, a timer or a write only schedules its connection. Each scheduled connection then
handles its events and transmits: right after a batch of datagrams, or otherwise in the event
loop's next iteration. A burst of input thus causes one transmission, and a write from a link's callback never re-enters
event processing.
"""

import asyncio
import logging
import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

import msgspec
from aioquic.buffer import Buffer
from aioquic.quic.configuration import SMALLEST_MAX_DATAGRAM_SIZE, QuicConfiguration
from aioquic.quic.packet import (
    QuicHeader,
    QuicPacketType,
    QuicProtocolVersion,
    encode_quic_retry,
    encode_quic_version_negotiation,
    pull_quic_header,
)
from aioquic.quic.retry import QuicRetryTokenHandler
from cryptography import x509

from meshnode.errors import CloseCode, TransportError
from meshnode.net.quic.aioquic_private import MutualConnection, configuration
from meshnode.net.quic.certificates import EndpointIdentity, authenticate_untrusted
from meshnode.net.quic.connection import Connection
from meshnode.net.transport.authentication import Authenticator, await_dial
from meshnode.net.transport.interface import Route
from meshnode.net.transport.link import Link
from meshnode.net.udp.datagram_socket import Address, Datagram
from meshnode.util.log_events import LogEvent, log_event

_LONG_HEADER = 0x80

logger = logging.getLogger("meshnode.net")

CONNECTION_ID_BYTES = 8
_VERSIONS = [int(QuicProtocolVersion.VERSION_1)]


class Multiplexer(ABC):
    """A subclass sends datagrams in `_transmit`, and passes those that arrive to `_received_untrusted`."""

    route: Route

    def __init__(self, identity: EndpointIdentity, authenticator: Authenticator, alpns: Sequence[str]) -> None:
        self.identity = identity
        self.authenticator = authenticator
        self.counts = authenticator.counts
        self.config = authenticator.config
        self._loop = asyncio.get_running_loop()
        self._by_id: dict[bytes, Connection] = {}
        self._connections: dict[Connection, None] = {}
        self._scheduled: dict[Connection, None] = {}
        self._turn_due: asyncio.Handle | None = None
        self._in_turn = False
        self._alpns = list(alpns)  # accepted on incoming connections
        self._added: dict[str, tuple[EndpointIdentity, Authenticator]] = {}  # by ALPN
        self._probe_mtu = False
        self._closed = False
        self._admission = HandshakeAdmission(self.send_all, self._loop.time, self.config.retry_from)

    @abstractmethod
    def _transmit(self, flight: Sequence[Datagram]) -> None: ...

    def links(self) -> list[Link]:
        return self.authenticator.links.live()

    def link_to(self, site: bytes) -> Link | None:
        return self.authenticator.links.link_to(site)

    def add_protocol(self, alpn: str, identity: EndpointIdentity, authenticator: Authenticator) -> None:
        """Also accept `alpn`, under another identity. Its peers never reach this endpoint's own authenticator."""
        self._added[alpn] = identity, authenticator

    def remove_protocol(self, alpn: str) -> None:
        """Undo `add_protocol`, and close that protocol's connections."""
        _, authenticator = self._added.pop(alpn)
        for connection in [each for each in self._connections if each.authenticator is authenticator]:
            connection.close_now(CloseCode.SHUTTING_DOWN, "shutting down")

    async def close(self, code: CloseCode = CloseCode.SHUTTING_DOWN, reason: str = "shutting down") -> None:
        if self._closed:
            return
        # Stop first, or closing a live link would activate its standby.
        self.authenticator.stop()
        for connection in list(self._connections):
            connection.close_now(code, reason)
        self._closed = True
        if self._turn_due is not None:
            self._turn_due.cancel()

    # --- Called by connections.

    def send_all(self, flight: Sequence[Datagram]) -> None:
        self.counts.datagrams_sent += len(flight)
        self.counts.bytes_sent += sum(len(data) for data, _ in flight)
        self._transmit(flight)

    def schedule(self, connection: Connection) -> None:
        """Have a connection processed once in the next turn, however often it is scheduled until then."""
        self._scheduled[connection] = None
        if self._turn_due is None and not self._in_turn:  # a running turn picks it up itself
            self._turn_due = self._loop.call_soon(self._run_turn)

    def add_connection_id(self, connection: Connection, connection_id: bytes) -> None:
        connection.connection_ids.add(connection_id)
        self._by_id[connection_id] = connection

    def remove_connection_id(self, connection: Connection, connection_id: bytes) -> None:
        connection.connection_ids.discard(connection_id)
        self._by_id.pop(connection_id, None)

    def on_handshake_untrusted(self, connection: Connection, certificates: list[x509.Certificate], alpn: str) -> None:
        identity = self.identity
        if not connection.opened_by_us and alpn not in self._alpns:
            if alpn not in self._added:  # removed during the handshake
                connection.close(CloseCode.SHUTTING_DOWN, "shutting down")
                return
            identity, connection.authenticator = self._added[alpn]
            self.authenticator.transfer(connection, connection.authenticator)
        try:
            peer = authenticate_untrusted(certificates, identity.mesh_id)
        except TransportError as error:
            connection.authenticator.on_authentication_failed(connection, error)
        else:
            connection.authenticator.on_authenticated(connection, peer, alpn, identity.spki)

    def release(self, connection: Connection) -> None:
        for connection_id in list(connection.connection_ids):
            self.remove_connection_id(connection, connection_id)
        self._connections.pop(connection, None)
        self._scheduled.pop(connection, None)

    # --- Datagrams.

    def _received_untrusted(self, batch: list[Datagram]) -> None:
        self.counts.datagrams_received += len(batch)
        self.counts.bytes_received += sum(len(data) for data, _ in batch)
        for data, address in batch:
            connection = self._connection_for_untrusted(data, address)
            if connection is not None:
                connection.receive_untrusted(data, address)
                self._scheduled[connection] = None
        self._process_scheduled()

    def _process_scheduled(self) -> None:
        self._in_turn = True
        try:
            while self._scheduled:
                connection, _ = self._scheduled.popitem()
                if connection in self._connections:  # it may have been released since it was scheduled
                    self._process(connection)
        finally:
            self._in_turn = False

    def _process(self, connection: Connection) -> None:
        try:
            connection.process()
        except Exception:  # a bug must close only this connection, never the listener
            work = f"a connection of {connection.remote_address}"
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=work)
            connection.abandon("internal error")

    def _run_turn(self) -> None:
        self._turn_due = None
        self._process_scheduled()

    def _connection_for_untrusted(self, data: bytes, address: Address) -> Connection | None:
        """Return the connection that a datagram belongs to, creating one for an admitted handshake. None drops it."""
        if not data:
            return None
        if not data[0] & _LONG_HEADER:  # only established connections use the short header
            return self._by_id.get(data[1 : 1 + CONNECTION_ID_BYTES])
        try:
            header = pull_quic_header(Buffer(data=data), host_cid_length=CONNECTION_ID_BYTES)
        except ValueError:
            return None
        known = self._by_id.get(header.destination_cid)
        if known is not None or self._closed:
            return known
        if self.authenticator.is_at_handshake_limit(address[0]):
            return None  # a genuine client retransmits
        admitted = self._admission.admit_untrusted(header, len(data), address, self.authenticator.handshaking)
        if admitted is None:
            return None
        quic = MutualConnection(
            configuration=self._configuration([*self._alpns, *self._added], is_client=False),
            original_destination_connection_id=admitted.original_destination,
            retry_source_connection_id=admitted.retry_source,
        )
        quic.identities = {alpn: identity for alpn, (identity, _) in self._added.items()}
        connection = self._add_connection(quic, address, opened_by_us=False)
        # A tunnel has had its own handshake. Otherwise, only the answer to a Retry proves the address.
        connection.address_proven = self.route is not Route.LAN or admitted.retry_source is not None
        # The client keeps using this id until it has received ours.
        self.add_connection_id(connection, header.destination_cid)
        self.authenticator.track_incoming(connection)
        return connection

    async def _connect(
        self,
        address: Address,
        alpn: str,
        expect_site: bytes | None,
        seconds: float,
        on_proven: Callable[[], None] | None,
    ) -> Link:
        """Connect to one resolved address, and return the link once both sides have accepted each other.

        `on_proven` is called after the handshake, even if the link must then wait behind a duplicate. Raises
        TimeoutError after `seconds`, or TransportError.
        """
        if self._closed:
            raise TransportError("the endpoint is closed", CloseCode.SHUTTING_DOWN)
        quic = MutualConnection(configuration=self._configuration([alpn], is_client=True))
        connection = self._add_connection(quic, address, opened_by_us=True)
        opened = self.authenticator.track_dial(connection, expect_site, on_proven)
        quic.connect(address, now=self._loop.time())
        self.schedule(connection)
        return await await_dial(opened, seconds, connection.close_now)

    def _configuration(self, alpns: list[str], *, is_client: bool) -> QuicConfiguration:
        return configuration(
            self.identity,
            is_client=is_client,
            alpns=alpns,
            idle_s=self.config.idle_s,
            window=self.config.window_bytes,
            probe_mtu=self._probe_mtu,
        )

    def _add_connection(self, quic: MutualConnection, address: Address, *, opened_by_us: bool) -> Connection:
        connection = Connection(quic, self, address, opened_by_us=opened_by_us)
        self._connections[connection] = None
        self.add_connection_id(connection, quic.host_cid)
        return connection


class AdmittedIds(msgspec.Struct, frozen=True):
    """An admitted Initial packet's connection ids, which the handshake must confirm."""

    original_destination: bytes
    retry_source: bytes | None


class HandshakeAdmission:
    """Screens the first datagram of each connection, using version negotiation and Retry (protocol §7.5, §12).

    Source addresses are unverified here, so no state is kept and no reply is larger than the datagram that caused it.
    """

    def __init__(self, send: Callable[[list[Datagram]], None], now: Callable[[], float], retry_from: int) -> None:
        self._send = send
        self._now = now
        self._retry_from = retry_from
        self._retry = QuicRetryTokenHandler()

    def admit_untrusted(self, header: QuicHeader, size: int, address: Address, handshaking: int) -> AdmittedIds | None:
        """Return the connection ids if this long-header packet may create a new connection, otherwise None.

        `size` is that of the datagram, and `handshaking` counts the handshakes in progress. May send a reply.
        """
        # Answering a short datagram could amplify spoofed traffic, and answering a negotiation could loop.
        if size < SMALLEST_MAX_DATAGRAM_SIZE or header.packet_type == QuicPacketType.VERSION_NEGOTIATION:
            return None
        if header.version not in _VERSIONS:
            reply = encode_quic_version_negotiation(
                source_cid=header.destination_cid, destination_cid=header.source_cid, supported_versions=_VERSIONS
            )
            self._send([(reply, address)])
            return None
        # Only an Initial packet starts a connection, and its id must have at least 8 bytes (RFC 9000 §7.2).
        if header.packet_type != QuicPacketType.INITIAL or len(header.destination_cid) < CONNECTION_ID_BYTES:
            return None
        if header.token:  # the client is answering a Retry
            return self._validate_token_untrusted(header, address)
        if handshaking >= self._retry_from:  # under load, a client must first prove its address
            self._send_retry(header, address)
            return None
        return AdmittedIds(header.destination_cid, None)

    def _send_retry(self, header: QuicHeader, address: Address) -> None:
        source = os.urandom(CONNECTION_ID_BYTES)
        token = self._retry.create_token(
            address=address,
            original_destination_connection_id=header.destination_cid,
            retry_source_connection_id=source,
            now=self._now(),
        )
        reply = encode_quic_retry(
            version=_VERSIONS[0],
            source_cid=source,
            destination_cid=header.source_cid,
            original_destination_cid=header.destination_cid,
            retry_token=token,
        )
        self._send([(reply, address)])

    def _validate_token_untrusted(self, header: QuicHeader, address: Address) -> AdmittedIds | None:
        """Validate a Retry token. It proves the address even if a Retry is no longer required."""
        try:
            original = self._retry.validate_token(
                address=address, destination_cid=header.destination_cid, token=header.token, now=self._now()
            )
        except ValueError:
            return None
        return AdmittedIds(original, header.destination_cid)
