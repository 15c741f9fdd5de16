"""Exchange hellos, and decide whether our stream can resume or this node was restored (protocol §8). Pure.

`inbound` is how far the peer says it has our stream.

A *claim* is the HLC of the newest event by this device that the peer has. Returning `RolledBack` makes the driver
request our own history. A claim beyond the skew bound waits for our clock.

Each claimed HLC is requested once per connection, because the peer may no longer have the event. It is requested once
more if an earlier request was in progress, since that answer covers only what the peer had when it began.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from meshnode.codec.framing import frame
from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, GENESIS_REWIND_MS, LABEL_BYTES
from meshnode.model.hlc import ZERO, Hlc, beyond_skew
from meshnode.model.scope import Scope, parse_scope_untrusted
from meshnode.sync.effects import Effect, Notice, RolledBack, SendControl
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import FEATURES, NO_HISTORY, VERSION, WHAT_SITE, Frame, Hello, Inbound, Request, encode_frame
from meshnode.wire.stream_state import LinkState, OutboundStream, ReplacedEpoch, Staged


class HelloInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The part of the hello that is the same on every connection."""

    site: bytes
    name: str
    software: str
    boot: bytes  # random for each run of the network; reveals a restart or a second copy of a device
    scope: tuple[str, ...] = ()  # patterns of the tables that this node wants
    wants_history: bool = True  # in a catch-up
    introduce: tuple[bytes, ...] = ()  # our membership records, for a peer that does not know us yet


def truncate_label(text: str) -> str:
    """Truncate text to the 128 bytes that a frame's label allows (protocol §8)."""
    return text.encode("utf-8", "replace")[:LABEL_BYTES].decode("utf-8", "ignore")


def control_message(message: Frame) -> SendControl:
    return SendControl(frame(encode_frame(message)))


def own_hello(greeting: HelloInfo, state: LinkState, inbound: Inbound | None, now_ms: int) -> Hello:
    return Hello(
        site=greeting.site,
        name=truncate_label(greeting.name),
        software=truncate_label(greeting.software),
        incarnation=state.incarnation,
        boot=greeting.boot,
        wall=now_ms,
        hlc=state.hlc,
        scope=greeting.scope,
        features=FEATURES if greeting.wants_history else (*FEATURES, NO_HISTORY),
        inbound=inbound,
        max_hlc=dict(state.max_hlc),
    )


def check_hello_untrusted(hello: Hello, peer: bytes) -> Scope:
    """Validate the peer's hello and return its scope. Raises ProtocolError."""
    if hello.v != VERSION:
        raise ProtocolError(f"the peer speaks version {hello.v} of the protocol, not {VERSION}", CloseCode.VERSION)
    if hello.site != peer:
        raise ProtocolError("the site in the hello is not the authenticated site")
    return parse_scope_untrusted(hello.scope)


def without_skew(hello: Hello, now_ms: int) -> tuple[Hello, int]:
    """Return the hello without the HLCs that are too far in the future, and their number (protocol §4.5)."""
    kept = {site: hlc for site, hlc in hello.max_hlc.items() if not beyond_skew(hlc.physical, now_ms)}
    skewed = len(hello.max_hlc) - len(kept)
    peer_hlc = hello.hlc
    if beyond_skew(peer_hlc.physical, now_ms):
        peer_hlc, skewed = ZERO, skewed + 1
    return (msgspec.structs.replace(hello, hlc=peer_hlc, max_hlc=kept), skewed) if skewed else (hello, 0)


def hello_effects(hello: Hello, skewed: int, known: Hlc, site: bytes, now_ms: int) -> list[Effect]:
    """Report the clock problems that a hello reveals, and whether this node was restored from an old copy.

    It was restored if the peer has an event by our `site` that is newer than `known`, the newest that we have. `skewed`
    counts the future timestamps that were removed from the hello.
    """
    effects: list[Effect] = []
    offset = hello.wall - now_ms
    if abs(offset) >= CLOCK_OFFSET_NOTICE_MS:
        text = f"the peer's clock was {offset / 1000:+.0f} s off ours when it connected: check the time on both devices"
        effects.append(Notice("clock-offset", text))
    if skewed:
        effects.append(Notice("skew", f"{skewed} timestamps in the peer's hello are too far in the future"))
    claimed = hello.max_hlc.get(site, ZERO)
    if claimed > known:
        effects.append(RolledBack(claimed))
    return effects


