"""The only module that uses aioquic's private names (protocol §7). A test fails if a release changes them.

aioquic has no public API for the following:

- Choosing the server's certificate by ALPN.
- Back-pressure. aioquic grows its flow-control windows as bytes arrive in order, whether or not they are read. Here the
  windows of the connection and of side streams advance as bytes are consumed.
- The bytes in flight, from which the windows of side streams are sized.
- Which side closed a connection, and whether its handshake is confirmed and its path validated.
- An idle timeout that holds when the process wakes from a long sleep.
- Restarting path MTU discovery after a local network change.
- Delayed acks and pacing. aioquic sends an ack in its own datagram after 1 ms, even if a reply could soon carry it. Its
  bursts are so small that the event loop's 1 ms timer resolution limits LAN throughput.
"""

import logging
import ssl
from collections.abc import Iterable

from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.congestion.cubic import K_CUBIC_LOSS_REDUCTION_FACTOR, CubicCongestionControl
from aioquic.quic.connection import Limit, NetworkAddress, QuicConnection, QuicConnectionState
from aioquic.quic.packet import QuicFrameType, QuicProtocolVersion
from aioquic.quic.packet_builder import QuicSentPacket
from aioquic.quic.recovery import QuicPacketPacer
from aioquic.quic.stream import QuicStream
from aioquic.tls import Epoch
from cryptography import x509

from meshnode.limits import DATAGRAM_BYTES, LARGEST_DATAGRAM_BYTES, PEER_STREAMS, SIDE_STREAM_WINDOW_BYTES
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.path_windows import PathWindows

_ACK_S = 0.01  # how long an ack waits for outgoing data; peers allow 25 ms
_BULK_ACK_S = 0.001  # the same after a second, full packet, because a small congestion window waits for the ack
_ACK_PACKETS = 8  # acknowledge immediately after this many packets
_IDLE_WINDOW_BYTES = 10 * DATAGRAM_BYTES  # the initial window; a smaller one may hold no MTU probe
_TICK_S = 1e-6  # puts a deadline that is exactly now into the past
_BURST_BYTES = 96 * 1024  # largest burst, subject to the congestion window
_PACE = 1.25  # congestion windows per round trip


def is_side_stream(stream_id: int) -> bool:
    return stream_id != 0 and not stream_id & 2  # that bit marks a unidirectional stream (RFC 9000 §2.1)


def configuration(
    identity: EndpointIdentity, *, is_client: bool, alpns: list[str], idle_s: float, window: int, probe_mtu: bool
) -> QuicConfiguration:
    """Return a QUIC v1 configuration with mutual TLS and no CA verification."""
    # aioquic logs every malformed packet, which would let any host flood the log. The endpoint posts notices instead.
    logging.getLogger("quic").setLevel(logging.CRITICAL)
    return QuicConfiguration(
        alpn_protocols=alpns,
        is_client=is_client,
        idle_timeout=idle_s,
        max_data=window,
        max_stream_data=window,
        max_datagram_size=LARGEST_DATAGRAM_BYTES if probe_mtu else DATAGRAM_BYTES,
        certificate=identity.certificate,
        private_key=identity.tls_key,
        supported_versions=[QuicProtocolVersion.VERSION_1],
        verify_mode=ssl.CERT_OPTIONAL,  # a missing certificate is also refused after the handshake
        certificate_verifier=_defer_authentication,
    )


def _defer_authentication(certificates: list[x509.Certificate], server_name: str | None) -> None:
    """Let TLS finish. `authenticate_untrusted` runs then, because a TLS alert cannot carry a close code (§7.2)."""


class ReceiveWindow(Limit):
    """Connection-level flow control that advances when bytes are consumed rather than received."""

    def __init__(self, window: int) -> None:
        self._window = window
        self._consumed = 0
        super().__init__(frame_type=QuicFrameType.MAX_DATA, name="max_data", value=window)

    def consume(self, size: int, least_window: int = 0) -> bool:
        """Mark bytes as consumed. Return whether a window update should be sent."""
        self._consumed += size
        window = max(self._window, least_window)
        increase = self._consumed + window - self.value
        if increase < window // 2:  # update in large steps, to save frames
            return False
        self.value += increase
        return True


class StreamSlots(Limit):
    """The peer's limit on bidirectional streams, which advances when this side has finished with one."""

    def __init__(self) -> None:
        self._granted = PEER_STREAMS
        super().__init__(frame_type=QuicFrameType.MAX_STREAMS_BIDI, name="max_streams_bidi", value=PEER_STREAMS)

    @property
    def value(self) -> int:
        return self._granted

    @value.setter
    def value(self, proposed: int) -> None:
        """Ignore aioquic, which frees a slot while the stream's data may still be unread."""

    def release(self) -> None:
        self._granted += 1


