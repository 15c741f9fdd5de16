"""The values exchanged between a session and the delivery store: streams, staged frames and acks (protocol §8)."""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from meshnode.limits import BATCH_BYTES, BATCH_EVENTS
from meshnode.model.hlc import ZERO, Hlc
from meshnode.wire.frames import Answered, BatchFrame, Live, Offer, Records, WatermarkEntry

BUNDLE_PATH: Final = "bundle"
"""The transport path of bundles, whose cursors are separate from those of connections (SSP/1 §14.1)."""

PATH: Final = "quic"
"""The transport path of peer connections. Cursors are kept per (peer, path) (SSP/1 §14.1)."""

type Content = BatchFrame | Live | Offer | Records | Answered
"""A numbered frame of the event stream."""


type GroupName = tuple[bytes, str, str]
"""Authoring site, schema and table: the unit of watermarks (protocol §1)."""


class PeerWatermark(NamedTuple):
    hlc: Hlc
    told_ms: int


_LOAD_BYTES: Final = BATCH_BYTES // BATCH_EVENTS


def load_of(items: int, size: int) -> int:
    """Estimate the cost of ingesting a frame, in events of typical size."""
    return max(items, size // _LOAD_BYTES, 1)


class Staged(msgspec.Struct, frozen=True):
    """The metadata of a frame in flight. Its bytes stay in the store."""

    no: int
    digest: bytes
    items: int  # the number of events or records, which bounds the indexes in its ack
    live: bool = False  # sent ahead of the backlog (protocol §18)
    offers: bool = False  # the frame is an offer


class ReplacedEpoch(msgspec.Struct, frozen=True):
    """A position in an earlier epoch from which a peer can resume the current one. `no` is its last frame, or 0."""

    epoch: bytes
    no: int
    digest: bytes


class StagedFrame(msgspec.Struct, frozen=True):
    staged: Staged
    cbor: bytes

    @property
    def load(self) -> int:
        return load_of(self.staged.items, len(self.cbor))


class OutboundStream(msgspec.Struct, frozen=True):
    epoch: bytes
    settled_no: int
    settled_digest: bytes  # of the last settled frame, empty while there is none
    staged: tuple[Staged, ...]  # unsettled, in order
    rewound_ms: int  # wall time of the last rewind to genesis, or 0
    replaces: tuple[ReplacedEpoch, ...] = ()  # valid until a frame of this epoch is settled


class Settlement(msgspec.Struct, frozen=True):
    """A validated ack, with the indexes of the items to resend (`rejected`) or to send (`wanted`)."""

    no: int
    digest: bytes
    rejected: tuple[int, ...]
    wanted: tuple[int, ...] = ()
    dropped: int = 0  # the number of events that the peer discarded


class AdvanceResult(msgspec.Struct, frozen=True):
    settled_no: int
    frames: tuple[StagedFrame, ...]  # every staged frame that the session did not know yet
    more: bool  # there is more to stage than there was room
    watermarks: tuple[WatermarkEntry, ...] | None = None  # set if requested and nothing is left to stage
    live_after: int = 0  # events up to this log position were sent live or left to the backlog
    seen_to: int | None = None  # the end of the log, if it was scanned for offers
    waiting: bool = False  # whether relayed events are waiting to be offered
    newest_live: int = 0  # the log position of the last event that was staged in a live frame, if any


class StoredAck(msgspec.Struct, frozen=True):
    no: int
    digest: bytes
    cbor: bytes


class InboundStream(msgspec.Struct, frozen=True):
    """The stored state of the stream from a peer. `digest` is that of frame `next - 1`, or None if unknown."""

    epoch: bytes
    next: int
    digest: bytes | None
    acks: tuple[StoredAck, ...] = ()
    link: int = 0  # the connection that adopted the epoch


class AdoptEpoch(msgspec.Struct, frozen=True):
    """Makes the epoch that the peer opened the current one (protocol §8)."""

    epoch: bytes
    next: int
    link: int = 0  # `LinkState.link`: a late job from an older connection must not override a newer one


class ReceivedFrame(msgspec.Struct, frozen=True):
    """A numbered frame accepted in order, with the digest of its exact bytes."""

    no: int
    digest: bytes
    content: Content

    @property
    def load(self) -> int:
        match self.content:
            case BatchFrame(events=data) | Live(events=data) | Records(records=data):
                return load_of(len(data), sum(map(len, data)))
        return 1  # an offer or an `answered` frame carries no events


class CommitResult(msgspec.Struct, frozen=True):
    """The result of a durable receive transaction, whose acks may now be sent."""

    epoch: bytes
    next: int
    acks: tuple[StoredAck, ...]
    added: bool = False  # the log, records or watermarks grew, so other sessions must be notified
    only_own_events: bool = False  # the frames had nothing but events that the peer itself has signed
    offered: bool = False  # the peer offered events, which we need not offer back
    claimed: bool = False  # our watermarks advanced to the peer's claims
    membership_changed: bool = False
    answered: tuple[bytes, ...] = ()  # ids of our requests that the peer answered
    own_ahead: Hlc | None = None  # the peer claims this own event, which is newer than any we know
    own_newest: Hlc = ZERO  # our newest own event; set if the peer answered a request
    own_events_returned: bool = False  # one of the answered requests was for this site's events


class LinkState(msgspec.Struct, frozen=True):
    """The stored state that a new session needs, read in one transaction."""

    outbound: OutboundStream | None
    inbound: InboundStream | None
    past_epochs: Mapping[bytes, int] = {}  # the last frame of each earlier epoch
    requests: tuple[bytes, ...] = ()  # our outstanding requests to the peer, as CBOR
    incarnation: bytes = bytes(16)
    hlc: Hlc = ZERO
    max_hlc: tuple[tuple[bytes, Hlc], ...] = ()
    own_newest: Hlc = ZERO  # our newest own event, including those in private tables
    link: int = 0  # this connection's sequence number
    outbound_fault: str | None = None  # why our stream to this peer is stopped (protocol §8.9)