def same_stream(
    inbound: Inbound | None,
    epoch: bytes,
    settled_no: int,
    settled_digest: bytes,
    unsettled: Sequence[Staged],
    replaces: Collection[ReplacedEpoch] = (),
) -> bool:
    """Return whether the peer's last frame is our last settled or a staged one. If not, restart from genesis.

    The peer may have missed the start of our current epoch. `replaces` lists the positions in earlier epochs from which
    it can still continue. Nothing is settled here: a peer's claim never moves a cursor.
    """
    if inbound is None:
        return False
    last = inbound.next - 1
    if inbound.epoch != epoch:
        return settled_no == 0 and ReplacedEpoch(inbound.epoch, last, inbound.digest) in replaces
    if last == 0:  # the peer saw the epoch open, but has none of its frames
        return settled_no == 0 and inbound.digest == b""
    if last == settled_no:
        return inbound.digest == settled_digest
    return any(staged.no == last and staged.digest == inbound.digest for staged in unsettled)


def holds_more(inbound: Inbound | None, stream: OutboundStream | None, past_epochs: Mapping[bytes, int]) -> bool:
    """Return whether the peer has frames of our stream that we have no record of sending, as after a restore.

    `past_epochs` gives the last frame of each earlier epoch, since the stream may have restarted after the loss.
    """
    if inbound is None:
        return False
    last_no = past_epochs.get(inbound.epoch)
    if stream is not None and inbound.epoch == stream.epoch:
        last_no = stream.staged[-1].no if stream.staged else stream.settled_no
    return last_no is None or inbound.next - 1 > last_no


def rewind_wait_ms(rewound_ms: int, now_ms: int) -> int:
    """Return the delay that limits rewinds to genesis to one a minute (protocol §8).

    If the wall clock stepped back, the delay is still at most one interval.
    """
    if not rewound_ms:
        return 0
    return min(max(rewound_ms + GENESIS_REWIND_MS - now_ms, 0), GENESIS_REWIND_MS)


class RestoreDetector:
    """Follows one connection's claims. `outstanding` arguments are our unanswered requests to the peer, as CBOR."""

    __slots__ = ("_deferred", "_in_progress", "_requested", "_site")

    def __init__(self, site: bytes) -> None:
        self._site = site
        self._requested = ZERO  # the highest claimed HLC requested so far
        self._in_progress: frozenset[bytes] = frozenset()  # requests whose answers may predate that event
        self._deferred: Hlc | None = None  # claimed in the hello, but still beyond the skew bound

    def hello_received(self, claimed: Hlc, *, skewed: bool, known: Hlc, outstanding: Iterable[bytes]) -> None:
        """Record the claim in the peer's hello. `known` is the HLC of the newest own event that we have.

        The handshake sends the request for it, unless it is `skewed`. Then `time_passed` does so later.
        """
        if skewed:
            self._deferred = claimed if claimed > known else None
            return
        self._requested = claimed
        if claimed > known:
            self._in_progress = self._own_history_requests(outstanding)

    def claim_received(self, claimed: Hlc | None, outstanding: Iterable[bytes]) -> list[RolledBack]:
        """Request our history if the peer's watermarks claim a newer own event than was requested."""
        return [] if claimed is None or claimed <= self._requested else self._request(claimed, outstanding)

    def requests_answered(self, requests: Collection[bytes], known: Hlc) -> list[RolledBack]:
        """Request again if these answers did not bring the claimed event. `known` is our newest own event."""
        if self._in_progress.isdisjoint(requests):  # none of them was already in progress when the claim arrived
            return []
        self._in_progress = frozenset()
        return [RolledBack(self._requested)] if self._requested > known else []

    def time_passed(self, now_ms: int, outstanding: Iterable[bytes]) -> list[RolledBack]:
        """Request a deferred claim once it is within the skew bound."""
        deferred = self._deferred
        if deferred is None or beyond_skew(deferred.physical, now_ms):
            return []
        self._deferred = None
        return self._request(max(deferred, self._requested), outstanding)

    def _request(self, claimed: Hlc, outstanding: Iterable[bytes]) -> list[RolledBack]:
        self._requested = claimed
        self._in_progress = self._own_history_requests(outstanding)
        return [RolledBack(claimed)]

    def _own_history_requests(self, outstanding: Iterable[bytes]) -> frozenset[bytes]:
        decoded = map(decode_control_untrusted, outstanding)
        return frozenset(
            each.id
            for each in decoded
            if isinstance(each, Request) and (each.what, each.site) == (WHAT_SITE, self._site)
        )
