"""One QUIC connection: its handshake, streams and shutdown (protocol §7).

Peer input is delivered to the link, closes the connection, or is ignored. Receiving and writing only change aioquic's
state. The endpoint then calls `process`, which processes the events of all received datagrams and transmits once, so
that acks and replies share packets. Only event frames are transmitted at once.

===========  =============  ==========================================================================
state        condition      meaning
===========  =============  ==========================================================================
handshaking  initially      the peer is unknown, so the bytes that it may send are limited
handshaken   `_handshaken`  TLS is complete, and the owner has been given the peer's certificates
usable       `usable`       the peer is accepted, and stream data goes to `sink`
closing      `closing`      this side has decided to close, and discards stream data
ended        `ending`       the sink and the owner have been told, exactly once
released     `_release`     the timer is cancelled and the connection ids are released
===========  =============  ==========================================================================

In TLS 1.3 the dialer finishes its handshake before the acceptor has seen the dialer's certificate. An outgoing
connection therefore becomes usable only when the acceptor confirms the handshake or sends data.

An ended connection stays routed until it is released, so that a peer that missed the close gets it again. `abandon`
skips that, and sends nothing.
"""

import asyncio
from typing import TYPE_CHECKING

from aioquic.quic import events
from aioquic.quic.exceptions import QuicError

from meshnode.errors import CloseCode
from meshnode.limits import LABEL_BYTES, LINK_MOVE_S
from meshnode.net.quic.aioquic_private import MutualConnection, is_side_stream
from meshnode.net.quic.driver import Driver, Keepalive
from meshnode.net.quic.error_messages import (
    APPLICATION_ERROR,
    NO_APPLICATION_PROTOCOL,
    OTHER_PROTOCOL,
    describe_quic_error,
)
from meshnode.net.quic.side_streams import SideStreams, StreamEvent
from meshnode.net.transport.interface import CloseInfo, SideStream, Sink, close_code_of
from meshnode.net.udp.datagram_socket import Address, address_text, host_of

if TYPE_CHECKING:
    from meshnode.net.quic.multiplexer import Multiplexer

_CONTROL = 0  # the first bidirectional stream of the QUIC client
_CLIENT_EVENTS, _SERVER_EVENTS = 2, 3  # the first unidirectional stream of either side
_CONFIRM_S = 1.0  # how long a refusing dialer waits for handshake confirmation before closing


