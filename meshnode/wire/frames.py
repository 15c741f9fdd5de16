"""The frame types of the control, event and pairing streams, and their encoding (protocol §8, §10).

Decoding is in `frame_decoder.py`.
"""

from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.model.hlc import Hlc
from meshnode.model.progress_report import ReportVersion
from meshnode.wire.comparison import TableChecksums, TableDescriptor

VERSION: Final = 1
EPOCH_BYTES: Final = 8
REQUEST_ID_BYTES: Final = 8
BOOT_BYTES: Final = 8
INCARNATION_BYTES: Final = 16
NONCE_BYTES: Final = 16
INVITE_ID_BYTES: Final = 8
MAC_BYTES: Final = 32

OFFERED_ID_BYTES: Final = 16

FEATURES: Final = (
    "deflate",
    "covering",
    "live",
    "offer",
    "verify",
    "void",
    "progress",
    "schema",
    "backlog",
    "iroh",
    "blobs",
    "state",
    "checksums",
    "ancestry",
    "deleted",
    "changesets",
    "zstd",
)
"""The parts of the protocol. Every hello lists them all, and a peer that lacks one is refused (protocol §13)."""

ALL_TABLES: Final = ("*", "*")
"""The schema and table of a watermark entry that only ends its author's changesets (protocol §30)."""

NO_HISTORY: Final = "no-history"
"""Listed among the features by a node that wants a catch-up without history (protocol §25)."""

WHAT_TABLE: Final = "table"
WHAT_SITE: Final = "site"


class Frame(msgspec.Struct, frozen=True):
    """The base class of all frames; `tag` is the value of the key `t`."""


class Inbound(msgspec.Struct, frozen=True):
    """A position in the peer's event stream. `digest` is that of frame `next - 1`, or empty if `next` is 1."""

    epoch: bytes
    next: int
    digest: bytes


class Hello(Frame, frozen=True, tag="hello"):
    """Opens each direction of the control stream."""

    site: bytes
    name: str
    software: str
    incarnation: bytes  # the random id of the sender's copy of its database
    boot: bytes  # random for each run of the sender's network
    wall: int  # the sender's time, in Unix milliseconds
    hlc: Hlc
    scope: tuple[str, ...]  # patterns of the tables that the sender wants
    features: tuple[str, ...]
    inbound: Inbound | None  # how far the sender has the receiver's stream
    max_hlc: dict[bytes, Hlc]  # the newest event that the sender has of each author
    v: int = VERSION


class Ack(Frame, frozen=True, tag="ack"):
    """Confirms that frame `no` is durable. `rejected` indexes the events or records to send again.

    `wanted` indexes the offered events that the receiver lacks. It is None unless the frame was an offer.
    """

    epoch: bytes
    no: int
    digest: bytes
    hlc: Hlc
    rejected: tuple[int, ...]
    held: int  # the number of events kept until their table exists
    dropped: int  # the number discarded for good
    wanted: tuple[int, ...] | None = None


class Nak(Frame, frozen=True, tag="nak"):
    """Reports an out-of-order frame. `expected` is 0 if the epoch is not current."""

    epoch: bytes
    expected: int
    reason: str


class After(msgspec.Struct, frozen=True):
    """The last frame staged before a watermark report. `no` is 0 if there is none."""

    epoch: bytes
    no: int


class WatermarkEntry(NamedTuple):
    """The highest applied HLC of one group."""

    site: bytes
    schema: str
    table: str
    physical: int
    logical: int


class Watermarks(Frame, frozen=True, tag="watermarks"):
    """Reports the HLC up to which the sender has each group completely."""

    after: After
    entries: tuple[WatermarkEntry, ...]


class Request(Frame, frozen=True, tag="request"):
    """Requests the history of a table (either name may be `*`) or of a site.

    With `covering`, only the events that determine the current rows are needed (protocol §17).
    """

    id: bytes
    what: str
    schema: str | None = None
    table: str | None = None
    site: bytes | None = None
    covering: bool | None = None


class Links(Frame, frozen=True, tag="links"):
    """Lists the other sites that the sender is connected to (protocol §14)."""

    sites: tuple[bytes, ...]


class Progress(Frame, frozen=True, tag="progress"):
    """Versions of the progress reports that the sender has, and reports that the peer lacks (protocol §20)."""

    have: dict[bytes, ReportVersion]
    reports: tuple[bytes, ...]


