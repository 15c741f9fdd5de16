"""The dial plan's data types: targets, attempts, backoff settings and diagnostics (protocol §11)."""

from dataclasses import dataclass
from enum import StrEnum

import msgspec

from meshnode.errors import CloseCode
from meshnode.limits import ADDRESSES_PER_SITE
from meshnode.model.iroh_address import IrohAddress
from meshnode.net.host.addresses import Address
from meshnode.net.transport.interface import Tunnel

DialAddress = Address | IrohAddress | Tunnel

# Refusals that a quick retry cannot fix, because one of the two nodes has to change first.
PERSISTENT_FAILURES = frozenset(
    {
        CloseCode.NOT_AUTHENTICATED,
        CloseCode.NOT_A_MEMBER,
        CloseCode.RETIRED,
        CloseCode.VERSION,
        CloseCode.LIMIT,
        CloseCode.TWIN,
    }
)


class DialState(StrEnum):
    LINKED = "linked"  # connected, in either direction
    DIALING = "dialing"  # an attempt is running
    WAITING = "waiting"  # backing off after the last attempt
    YIELDING = "yielding"  # waiting for the smaller site id to dial first
    QUEUED = "queued"  # due, but the limit on concurrent attempts is reached
    NO_ADDRESS = "no-address"
    NO_PLACE = "max-links"  # the link limit is reached and other sites are nearer on the ring
    DOUBLED = "doubled"  # one of its addresses is being dialed for another target
    OWN = "own"  # the address belongs to this node
    NO_TARGET = "no-target"  # not an active member


@dataclass(frozen=True, slots=True)
class DialReason:
    state: DialState
    in_s: float = 0.0  # time until the next attempt
    failures: int = 0  # consecutive
    error: str = ""  # why the last attempt failed or the last link ended
    addresses: tuple[DialAddress, ...] = ()  # in dial order
    elsewhere: tuple[tuple[DialAddress, bytes], ...] = ()  # addresses at which a different site answered


class DialPolicy(msgspec.Struct, frozen=True):
    initial_s: float = 1.0  # upper bound of the first backoff; doubles with each failure
    cap_s: float = 60.0
    lasting_s: float = 30.0  # replaces `initial_s` for PERSISTENT_FAILURES
    lasting_cap_s: float = 600.0
    yield_s: float = 0.5  # the larger site id waits for the smaller to dial, which avoids most duplicate links
    delay_s: float = 0.0  # added before a first attempt, so that a preferred transport can connect
    settled_s: float = 10.0  # a link that ends sooner than this counts as a failure
    news_s: float = 1.0  # minimum interval between attempts, against floods of announcements
    at_once: int = 16  # concurrent attempts; stays within peers' handshake limits
    unannounced_at_once: int = 8  # the share for unannounced members, so that offline members do not delay others


class Attempt(msgspec.Struct, frozen=True):
    """Addresses to dial in order until one answers as `expect_site`, or as any site if that is None."""

    target: bytes | DialAddress
    expect_site: bytes | None
    addresses: tuple[DialAddress, ...]


class DialTarget(msgspec.Struct):
    """The dial state of a member or static peer.

    A new address or a network change *supersedes* the running attempt: it continues, but another may start beside it.
    """

    worked: tuple[DialAddress, ...] = ()  # most recently successful first
    seen: tuple[DialAddress, ...] = ()  # announced now
    fixed: tuple[DialAddress, ...] = ()  # configured by the user
    boot: bytes = b""  # the boot id that it last announced; a new one resets the backoff
    failures: int = 0
    due: float = 0.0  # the earliest time for the next attempt
    yields: bool = False  # waiting for the smaller site id to dial first
    last_attempt_at: float = float("-inf")  # when the last attempt began
    attempt: Attempt | None = None  # the running attempt
    superseded: Attempt | None = None  # an earlier attempt that is still running
    is_own_address: bool = False  # skipped until the network or settings change
    error: str = ""  # why the last attempt failed or the last link ended
    elsewhere: dict[DialAddress, bytes] = {}  # unexpected sites, by address

    @property
    def dialing(self) -> bool:
        return self.attempt is not None

    @property
    def active_attempts(self) -> int:
        return (self.attempt is not None) + (self.superseded is not None)

    def supersede_attempt(self) -> None:
        """Allow a second attempt, since the running one may take 10 s to time out. At most two run at once."""
        if self.superseded is None:
            self.superseded, self.attempt = self.attempt, None

    def finish_attempt(self, attempt: Attempt) -> bool:
        """Remove a finished attempt. Return whether it was the current one, whose failure starts a backoff."""
        if self.superseded is attempt:
            self.superseded = None
        elif self.attempt is attempt:
            self.attempt = None
            return True
        return False

    def addresses(self) -> tuple[DialAddress, ...]:
        """Return the addresses to dial. Previously successful ones come first, but leave room for announced ones."""
        half = ADDRESSES_PER_SITE // 2
        ordered = (*self.worked[:half], *self.fixed[:half], *self.seen, *self.worked[half:], *self.fixed[half:])
        return tuple(dict.fromkeys(ordered))[:ADDRESSES_PER_SITE]

    def wrong_identities(self) -> tuple[tuple[DialAddress, bytes], ...]:
        return tuple((address, self.elsewhere[address]) for address in self.addresses() if address in self.elsewhere)

    def record_wrong_identity(self, address: DialAddress, site: bytes) -> None:
        self.elsewhere = {**dict(self.wrong_identities()), address: site}
