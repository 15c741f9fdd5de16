"""The only module that uses aioquic's private names (profile §7). A test fails if a release changes them.

aioquic has no public API for the following:

- Mutual TLS. A server requests a client certificate only if a flag is set on its TLS context, which is created when the
  first datagram arrives.
- Back-pressure. aioquic doubles its flow-control windows as bytes arrive, which lets a peer choose how much is
  buffered. Here the windows of the connection and of side streams advance as bytes are consumed.
- Prompt close detection. `ConnectionTerminated` is emitted three probe timeouts after the close.
- Path MTU discovery. aioquic uses a fixed datagram size.
- Delayed acks and pacing. aioquic sends an ack in its own datagram after 1 ms, even if a reply could soon carry it. Its
  bursts are so small that the event loop's 1 ms timer resolution limits LAN throughput.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Iterable

from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.congestion.reno import RenoCongestionControl
from aioquic.quic.connection import (
    MAX_STREAM_DATA_FRAME_CAPACITY,
    Limit,
    NetworkAddress,
    QuicConnection,
    QuicConnectionState,
)
from aioquic.quic.events import ConnectionTerminated
from aioquic.quic.packet import QuicFrameType, QuicPacketType, QuicProtocolVersion
from aioquic.quic.packet_builder import QuicDeliveryState, QuicPacketBuilder, QuicSentPacket
from aioquic.quic.recovery import QuicPacketPacer, QuicPacketSpace
from aioquic.quic.stream import QuicStream
from aioquic.tls import Epoch
from cryptography import x509

from meshnode.limits import DATAGRAM_BYTES, PEER_STREAMS, SIDE_STREAM_WINDOW_BYTES
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.path_mtu import PathSize, Probe

_PROBE_TIMEOUTS = 3  # QUIC probe timeouts after which an MTU probe counts as lost
_PROBE_S = 0.5  # minimum MTU probe timeout, since a busy peer takes longer than the round trip
_ACK_S = 0.01  # how long an ack waits for outgoing data; peers allow 25 ms
_ACK_PACKETS = 8  # acknowledge immediately after this many packets
_TICK_S = 1e-6  # backdates an ack, because pacing can still delay one that is due exactly now
_BURST_BYTES = 96 * 1024  # largest burst, subject to the congestion window
_PACE = 1.25  # congestion windows per round trip


def is_side_stream(stream_id: int) -> bool:
    """Return whether a stream is bidirectional and not the control stream."""
    return stream_id != 0 and not stream_id & 2  # that bit marks a unidirectional stream (RFC 9000 §2.1)


def configuration(
    identity: EndpointIdentity, *, is_client: bool, alpns: list[str], idle_s: float, window: int
) -> QuicConfiguration:
    """Return a QUIC v1 configuration without CA verification. The transport binding authenticates the peer."""
    # aioquic logs every malformed packet, which would let any host flood the log. The endpoint posts notices instead.
    logging.getLogger("quic").setLevel(logging.CRITICAL)
    return QuicConfiguration(
        alpn_protocols=alpns,
        is_client=is_client,
        idle_timeout=idle_s,
        max_data=window,
        max_stream_data=window,
        max_datagram_size=DATAGRAM_BYTES,
        certificate=identity.certificate,
        private_key=identity.tls_key,
        supported_versions=[QuicProtocolVersion.VERSION_1],
        verify_mode=ssl.CERT_NONE,
    )


class ReceiveWindow(Limit):
    """Connection-level flow control that advances when bytes are consumed rather than received."""

    def __init__(self, window: int) -> None:
        self._window = window
        self._consumed = 0
        self._granted = window
        super().__init__(frame_type=QuicFrameType.MAX_DATA, name="max_data", value=window)

    @property
    def value(self) -> int:
        return self._granted

    @value.setter
    def value(self, proposed: int) -> None:
        """Ignore aioquic's attempts to double the window."""

    def consume(self, size: int) -> bool:
        """Mark bytes as consumed. Return whether a window update should be sent."""
        self._consumed += size
        increase = self._consumed + self._window - self._granted
        if increase < self._window // 2:  # update in large steps, to save frames
            return False
        self._granted += increase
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
        """Let the peer open one more stream."""
        self._granted += 1