class Pending(Frame, frozen=True, tag="backlog"):
    """The number of events that the sender has yet to deliver, for display only (protocol §22)."""

    events: int


class IrohRecords(Frame, frozen=True, tag="iroh"):
    """Members' signed iroh addresses that the peer may lack (protocol §23)."""

    records: tuple[bytes, ...]


class Compare(Frame, frozen=True, tag="compare"):
    """Opens a comparison, or accepts one under the same id, and lists the sender's tables (protocol §15)."""

    id: bytes
    nonce: bytes
    hlc: Hlc
    thinned: bool  # the sender may lack superseded events on purpose
    tables: tuple[TableDescriptor, ...]


class CompareRequest(Frame, frozen=True, tag="compare-ask"):
    """A numbered request from the initiator. `wire.comparison_decoder` defines `of` for each `what`."""

    id: bytes
    no: int
    what: str
    of: tuple[Any, ...]


class CompareResponse(Frame, frozen=True, tag="compare-tell"):
    """Answers a request entry by entry. It may be truncated to fit, except for `tables` and `again`."""

    id: bytes
    no: int
    what: str
    of: tuple[Any, ...]


class CompareEnd(Frame, frozen=True, tag="compare-end"):
    """Ends a comparison. Either side may send it."""

    id: bytes
    reason: str


class ChecksumsRequest(Frame, frozen=True, tag="checksums-ask"):
    """Asks what the peer shows (protocol §26). It first reads the rows of the tables in `rescan`."""

    id: bytes
    rescan: tuple[tuple[str, str], ...]


class ChecksumsResponse(Frame, frozen=True, tag="checksums-tell"):
    """Answers a request. `settled` says that nothing is left to send or merge; `tables` is None after a failure."""

    id: bytes
    settled: bool
    tables: tuple[TableChecksums, ...] | None


class DeletedRow(NamedTuple):
    """A row, the rank of its last delete, and the rank below which its events are wanted."""

    schema: str
    table: str
    key: bytes
    tombstone: bytes
    below: bytes


class LastValues(NamedTuple):
    """The events of a deleted row that a member has, newest first."""

    events: tuple[bytes, ...] = ()
    more: bool = False  # older ones did not fit
    whole: bool = False  # they are known to be all that restoring the row takes
    sources: tuple[bytes, ...] = ()  # the members that have nothing to add


class DeletedRequest(Frame, frozen=True, tag="deleted-ask"):
    """Asks for the last values of deleted rows (protocol §28). The peer may pass it on, except to `asked`."""

    id: bytes
    rows: tuple[DeletedRow, ...]
    asked: tuple[bytes, ...]


class DeletedResponse(Frame, frozen=True, tag="deleted-tell"):
    """Answers for the first rows of a request, or for none if the sender cannot now."""

    id: bytes
    rows: tuple[LastValues, ...]


class Bye(Frame, frozen=True, tag="bye"):
    code: int
    reason: str


class Introduce(Frame, frozen=True, tag="introduce"):
    """The records that make its sender a member (protocol §7)."""

    records: tuple[bytes, ...]


class Open(Frame, frozen=True, tag="open"):
    """Names the epoch of the event stream, and the number of the frame that follows."""

    epoch: bytes
    next: int


class Stage(StrEnum):
    STATE = "state"  # the events are out of log order
    HISTORY = "history"
    DONE = "done"


class Phase(msgspec.Struct, frozen=True):
    """The progress of a catch-up after a batch (protocol §25)."""

    stage: Stage
    done: int
    total: int
    until: Hlc  # the sender's clock when it read the current state
    omits: bool  # history is left out, as the receiver asked


class BatchFrame(Frame, frozen=True, tag="batch"):
    """Events in log order, with the sender's causal frontier."""

    epoch: bytes
    no: int
    clock: dict[bytes, int]
    events: list[bytes]
    phase: Phase | None = None


class DeflatedBatch(Frame, frozen=True, tag="batch"):
    """The wire form of a compressed batch (protocol §19). It is decoded as a `BatchFrame`."""

    epoch: bytes
    no: int
    clock: dict[bytes, int]
    deflated: bytes
    phase: Phase | None = None


