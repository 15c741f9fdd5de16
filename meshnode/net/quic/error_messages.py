"""User-facing descriptions of QUIC and TLS errors (RFC 9000 §20, RFC 9001 §4.8, RFC 8446 §6)."""

from collections.abc import Mapping
from typing import Final

APPLICATION_ERROR: Final = 0xC  # replaces an application close code during the handshake
_TLS: Final = 0x100  # added to a TLS alert number
NO_APPLICATION_PROTOCOL: Final = _TLS + 120  # the acceptor does not offer the ALPN

_SAME_RELEASE: Final = "upgrade both devices to the same release of meshnode"
_ERRORS: Final[Mapping[int, str]] = {
    0x0: "the peer closed the connection without a reason",
    0x1: "the peer had an internal error; check its log",
    0x2: "the peer is not accepting connections",
    0x3: "the peer's flow-control limit was exceeded",
    0x4: "the peer's stream limit was exceeded",
    APPLICATION_ERROR: "the peer closed the connection during the handshake",
    0xD: "the peer's handshake buffer was exceeded",
    0xB: "the peer rejected the Retry token; it may have restarted",
}
_ALERTS: Final[Mapping[int, str]] = {
    40: f"no TLS parameters in common with the peer; {_SAME_RELEASE}",
    42: "the peer rejected the certificate; it may not be running meshnode",
    43: "the peer does not support this certificate type; it may not be running meshnode",
    48: "the peer requires a CA-signed certificate, so it is not running meshnode",
    70: f"the peer uses a different TLS version; {_SAME_RELEASE}",
    80: "the peer had an internal error; check its log",
    116: "a required certificate was not presented, so the peer is not running meshnode",
    120: f"the peer uses a different protocol or protocol version; {_SAME_RELEASE}",
}


def describe_quic_error(error: int) -> str:
    if _TLS <= error < 2 * _TLS:
        description, kind = _ALERTS.get(error - _TLS), f"TLS alert {error - _TLS}"
    else:
        description, kind = _ERRORS.get(error), f"QUIC error {error:#x}"
    if description is None:
        return f"connection aborted ({kind}); if the peer is yours, {_SAME_RELEASE}"
    return f"{description} ({kind})"


OTHER_PROTOCOL: Final = describe_quic_error(NO_APPLICATION_PROTOCOL)
"""The reason of a `TransportError` after that alert, whatever the peer's own words."""
