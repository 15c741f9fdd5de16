"""Close information, and a connection's interfaces to its endpoint (`Owner`) and link (`Sink`) (profile §7)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from cryptography import x509

from meshnode.errors import CloseCode
from meshnode.net.udp.source_address import Address

if TYPE_CHECKING:
    from meshnode.net.quic.connection import Connection


@dataclass(frozen=True, slots=True)
class CloseInfo:
    """How a connection ended. `code` is None after a timeout or a QUIC-level error."""

    code: CloseCode | None
    reason: str
    local: bool
    abandoned: bool = False  # the dialing peer gave up during the handshake


TOO_MANY_PEERS = "too many peers"
PEER_FULL = "the peer has reached its connection limit (max_links)"
FULL_HERE = "this node has reached its connection limit (max_links)"


def describe_close(ending: CloseInfo) -> str:
    """Describe to the user why a connection ended."""
    if ending.code is CloseCode.LIMIT and ending.reason == TOO_MANY_PEERS:
        return FULL_HERE if ending.local else PEER_FULL
    who = "closed by this node" if ending.local else "refused"
    code = "no reason given" if ending.code is None else ending.code.name.lower().replace("_", " ")
    return f"{who}: {ending.reason or code}"


def close_code_of(number: int) -> CloseCode | None:
    """Return the close code with this number, or None if it is unknown."""
    try:
        return CloseCode(number)
    except ValueError:
        return None


class Sink(Protocol):
    """The link on top of an authenticated connection."""

    def received_untrusted(self, control: bytes, events: bytes) -> None:
        """Receive ordered bytes from the two streams. Either may be empty."""

    def progressed(self) -> None:
        """Check for newly acknowledged data."""

    def moved(self) -> None:
        """Handle a change of peer address."""

    def ended(self, ending: CloseInfo) -> None:
        """Handle the close. No calls follow."""


class Owner(Protocol):
    """The endpoint that a connection belongs to."""

    def send_all(self, flight: list[tuple[bytes, Address]]) -> list[int]:
        """Send datagrams in order. Return the sizes of those too large for the interface."""

    def touch(self, connection: Connection) -> None:
        """Schedule the connection's `settle` for this wake-up."""

    def learn(self, connection: Connection, connection_id: bytes) -> None:
        """Route datagrams with this id to the connection."""

    def forget(self, connection: Connection, connection_id: bytes) -> None:
        """Stop routing this id."""

    def on_handshake_untrusted(self, connection: Connection, certificates: list[x509.Certificate], alpn: str) -> None:
        """Authenticate the peer after the TLS handshake, then accept or refuse it."""

    def confirmed(self, connection: Connection) -> None:
        """Handle the peer's acceptance of an outgoing connection."""

    def ended(self, connection: Connection, ending: CloseInfo) -> None:
        """Handle the close. The connection's ids stay routed until `gone`."""

    def gone(self, connection: Connection) -> None:
        """Forget the connection."""