class _ObservedReno(RenoCongestionControl):
    """Reno congestion control that also tracks overdue acks and feeds path MTU discovery."""

    def __init__(self, path: PathSize) -> None:
        super().__init__(max_datagram_size=path.size)
        self.unanswered_since: float | None = None
        self._path = path

    def on_packet_sent(self, *, packet: QuicSentPacket) -> None:
        super().on_packet_sent(packet=packet)
        if self.unanswered_since is None and packet.is_ack_eliciting:
            self.unanswered_since = packet.sent_time

    def on_packet_acked(self, *, now: float, packet: QuicSentPacket) -> None:
        """Restart the wait for an ack if packets remain in flight, and record that this size got through."""
        super().on_packet_acked(now=now, packet=packet)
        self.unanswered_since = now if self.bytes_in_flight else None
        self._path.arrived(packet.sent_bytes)

    def on_packets_expired(self, *, packets: Iterable[QuicSentPacket]) -> None:
        """Report the packets that aioquic gave up on to path MTU discovery, as a loss."""
        expired = list(packets)
        super().on_packets_expired(packets=expired)
        self._path.lost(min((packet.sent_bytes for packet in expired), default=0))

    def on_packets_lost(self, *, now: float, packets: Iterable[QuicSentPacket]) -> None:
        """Report the smallest lost packet to path MTU discovery: losing only large ones suggests a lower MTU."""
        lost = list(packets)
        super().on_packets_lost(now=now, packets=lost)
        self._path.lost(min((packet.sent_bytes for packet in lost), default=0))

    def resize(self, size: int) -> None:
        """Change the maximum datagram size (RFC 9002 §7.2)."""
        self._max_datagram_size = size
        self.congestion_window = max(self.congestion_window, 2 * size)


class _LanPacer(QuicPacketPacer):
    """A pacer with larger bursts and a rate slightly above one window per round trip (RFC 9002 §7.7)."""

    def update_rate(self, congestion_window: int, smoothed_rtt: float) -> None:
        """Set the rate, and allow bursts of `_BURST_BYTES`, but at most one window. `bucket_max` is in seconds."""
        super().update_rate(congestion_window, smoothed_rtt / _PACE)
        burst_s = _BURST_BYTES * smoothed_rtt / (_PACE * congestion_window)
        self.bucket_max = max(self.bucket_max, min(burst_s, smoothed_rtt / _PACE))