class _LanPacer(QuicPacketPacer):
    """A pacer with larger bursts and a rate slightly above one window per round trip (RFC 9002 §7.7)."""

    def update_rate(self, congestion_window: int, smoothed_rtt: float) -> None:
        """Set the rate, and allow bursts of `_BURST_BYTES`, but at most one window. `bucket_max` is in seconds."""
        super().update_rate(congestion_window, smoothed_rtt / _PACE)
        burst_s = _BURST_BYTES * smoothed_rtt / (_PACE * congestion_window)
        self.bucket_max = max(self.bucket_max, min(burst_s, smoothed_rtt / _PACE))


class _Cubic(CubicCongestionControl):
    """CUBIC (RFC 9438). Reno, aioquic's default, takes minutes to fill a long path again after one loss."""

    _used_window = 0

    def on_packet_sent(self, *, packet: QuicSentPacket) -> None:
        super().on_packet_sent(packet=packet)
        self._used_window = self.bytes_in_flight

    def on_packet_acked(self, *, now: float, packet: QuicSentPacket) -> None:
        """Grow the window only while it is used (RFC 9002 §7.8). An inflated one would turn pacing off."""
        if self.congestion_window < max(2 * self._used_window, _IDLE_WINDOW_BYTES):
            super().on_packet_acked(now=now, packet=packet)
        else:
            self.bytes_in_flight -= packet.sent_bytes
        self.last_ack = now  # aioquic takes the time of sending, so that a slow path seems idle

    def on_packets_lost(self, *, now: float, packets: Iterable[QuicSentPacket]) -> None:
        """Reduce from the flight before the ack. aioquic takes what the ack has left of it, which may be nothing."""
        reduced = int(min(self.congestion_window, self._used_window) * K_CUBIC_LOSS_REDUCTION_FACTOR)
        super().on_packets_lost(now=now, packets=packets)
        if self.congestion_window < reduced:
            self.congestion_window = self.ssthresh = reduced

    def on_rtt_measurement(self, *, now: float, rtt: float) -> None:
        """Use plain slow start. aioquic's HyStart mistakes delayed acks for a queue, and ends it at ten packets."""
        self.rtt = rtt


