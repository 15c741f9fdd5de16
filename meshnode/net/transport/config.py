"""Endpoint limits, ALPN values and admission types (protocol §7, §12)."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

from meshnode import limits

ALPN_SYNC = "ssp/1"
ALPN_PAIRING = "ssp-pair/1"
ALPN_NEARBY = "ssp-near/1"  # only while nearby pairing is open (protocol §10.4)
PAIRING_ALPNS = frozenset({ALPN_PAIRING, ALPN_NEARBY})


class Admission(Enum):
    MEMBER = "member"  # in the keyring with that key and not retired
    UNKNOWN = "unknown"  # may introduce itself (ssp/1) or pair (ssp-pair/1, ssp-near/1)
    RETIRED = "retired"
    REFUSED = "refused"  # no invite is open (ssp-pair/1), or its key is not the one in the keyring


# (site, public key, ALPN) -> Admission, for incoming and outgoing connections
Admit = Callable[[bytes, bytes, str], Admission]
# (kind, site or None if unauthenticated, text)
OnNotice = Callable[[str, bytes | None, str], None]


@dataclass(frozen=True, slots=True)
class EndpointConfig:
    """An endpoint's limits and timeouts. The defaults follow the protocol; tests tighten them."""

    alpns: tuple[str, ...] = (ALPN_SYNC, ALPN_PAIRING)  # accepted on incoming connections
    live_links: int = limits.LIVE_CONNECTIONS
    yields: bool = False  # when full, evict a link for a nearer neighbour (see `topology`) and post no notice
    handshakes: int = limits.HANDSHAKE_CONNECTIONS
    handshakes_per_address: int = limits.HANDSHAKES_PER_ADDRESS
    retry_from: int = limits.RETRY_THRESHOLD
    handshake_bytes: int = limits.HANDSHAKE_BYTES
    handshake_s: float = limits.HANDSHAKE_S
    introduce_s: float = limits.INTRODUCE_S
    pairing_s: float = limits.PAIRING_S
    keep_alive_s: float = limits.KEEP_ALIVE_S
    silence_s: float = limits.SILENCE_S
    duplicate_ping_s: float = limits.DUPLICATE_PING_S
    window_bytes: int = limits.LINK_WINDOW_BYTES
    control_bytes: int = limits.CONTROL_UNACKNOWLEDGED_BYTES
    notice_interval_s: float = limits.NOTICE_INTERVAL_S

    @property
    def idle_s(self) -> float:
        """QUIC's idle timeout. The first unanswered keep-alive restarts it, so the two add up to `silence_s`."""
        return self.silence_s - self.keep_alive_s


@dataclass(frozen=True, slots=True)
class IrohOptions:
    secret: bytes = field(repr=False)
    relays: tuple[str, ...] = ()  # URLs, or PUBLIC_RELAYS
    discovery: bool = False
    listen: str = "::"
    port: int = 0  # preferred; another is used if it is taken
    relay_token: str = field(default="", repr=False)  # never sent to the public relays
