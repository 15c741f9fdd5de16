"""The interface between a transport and the code that all transports share (protocol §7).

A transport proves which site is at the other end of a `Connection` and gives it to the `Authenticator`, which admits it
as a `Link` or closes it. Nothing above the link depends on the transport.
"""

from enum import StrEnum
from typing import NamedTuple, Protocol

import msgspec

from meshnode.errors import CloseCode, TransportError

STREAM_CLOSED = "the stream is closed"
STREAM_ABORTED = "the peer aborted the stream"
STREAM_STOPPED = "the peer stopped reading the stream"


class CloseInfo(msgspec.Struct, frozen=True):
    """How a connection ended. `code` is None after a timeout or a QUIC-level error."""

    code: CloseCode | None
    reason: str
    local: bool
    abandoned: bool = False  # the dialing peer gave up during the handshake
    unreachable: bool = False  # no handshake could be completed


TOO_MANY_PEERS = "too many peers"
PEER_FULL = "the peer has reached its connection limit (`max_links`)"
FULL_HERE = "this node has reached its connection limit (`max_links`)"


def describe_close(ending: CloseInfo) -> str:
    if ending.code is CloseCode.LIMIT and ending.reason == TOO_MANY_PEERS:
        return FULL_HERE if ending.local else PEER_FULL
    if ending.unreachable:  # no handshake was completed, so nobody refused
        return ending.reason
    who = "closed by this node" if ending.local else "refused"
    code = "no reason given" if ending.code is None else ending.code.name.lower().replace("_", " ")
    return f"{who}: {ending.reason or code}"


def close_code_of(number: int) -> CloseCode | None:
    try:
        return CloseCode(number)
    except ValueError:
        return None


def closed_error(ending: CloseInfo) -> TransportError:
    return TransportError(f"connection closed: {ending.reason}", ending.code)


class Route(StrEnum):
    LAN = "lan"  # the QUIC endpoint
    DIRECT = "direct"  # iroh, without a relay
    RELAYED = "relayed"  # iroh, through a relay
    HYPERSWARM = "hyperswarm"


class Tunnel(NamedTuple):
    """A Hyperswarm connection, used as a socket address. It is useless once closed, so never stored."""

    host: str  # the peer's address as this device sees it
    port: int
    number: int
    opened_by_us: bool

    @property
    def label(self) -> str:
        return self.text()

    def text(self) -> str:
        return f"{self.host}:{self.port}"


class AuthenticatedPeer(msgspec.Struct, frozen=True):
    """A site that proved its identity with a transport key and binding. It is not necessarily a member."""

    site: bytes
    public_key: bytes
    spki: bytes  # digest of its transport key
    instance: bytes  # differs for each run of its network, and is the same on all transports


class SideStream(Protocol):
    """An additional bidirectional byte stream on a link, with its own flow control (protocol §7.3).

    One task may read while another writes. Every stream must be closed or aborted, or it keeps its slot.
    """

    async def read(self, most: int) -> bytes:
        """Return 1 to `most` bytes, or `b""` at the end. Raises TransportError after an abort or a lost link."""

    async def write(self, data: bytes) -> None:
        """Send bytes, waiting while the peer is not reading.

        Raises TransportError if the stream or the link has ended. A cancelled call may have sent part of `data`.
        """

    def write_eof(self) -> None:
        """End the outgoing direction after the bytes already written."""

    def close(self) -> None:
        """Call `write_eof` and stop reading, which fails the peer's further writes. Idempotent."""

    def abort(self) -> None:
        """Close without delivering the remaining bytes, which also fails the peer's reads. Idempotent."""


class Sink(Protocol):
    """The link on top of an authenticated connection."""

    def received_untrusted(self, control: bytes, events: bytes) -> None:
        """Receive ordered bytes from the two streams. Either may be empty."""

    def stream_opened_untrusted(self, stream: SideStream) -> None:
        """Receive a side stream that the peer opened."""

    def progressed(self) -> None:
        """Check for newly acknowledged data."""

    def moved(self) -> None:
        """Handle a change of peer address."""

    def ended(self, ending: CloseInfo) -> None:
        """Handle the close. No calls follow."""


class Connection(Protocol):
    """An encrypted connection with a control stream, an event stream in each direction, and side streams."""

    opened_by_us: bool
    begun: float  # event loop time at which the handshake started
    usable: bool  # mutually authenticated
    address_proven: bool  # the peer can receive at `host`, so the address is not spoofed
    sink: Sink | None

    @property
    def route(self) -> Route:
        """The current kind of path."""

    @property
    def remote_address(self) -> str:
        """The peer's address, for display."""

    @property
    def host(self) -> str:
        """The peer's machine, for notices."""

    @property
    def source(self) -> str:
        """The peer's address without its port, for limiting handshakes."""

    @property
    def answered(self) -> bool:
        """Whether a real peer took part in the handshake."""

    @property
    def closing(self) -> bool:
        """Whether this side has stopped reading and sending."""

    @property
    def control_unacknowledged(self) -> int:
        """Bytes of control frames that are still buffered."""

    @property
    def events_unacknowledged(self) -> int:
        """Bytes of event frames that are still buffered."""

    @property
    def unanswered_s(self) -> float:
        """Seconds without an answer from the peer while one was outstanding."""

    def use(self, sink: Sink) -> None:
        """Mark the connection as mutually authenticated and deliver its streams to `sink`."""

    def send_control(self, data: bytes) -> None:
        """Queue bytes on the control stream."""

    def send_events(self, data: bytes) -> None:
        """Queue bytes on this side's event stream."""

    def consumed(self, size: int) -> None:
        """Return `size` bytes of flow-control credit to the peer."""

    async def open_stream(self) -> SideStream:
        """Open a side stream, waiting for a free slot. Raises TransportError if the connection ends."""

    async def ping(self, seconds: float) -> bool:
        """Return whether the peer answers within `seconds`."""

    def close(self, code: CloseCode, reason: str) -> None:
        """Transmit queued data, then close with an application close code."""

    def abandon(self, reason: str) -> None:
        """Drop the connection without a close code, because the peer is unauthenticated or gone."""