class Live(Frame, frozen=True, tag="live"):
    """The sender's newest own events, sent ahead of the backlog, which repeats them in order (protocol §18)."""

    epoch: bytes
    no: int
    clock: dict[bytes, int]
    events: list[bytes]


class Offer(Frame, frozen=True, tag="offer"):
    """Lists events that the receiver may already have (protocol §14); see `wire.offer_encoding`."""

    epoch: bytes
    no: int
    events: dict[bytes, tuple[int | bytes, ...]]


class Records(Frame, frozen=True, tag="records"):
    """Signed membership records and schema records."""

    epoch: bytes
    no: int
    records: list[bytes]


class Answered(Frame, frozen=True, tag="answered"):
    """Everything that request `id` asked for was staged before this frame."""

    epoch: bytes
    no: int
    id: bytes


class PairHello(Frame, frozen=True, tag="pair-hello"):
    """Pairing, step 1: joiner to inviter (protocol §10)."""

    invite: bytes
    nonce: bytes


class PairOpen(Frame, frozen=True, tag="pair-open"):
    """Pairing, step 2: inviter to joiner."""

    nonce: bytes


class Pair(Frame, frozen=True, tag="pair"):
    """Pairing, step 3: joiner to inviter."""

    public_key: bytes
    name: str
    mac: bytes
    sig: bytes
    app: str | None = None  # the application that the joiner belongs to (protocol §10.7)


class Paired(Frame, frozen=True, tag="paired"):
    """Pairing, step 4: inviter to joiner."""

    mac: bytes
    records: tuple[bytes, ...]
    name: str


class NearHello(Frame, frozen=True, tag="near-hello"):
    """Nearby pairing, step 1: the guest commits to a nonce (protocol §10.4)."""

    commit: bytes
    name: str
    app: str | None = None  # as in `pair`


class NearOpen(Frame, frozen=True, tag="near-open"):
    """Nearby pairing, step 2: the host commits to a nonce."""

    commit: bytes
    name: str


class NearReveal(Frame, frozen=True, tag="near-reveal"):
    """Nearby pairing, steps 3 and 4: the guest, then the host, reveals its nonce."""

    nonce: bytes


class NearYes(Frame, frozen=True, tag="near-yes"):
    """Nearby pairing, step 5: the guest's user confirmed that the codes match."""


class NearWelcome(Frame, frozen=True, tag="near-welcome"):
    """Nearby pairing, step 6: the host's user confirmed too. `port` is the host's `ssp/1` port."""

    mesh: bytes
    founder: bytes
    records: tuple[bytes, ...]
    port: int


DeletedFrame = DeletedRequest | DeletedResponse
CompareFrame = (
    Compare | CompareRequest | CompareResponse | CompareEnd | ChecksumsRequest | ChecksumsResponse | DeletedFrame
)
type ControlFrame = (
    Introduce | Hello | Ack | Nak | Watermarks | Links | Progress | Pending | IrohRecords | Request | CompareFrame | Bye
)
type EventFrame = Open | BatchFrame | Live | Offer | Records | Answered
type PairingFrame = PairHello | PairOpen | Pair | Paired
type NearbyFrame = NearHello | NearOpen | NearReveal | NearYes | NearWelcome


def tag_of(frame: Frame | type[Frame]) -> str:
    return str(frame.__struct_config__.tag)


def _plain(value: Any) -> Any:
    if isinstance(value, Stage):
        return value.value
    if isinstance(value, tuple | list):
        return [_plain(item) for item in value]
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, msgspec.Struct):
        return {name: _plain(getattr(value, name)) for name in value.__struct_fields__}
    return value


def encode_frame(frame: Frame) -> bytes:
    """Encode a frame as deterministic CBOR, without a length prefix. Raises CodecError."""
    fields: dict[str, Any] = {"t": tag_of(frame)}
    for name in frame.__struct_fields__:
        value = getattr(frame, name)
        if value is None and isinstance(frame, Request | Ack | BatchFrame | DeflatedBatch | Pair | NearHello):
            continue  # unused optional keys are omitted, not null
        fields[name] = value if type(value) in (bytes, str, int) else _plain(value)
    return cbor.encode(fields)


def digest(cbor_bytes: bytes) -> bytes:
    """Return the BLAKE3-256 hash of a frame's CBOR (protocol §8)."""
    return blake3_256(cbor_bytes)