class MutualConnection(QuicConnection):
    """A QUIC connection with mutual TLS and bounded receive buffers."""

    def __init__(
        self,
        *,
        configuration: QuicConfiguration,
        original_destination_connection_id: bytes | None = None,
        retry_source_connection_id: bytes | None = None,
    ) -> None:
        super().__init__(
            configuration=configuration,
            original_destination_connection_id=original_destination_connection_id,
            retry_source_connection_id=retry_source_connection_id,
        )
        self.identities: dict[str, EndpointIdentity] = {}  # by ALPN, where a server does not use the configured one
        self.enable_path_mtu_discovery()  # up to the configured size
        self.receive_window = ReceiveWindow(configuration.max_data)
        self._local_max_data = self.receive_window
        self._local_max_data_window = 0  # so that aioquic never raises the limit itself
        self.stream_slots = StreamSlots()
        self._local_max_streams_bidi = self.stream_slots
        # More than the one in use, so that a second event stream gets an application close code.
        self._local_max_streams_uni.value = self._local_max_streams_uni.sent = PEER_STREAMS
        self._local_max_stream_data_bidi_local = self._local_max_stream_data_bidi_remote = SIDE_STREAM_WINDOW_BYTES
        self._loss._cc = _Cubic(DATAGRAM_BYTES)
        self._loss._pacer = _LanPacer(max_datagram_size=DATAGRAM_BYTES)
        self.unanswered_since: float | None = None  # since when an acknowledgement has been outstanding
        self.path_windows = PathWindows()
        self._sent_bytes = 0
        self._largest_acked = 0
        self._packets_to_ack = 0  # received packets not yet acknowledged

    def _alpn_handler(self, alpn_protocol: str) -> None:
        """Select the protocol's certificate, which TLS has yet to send."""
        super()._alpn_handler(alpn_protocol)
        if identity := self.identities.get(alpn_protocol):
            self.tls.certificate, self.tls.certificate_private_key = identity.certificate, identity.tls_key

    @property
    def decrypted_something(self) -> bool:
        """Whether any packet has been decrypted. If not, there may be no real peer."""
        return self._state != QuicConnectionState.FIRSTFLIGHT

    @property
    def confirmed(self) -> bool:
        """Whether both sides completed the handshake, so that the peer can read an application close code."""
        return self._handshake_confirmed

    @property
    def closing_locally(self) -> bool:
        """Whether this side closed the connection, explicitly or by idle timeout."""
        # aioquic enters DRAINING only when the peer closes.
        return self.closing_event is not None and self._state != QuicConnectionState.DRAINING

    def has_stream(self, stream_id: int) -> bool:
        return stream_id in self._streams

    def stream(self, stream_id: int) -> QuicStream:
        return self._streams[stream_id]

    def may_open(self, stream_id: int) -> bool:
        # The limit counts streams of one type, and the low two bits of an id are its type.
        return stream_id // 4 < self._remote_max_streams_bidi

    def set_stream_limit(self, stream: QuicStream, limit: int) -> None:
        """Let the peer send up to this offset, and keep aioquic from raising the limit itself."""
        stream.max_stream_data_local, stream.max_stream_data_local_window = limit, 0
        assert stream.stream_id is not None  # only a crypto stream has none
        self._streams_credited[stream.stream_id] = stream

    def unacknowledged(self, stream_id: int) -> int:
        stream = self._streams.get(stream_id)
        return 0 if stream is None else len(stream.sender._buffer)

    def in_flight(self, stream: QuicStream) -> int:
        """Estimate the bytes of a stream that are in the network or about to enter it."""
        unsent = stream.sender._buffer_stop - stream.sender.highest_offset
        # After a loss, the buffer also holds what has arrived beyond the gap.
        return min(len(stream.sender._buffer), unsent + self._loss.bytes_in_flight)

    def measure_path(self, now: float) -> None:
        rtt = self.get_statistics().smoothed_rtt or self.configuration.initial_rtt
        self.path_windows.update(now, rtt, self._sent_bytes - self._loss.bytes_in_flight, self.datagram_bytes)

    @property
    def proven_address(self) -> NetworkAddress | None:
        """The peer's current address, or None until the path is validated (RFC 9000 §8.2)."""
        path = self._network_paths[0] if self._network_paths else None
        return path.addr if path is not None and path.is_validated else None

    @property
    def datagram_bytes(self) -> int:
        return self._max_datagram_size

    def rerouted(self) -> None:
        """Restart path MTU discovery after a local network change."""
        if self._network_paths:
            self._promote_network_path(self._network_paths[0])

    def handle_timer(self, now: float) -> None:
        """Handle a deadline slightly after `now`, because rounding can make aioquic miss one that is exactly now."""
        super().handle_timer(now + _TICK_S)

    def _has_timed_out(self, now: float) -> bool:
        """Return whether the idle timeout has passed, as after a sleep, although its timer has yet to fire.

        Any datagram would restart it. The sleep would then count as a round trip, and delay retransmissions for hours.
        """
        return self._close_at is not None and now >= self._close_at

    # --- Acknowledgements.

    def receive_datagram(self, data: bytes, addr: NetworkAddress, now: float) -> None:
        """Receive a datagram, delaying its ack until enough packets arrive or outgoing data can carry it."""
        if self._has_timed_out(now):
            return
        space = self._spaces[Epoch.ONE_RTT] if self._handshake_confirmed else None
        before = -1 if space is None else space.largest_received_packet
        if space is not None:
            self._ack_delay = _ACK_S
        super().receive_datagram(data, addr, now)
        if space is None or space.ack_at is None:  # still in the handshake, or no ack is due
            self._packets_to_ack = 0
            return
        self._packets_to_ack += 1
        in_order = space.largest_received_packet == before + 1
        if self._packets_to_ack >= _ACK_PACKETS or not in_order:  # report gaps immediately (RFC 9000 §13.2.1)
            # Backdate it, because pacing can still delay an ack that is due exactly now.
            space.ack_at = min(space.ack_at, now - _TICK_S)
        elif self._packets_to_ack > 1 and len(data) >= DATAGRAM_BYTES:
            space.ack_at = min(space.ack_at, now + _BULK_ACK_S)

    def datagrams_to_send(self, now: float) -> list[tuple[bytes, NetworkAddress]]:
        """Return the pending datagrams, with a delayed ack if they can carry it, and update `unanswered_since`."""
        if self._has_timed_out(now):
            return []
        if not self._handshake_confirmed:
            return super().datagrams_to_send(now)
        space = self._spaces[Epoch.ONE_RTT]
        if space.ack_at is not None and self._has_pending_data:
            space.ack_at = min(space.ack_at, now - _TICK_S)
        flight = super().datagrams_to_send(now)
        self._sent_bytes += sum(len(data) for data, _ in flight)
        if space.ack_at is None:  # the ack has been sent
            self._packets_to_ack = 0
        if not space.ack_eliciting_in_flight:
            self.unanswered_since = None
        elif self.unanswered_since is None or space.largest_acked_packet > self._largest_acked:
            self.unanswered_since = now
        self._largest_acked = space.largest_acked_packet
        return flight

    @property
    def _has_pending_data(self) -> bool:
        return bool(self._ping_pending) or any(not each.sender.buffer_is_empty for each in self._streams_queue.values())
