"""The effects that a session returns for its driver to perform in order (protocol §8).

A job's result goes to the session method that its docstring names.
"""

from typing import Literal

import msgspec

from meshnode.errors import CloseCode
from meshnode.limits import BATCH_EVENTS
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.scope import Scope
from meshnode.wire.frames import CompareFrame, Hello, IrohRecords, Progress, Request, WatermarkEntry
from meshnode.wire.stream_state import AdoptEpoch, ReceivedFrame, Settlement

type RewindPoint = Literal["genesis", "settled"]
"""Where a new epoch starts: from the beginning of the log, or at the last settled cursor."""


class SendControl(msgspec.Struct, frozen=True):
    """Length-prefixed bytes for the control stream."""

    data: bytes


class SendEvents(msgspec.Struct, frozen=True):
    """Length-prefixed bytes for our event stream."""

    data: bytes


class Advance(msgspec.Struct, frozen=True):
    """Settle these acks and stage up to `room` frames of `batch` events. Result: `advanced`.

    Up to `live_room` frames of events after `live_after` are staged ahead of the backlog.
    """

    epoch: bytes
    settled: tuple[Settlement, ...]
    known_no: int  # the highest frame number that the session knows
    room: int
    retry: bool  # a new cycle: resend the events that the peer rejected
    watermarks: bool  # return the watermarks if nothing is left to stage
    batch: int = BATCH_EVENTS
    live_after: int = 0
    live_room: int = 0
    linked: frozenset[bytes] | None = None  # the peer's connections; None until it reports them
    offer_to: int = 0  # offer relayed events up to this log position without further delay


class Resend(msgspec.Struct, frozen=True):
    """Load the exact bytes of the staged frames from this number on. Result: `resent`."""

    epoch: bytes
    from_no: int


class NewEpoch(msgspec.Struct, frozen=True):
    """Discard the staged frames and start a new epoch. Result: `epoch_opened`."""

    expected: bytes | None  # the epoch to replace, or None if this is the first
    at: RewindPoint


class Answer(msgspec.Struct, frozen=True):
    """Durably queue the events that the peer requested. Result: `answer_stored`."""

    request: Request


class Commit(msgspec.Struct, frozen=True):
    """Commit these frames, then the peer's watermark claims. Result: `committed`, once durable."""

    adopt: AdoptEpoch | None  # first make this epoch the current one
    epoch: bytes
    frames: tuple[ReceivedFrame, ...]
    claims: tuple[WatermarkEntry, ...] = ()  # watermarks whose preceding frames are all committed by this job


class Introduced(msgspec.Struct, frozen=True):
    """The peer presented the records that prove its membership (protocol §7)."""

    records: tuple[bytes, ...]


class PeerHello(msgspec.Struct, frozen=True):
    """The peer sent a valid hello. HLCs beyond the skew bound have been removed from it."""

    hello: Hello
    scope: Scope  # the tables that the peer wants; filters every sending job
    clock_offset_ms: int  # the peer's wall clock minus ours
    holds_of_ours: Hlc = ZERO  # our newest event that the peer has, even if it is beyond the skew bound


class RolledBack(msgspec.Struct, frozen=True):
    """This node was restored from an old copy and must request its own history (protocol §8).

    `claimed` is the HLC of an own event that only the peer knows. It is None if the only evidence is that the peer has
    more frames of our stream than we remember sending.
    """

    claimed: Hlc | None
    everything: bool = False  # request all events: the peer will not offer those that our lost stream said we had


class PeerWatermarks(msgspec.Struct, frozen=True):
    """The peer reported watermarks. Informational; see `SyncSession.peer_watermarks`."""

    entries: int


class PeerCompares(msgspec.Struct, frozen=True):
    """A frame for `recovery.reconcile` (protocol §15); it does not affect delivery."""

    frame: CompareFrame


class PeerIrohRecords(msgspec.Struct, frozen=True):
    """A frame for the node's iroh directory (protocol §23); it does not affect delivery."""

    frame: IrohRecords


class PeerProgress(msgspec.Struct, frozen=True):
    """A frame for the node's `mesh.progress.gossip` (protocol §20); it does not affect delivery."""

    frame: Progress


class PeerBye(msgspec.Struct, frozen=True):
    """The peer is disconnecting; nothing further is sent to it."""

    code: int
    reason: str


class Notice(msgspec.Struct, frozen=True):
    """Record a notice about the peer (protocol §6)."""

    kind: str
    text: str


class Close(msgspec.Struct, frozen=True):
    """Close the connection. Always a session's last effect."""

    code: CloseCode
    reason: str


type Effect = (
    SendControl
    | SendEvents
    | Advance
    | Resend
    | NewEpoch
    | Answer
    | Commit
    | Introduced
    | PeerHello
    | RolledBack
    | PeerWatermarks
    | PeerCompares
    | PeerProgress
    | PeerIrohRecords
    | PeerBye
    | Notice
    | Close
)