class MutualConnection(QuicConnection):
    """A QUIC connection with mutual TLS and bounded receive buffers."""

    def __init__(
        self,
        *,
        configuration: QuicConfiguration,
        datagram_sizes: Iterable[int] = (),
        original_destination_connection_id: bytes | None = None,
        retry_source_connection_id: bytes | None = None,
    ) -> None:
        super().__init__(
            configuration=configuration,
            original_destination_connection_id=original_destination_connection_id,
            retry_source_connection_id=retry_source_connection_id,
        )
        self.receive_window = ReceiveWindow(configuration.max_data)
        self._local_max_data = self.receive_window
        self.stream_slots = StreamSlots()
        self._local_max_streams_bidi = self.stream_slots
        # More than the one in use, so that a second event stream gets an application close code.
        self._local_max_streams_uni.value = self._local_max_streams_uni.sent = PEER_STREAMS
        self._local_max_stream_data_bidi_local = self._local_max_stream_data_bidi_remote = SIDE_STREAM_WINDOW_BYTES
        self._path_size = PathSize(datagram_sizes)
        self._mtu_address: NetworkAddress | None = None  # the peer address that `_path_size` applies to
        self._congestion = self._loss._cc = _ObservedReno(self._path_size)
        self._loss._pacer = _LanPacer(max_datagram_size=self._path_size.size)
        self._packets_to_ack = 0  # received packets not yet acknowledged

    def _initialize(self, peer_cid: bytes) -> None:
        """Make a server ask for the client's certificate, now that its TLS context exists."""
        super()._initialize(peer_cid)
        if not self._is_client:
            self.tls._request_client_certificate = True

    @property
    def decrypted_something(self) -> bool:
        """Whether any packet has been decrypted. If not, there may be no real peer."""
        return self._state != QuicConnectionState.FIRSTFLIGHT

    @property
    def confirmed(self) -> bool:
        """Whether both sides completed the handshake, so that the peer can read an application close code."""
        return self._handshake_confirmed

    @property
    def peer_certificates(self) -> list[x509.Certificate]:
        """The peer's certificates. TLS proves only that it holds the first one's private key."""
        if self.tls._peer_certificate is None:
            return []
        return [self.tls._peer_certificate, *self.tls._peer_certificate_chain]

    @property
    def ending(self) -> ConnectionTerminated | None:
        """The close event, available as soon as closing starts."""
        return self._close_event

    @property
    def closing_locally(self) -> bool:
        """Whether this side closed the connection, explicitly or by idle timeout."""
        # aioquic enters DRAINING only when the peer closes.
        return self._close_event is not None and self._state != QuicConnectionState.DRAINING

    @property
    def kept_handshake_bytes(self) -> int:
        """The buffered bytes of an incomplete TLS message, whose declared length may be up to 16 MiB."""
        return len(self.tls._receive_buffer)

    @property
    def kept_packets(self) -> int:
        """The number of sent packets awaiting acknowledgement, which a peer may withhold."""
        return sum(len(space.sent_packets) for space in self._spaces.values())

    def has_stream(self, stream_id: int) -> bool:
        return stream_id in self._streams

    def stream(self, stream_id: int) -> QuicStream:
        return self._streams[stream_id]

    def may_open(self, stream_id: int) -> bool:
        """Return whether the peer's limit allows this bidirectional stream."""
        # The limit counts streams of one type, and the low two bits of an id are its type.
        return stream_id // 4 < self._remote_max_streams_bidi

    def _write_stream_limits(self, builder: QuicPacketBuilder, space: QuicPacketSpace, stream: QuicStream) -> None:
        """Announce a side stream's window as its reader set it, without doubling it."""
        limit = stream.max_stream_data_local
        # Nothing to send: the limit is announced, and aioquic doubles it only once half is used.
        if limit == stream.max_stream_data_local_sent and 2 * stream.receiver.highest_offset <= limit:
            return  # the usual case, and this runs for every stream in every packet
        if stream.stream_id is None or not is_side_stream(stream.stream_id):
            super()._write_stream_limits(builder, space, stream)
        elif limit != stream.max_stream_data_local_sent:
            frame = builder.start_frame(
                QuicFrameType.MAX_STREAM_DATA,
                capacity=MAX_STREAM_DATA_FRAME_CAPACITY,
                handler=self._on_max_stream_data_delivery,
                handler_args=(stream,),
            )
            frame.push_uint_var(stream.stream_id)
            frame.push_uint_var(limit)
            stream.max_stream_data_local_sent = limit

    def unacknowledged(self, stream_id: int) -> int:
        stream = self._streams.get(stream_id)
        return 0 if stream is None else len(stream.sender._buffer)

    def reorder_bytes(self) -> int:
        """Return the number of bytes buffered out of order. The receive window bounds it."""
        return sum(len(stream.receiver._buffer) for stream in self._streams.values())

    @property
    def unanswered_since(self) -> float | None:
        """The time since which an acknowledgement has been outstanding, or None."""
        return self._congestion.unanswered_since

    @property
    def proven_address(self) -> NetworkAddress | None:
        """The peer's current address, or None until the path is validated (RFC 9000 §8.2)."""
        path = self._network_paths[0] if self._network_paths else None
        return path.addr if path is not None and path.is_validated else None

    # --- Acknowledgements.

    def receive_datagram(self, data: bytes, addr: NetworkAddress, now: float) -> None:
        """Receive a datagram, delaying its ack until enough packets arrive or outgoing data can carry it."""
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

    # --- Path MTU.

    @property
    def datagram_bytes(self) -> int:
        return self._max_datagram_size

    def refused(self, size: int, now: float) -> None:
        """Record that the interface rejected a datagram as too large."""
        self._path_size.refused(size, now)

    def rerouted(self, now: float) -> None:
        """Restart path MTU discovery after a local network change."""
        self._path_size.moved(now)

    def datagrams_to_send(self, now: float) -> list[tuple[bytes, NetworkAddress]]:
        """Return the pending datagrams, sized for the path, and an MTU probe if one is due."""
        if self._network_paths[0].addr != self._mtu_address:  # a new path may have another MTU
            self._mtu_address = self._network_paths[0].addr
            self._path_size.moved(now)
        timeout_s = max(_PROBE_S, _PROBE_TIMEOUTS * self._loss.get_probe_timeout())
        probe = self._path_size.probe(now, timeout_s) if self._can_probe else None
        self._resize(self._path_size.size)
        space = self._spaces[Epoch.ONE_RTT] if self._handshake_confirmed else None
        if space is not None and space.ack_at is not None and self._has_pending_data:
            space.ack_at = min(space.ack_at, now - _TICK_S)  # piggyback the ack
        flight = super().datagrams_to_send(now)
        if space is not None and space.ack_at is None:  # the ack has been sent
            self._packets_to_ack = 0
        if probe is not None and self._can_probe:  # the connection may have just closed
            flight += self._size_probe(probe, now)
        return flight

    def get_timer(self) -> float | None:
        """Return the earlier of aioquic's timer and the MTU probe timer."""
        at = super().get_timer()
        probe_at = self._path_size.next_at() if self._can_probe else None
        # aioquic has no timer before the connection starts or after it has ended, and no probe is due then either.
        return at if probe_at is None or at is None else min(at, probe_at)

    @property
    def _has_pending_data(self) -> bool:
        return bool(self._ping_pending) or any(not each.sender.buffer_is_empty for each in self._streams.values())

    @property
    def _can_probe(self) -> bool:
        """Whether an MTU probe may be sent: the connection is established, and the peer's address is validated."""
        return (
            self._handshake_confirmed
            and self._state is QuicConnectionState.CONNECTED
            and self._network_paths[0].is_validated
        )

    def _resize(self, size: int) -> None:
        """Set the datagram size. The connection, its pacer and its congestion control each keep a copy."""
        if size != self._max_datagram_size:
            self._max_datagram_size = self._loss._pacer._max_datagram_size = size
            self._congestion.resize(size)

    def _size_probe(self, probe: Probe, now: float) -> list[tuple[bytes, NetworkAddress]]:
        """Build a datagram with a PING padded to the probe size (RFC 9000 §14.4).

        It does not count as in flight, because its loss indicates neither congestion nor an unresponsive peer.
        """
        builder = QuicPacketBuilder(
            host_cid=self.host_cid,
            peer_cid=self._peer_cid.cid,
            version=QuicProtocolVersion.VERSION_1,
            is_client=self._is_client,
            max_datagram_size=probe.size,
            packet_number=self._packet_number,
            spin_bit=self._spin_bit,
        )
        builder.start_packet(QuicPacketType.ONE_RTT, self._cryptos[Epoch.ONE_RTT])
        frame = builder.start_frame(QuicFrameType.PING, handler=self._on_size_probe, handler_args=(probe,))
        frame.push_bytes(bytes(builder.remaining_buffer_space))
        datagrams, packets = builder.flush()
        self._packet_number = builder.packet_number
        for packet in packets:
            packet.sent_time, packet.in_flight, packet.is_ack_eliciting = now, False, False
            self._loss.on_packet_sent(packet=packet, space=self._spaces[Epoch.ONE_RTT])
        return [(datagram, self._network_paths[0].addr) for datagram in datagrams]

    def _on_size_probe(self, delivery: QuicDeliveryState, probe: Probe) -> None:
        if delivery is QuicDeliveryState.ACKED:
            self._path_size.probe_arrived(probe)
        else:
            self._path_size.probe_lost(probe)