class Connection:
    """An incoming or outgoing connection, from its first datagram until its ids are released."""

    def __init__(self, quic: MutualConnection, owner: Multiplexer, address: Address, *, opened_by_us: bool) -> None:
        self.quic = quic
        self.opened_by_us = opened_by_us
        self.route = owner.route
        self.authenticator = owner.authenticator  # the negotiated ALPN may select another
        self.address = address  # the peer's; it can change through migration (RFC 9000 §9)
        self.sink: Sink | None = None
        self.ending: CloseInfo | None = None
        self.connection_ids: set[bytes] = set()
        self.usable = False  # mutually authenticated
        self.address_proven = False  # by a Retry, before the handshake
        self._own_events, self._peer_events = (
            (_CLIENT_EVENTS, _SERVER_EVENTS) if opened_by_us else (_SERVER_EVENTS, _CLIENT_EVENTS)
        )
        self._owner = owner
        self._config = owner.config
        self._loop = asyncio.get_running_loop()
        self.begun = self._loop.time()
        self.keepalive = Keepalive(quic, self._wake, self._config.keep_alive_s)
        self._driver = Driver(quic, send=owner.send_all, wake=self._wake, broken=self.abandon)
        self._next_move_report_at = 0.0  # earliest time to report another address change
        self._handshake_bytes = 0
        self._handshaken = False
        self._deferred_close: tuple[CloseCode, str] | None = None
        self._received_by_stream: dict[int, list[bytes]] = {}
        self._side_streams = SideStreams(quic, self._wake, opened_by_us=opened_by_us)
        self._opened_streams: list[SideStream] = []  # by the peer, in this wake-up
        self._control_backlog = bytearray()  # outgoing bytes, held until the client opens the control stream

    # --- Called by the endpoint.

    def receive_untrusted(self, data: bytes, address: Address) -> None:
        """Receive one datagram. The caller must call `process` afterwards."""
        self.keepalive.record_received()
        if not self._handshaken:
            self._handshake_bytes += len(data)
            if self._handshake_bytes > self._config.handshake_bytes:
                self.abandon("handshake size limit exceeded")
                return
        self._driver.receive_untrusted(data, address)

    def process(self) -> None:
        self.quic.measure_path(self._loop.time())
        self._process_events_untrusted()
        if self.ending is None and self.quic.closing_event is not None:
            # Not on `ConnectionClosing`, because the data that preceded it must be delivered first.
            self._end_from_event(self.quic.closing_event)
        if self.ending is None and self._control_backlog and self.quic.has_stream(_CONTROL):
            # The dialer has now opened the control stream, so the bytes that waited for it can go.
            backlog, self._control_backlog = bytes(self._control_backlog), bytearray()
            self._write(_CONTROL, backlog)
        if self.ending is None and self.sink is not None:
            self.sink.progressed()  # acks may have freed send buffers
            self._side_streams.progressed()
        self._check_migration()
        self._driver.transmit()

    def rerouted(self) -> None:
        self.quic.rerouted()
        self._wake()

    def abandon(self, reason: str) -> None:
        """Drop the connection without sending anything, because the peer is unauthenticated or gone."""
        self._end(CloseInfo(None, reason, local=True))
        self._release()

    def use(self, sink: Sink) -> None:
        self.sink = sink
        self.usable = True
        self.keepalive.start()

    def close_now(self, code: CloseCode, reason: str) -> None:
        """Close and transmit immediately, for when the socket is about to close."""
        self.close(code, reason)
        self._send_deferred_close()
        self.process()
        self._release()

    # --- Called by the link and the authenticator.

    @property
    def remote_address(self) -> str:
        return address_text(self.address)

    @property
    def host(self) -> str:
        """The peer's IPv4 address or IPv6 prefix."""
        return host_of(self.address)

    @property
    def source(self) -> str:
        return self.address[0]

    @property
    def answered(self) -> bool:
        return self.quic.decrypted_something

    @property
    def unanswered_s(self) -> float:
        return self.keepalive.unanswered_s

    async def ping(self, seconds: float) -> bool:
        return await self.keepalive.ping(seconds)

    async def open_stream(self) -> SideStream:
        if self.opened_by_us:
            self._write(_CONTROL, b"")  # a later stream implicitly opens this one for the peer
            self._wake()
        return await self._side_streams.open()

    @property
    def closing(self) -> bool:
        return self.ending is not None or self._deferred_close is not None or self.quic.closing_locally

    def close(self, code: CloseCode, reason: str) -> None:
        """Transmit queued data, then close with an application close code.

        If the connection is already closing, the first code and reason stand.
        """
        if self.ending is not None or self._deferred_close is not None or self.quic.closing_event is not None:
            return
        reason = reason.encode()[:LABEL_BYTES].decode(errors="ignore")
        if self.opened_by_us and not self.quic.confirmed:
            # Wait for handshake confirmation. Before it, the peer would see only a generic application error.
            self._deferred_close = (code, reason)
            self._loop.call_later(_CONFIRM_S, self._send_deferred_close)
        else:
            self._driver.transmit()
            self.quic.close(error_code=int(code), reason_phrase=reason)
        self._wake()

    def send_control(self, data: bytes) -> None:
        """Write to the control stream. A server buffers the data until the client opens the stream."""
        if self._control_backlog or not (self.opened_by_us or self.quic.has_stream(_CONTROL)):
            self._control_backlog += data
        else:
            self._write(_CONTROL, data)
            self._wake()
        if self.control_unacknowledged > self._config.control_bytes:
            self.close(CloseCode.LIMIT, "too much unread data on the control stream")

    def send_events(self, data: bytes) -> None:
        self._write(self._own_events, data)
        self._driver.transmit()  # now, because the application may keep the event loop busy after its write

    def consumed(self, size: int) -> None:
        if self.quic.receive_window.consume(size):  # true once enough is freed to send a window update
            self._wake()

    @property
    def control_unacknowledged(self) -> int:
        return len(self._control_backlog) + self.quic.unacknowledged(_CONTROL)

    @property
    def events_unacknowledged(self) -> int:
        return self.quic.unacknowledged(self._own_events)

    # --- Event processing.

    def _process_events_untrusted(self) -> None:
        while (event := self.quic.next_event()) is not None:
            self._handle_untrusted(event)
        # A datagram that only looked like the start of a handshake must not hold a connection until the timeout.
        if not self.opened_by_us and not self.quic.decrypted_something:
            self.abandon("no packet could be decrypted")
        if self.closing:
            self._received_by_stream.clear()
            if self.quic.confirmed:
                self._send_deferred_close()
            return
        # Stream data also shows that the peer accepted us, in case the confirmation was lost.
        is_accepted = self.quic.confirmed or self._received_by_stream or self._opened_streams
        if self._handshaken and not self.usable and is_accepted:
            self.authenticator.confirmed(self)
        if self._received_by_stream and self.sink is not None:
            chunks, self._received_by_stream = self._received_by_stream, {}
            self.sink.received_untrusted(
                b"".join(chunks.get(_CONTROL, ())), b"".join(chunks.get(self._peer_events, ()))
            )
        while self._opened_streams and self.sink is not None:
            self.sink.stream_opened_untrusted(self._opened_streams.pop(0))

    def _handle_untrusted(self, event: events.QuicEvent) -> None:
        """Handle one of aioquic's events. Only side streams may be reset; the others last as long as the connection."""
        match event:
            case events.StreamDataReceived() | events.StreamReset() | events.StopSendingReceived() if is_side_stream(
                event.stream_id
            ):
                self._side_stream_event_untrusted(event)
            case events.StreamDataReceived():
                self._stream_data_untrusted(event)
            case events.HandshakeCompleted():
                self._handshaken = True
                if event.session_resumed or event.early_data_accepted:
                    self.close(CloseCode.NOT_AUTHENTICATED, "a resumed TLS session has no certificate")
                else:
                    self._owner.on_handshake_untrusted(self, event.peer_certificates, event.alpn_protocol or "")
            case events.PingAcknowledged():
                self.keepalive.answered(event.uid)
            case events.ConnectionIdIssued():
                self._owner.add_connection_id(self, event.connection_id)
            case events.ConnectionIdRetired():
                self._owner.remove_connection_id(self, event.connection_id)
            case events.StreamReset() | events.StopSendingReceived() | events.DatagramFrameReceived():
                self.close(CloseCode.PROTOCOL_ERROR, "stream resets and QUIC datagrams are not allowed")
            case events.ConnectionTerminated():
                self._end_from_event(event)
                self._release()

    def _stream_data_untrusted(self, event: events.StreamDataReceived) -> None:
        if event.stream_id not in (_CONTROL, self._peer_events):
            self.close(CloseCode.PROTOCOL_ERROR, f"stream {event.stream_id} is neither the control nor an event stream")
        elif not self._handshaken:
            self.close(CloseCode.NOT_AUTHENTICATED, "stream data before the handshake")
        elif event.data:
            self._received_by_stream.setdefault(event.stream_id, []).append(event.data)

    def _side_stream_event_untrusted(self, event: StreamEvent) -> None:
        if not self._handshaken:
            self.close(CloseCode.NOT_AUTHENTICATED, "stream data before the handshake")
        elif (opened := self._side_streams.handle_untrusted(event)) is not None:
            self._opened_streams.append(opened)

    def _check_migration(self) -> None:
        """Adopt the peer's new address once QUIC has validated it, and tell the link, at most once per LINK_MOVE_S."""
        address = self.quic.proven_address
        if address is not None and address != self.address and self._loop.time() >= self._next_move_report_at:
            self.address, self._next_move_report_at = address, self._loop.time() + LINK_MOVE_S
            if self.ending is None and self.sink is not None:
                self.sink.moved()

    def _write(self, stream_id: int, data: bytes) -> None:
        """Queue bytes on a stream for the next transmission. Does nothing once the connection is closing."""
        if self.ending is not None or self.quic.closing_event is not None:
            return
        try:
            self.quic.send_stream_data(stream_id, data)
        except QuicError:  # the peer stopped the stream during this wake-up
            self.close(CloseCode.PROTOCOL_ERROR, "a required stream was closed")

    def _wake(self) -> None:
        self._owner.schedule(self)

    # --- Shutdown.

    def _send_deferred_close(self) -> None:
        if self._deferred_close is not None and self.quic.closing_event is None:
            code, reason = self._deferred_close
            self.quic.close(error_code=int(code), reason_phrase=reason)
            self._wake()

    def _end_from_event(self, event: events.ConnectionClosing | events.ConnectionTerminated) -> None:
        code, reason, local = None, event.reason_phrase, self.quic.closing_locally
        is_quic_error = event.frame_type is not None  # only a transport-level close names a frame type
        if not is_quic_error:
            code = close_code_of(event.error_code)
        elif event.error_code == NO_APPLICATION_PROTOCOL:
            reason = OTHER_PROTOCOL
        if code is None and not reason:
            unknown = f"the peer closed with unknown code {event.error_code}"
            reason = describe_quic_error(event.error_code) if is_quic_error else unknown
        # During the handshake, QUIC replaces the peer's close code with this generic error.
        peer_gave_up = is_quic_error and not local and event.error_code == APPLICATION_ERROR
        self._end(CloseInfo(code, reason, local, abandoned=peer_gave_up))

    def _end(self, ending: CloseInfo) -> None:
        """Report that the connection has ended. Later calls do nothing."""
        if self.ending is not None:
            return
        self.ending = ending
        self.keepalive.stop()
        self._received_by_stream.clear()
        self._control_backlog.clear()
        self._side_streams.ended(ending)
        if self.sink is not None:
            self.sink.ended(ending)
        self.authenticator.ended(self, ending)

    def _release(self) -> None:
        self._driver.stop()
        self._owner.release(self)
