"""A connection's interface to its endpoint (profile §7)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from cryptography import x509

from meshnode.net.transport.closing import CloseInfo
from meshnode.net.udp.source_address import Address

if TYPE_CHECKING:
    from meshnode.net.quic.connection import Connection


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
