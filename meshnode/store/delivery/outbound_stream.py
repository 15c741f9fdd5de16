"""Store an outbound stream: its cursor, staged frames and past epochs (SSP/1 §14.1, protocol §8.3).

Every function runs in the caller's transaction. An unreadable row is never silently reset.
"""

import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, NoReturn

import msgspec
from msgspec.structs import astuple, replace

from meshnode.codec import cbor
from meshnode.codec.digest import DIGEST_BYTES, blake3_256
from meshnode.errors import REPAIR_ADVICE, CodecError, CorruptStateError
from meshnode.model.site import short_text
from meshnode.store.blobs import holders
from meshnode.store.sqlite.database import Queryable, Tx, fetch_cached
from meshnode.wire.frames import EPOCH_BYTES, REQUEST_ID_BYTES
from meshnode.wire.stream_state import PATH, OutboundStream, ReplacedEpoch, Staged, StagedFrame

PAST_EPOCHS: Final = 64  # earlier epochs kept for one stream
FRAME_FORMAT: Final = 1  # frames staged in an older format are staged again

# Kinds of staged frame, stored in the first byte of `items`.
EVENTS: Final = 0  # log positions that follow the cursor
RECORDS: Final = 1  # record positions that follow the record cursor
EVENTS_RESENT: Final = 2  # events from the resend queue, and the new own events between them
RECORDS_RESENT: Final = 3  # records from the resend queue
ANSWERED: Final = 4  # the id of a request of the peer
LIVE: Final = 5  # this node's events, sent ahead of the cursor (protocol §18)
OFFERED: Final = 6  # offers of the events that follow the offer cursor (protocol §14)
AHEAD: Final = 7  # events of the current rows, sent ahead of the cursors (protocol §25)
STATE_SENT: Final = 8  # an empty batch that follows the last of those
CAUGHT_UP: Final = 9  # an empty batch that follows their history

_OUTBOUND: Final = "epoch, cursor, record_cursor, settled_no, settled_digest, rewound_ms, replaces, offer_cursor"
_READ_OUTBOUND: Final = f"SELECT {_OUTBOUND} FROM meshnode_outbound WHERE site_no = ? AND path = ?"  # noqa: S608


class Stream(msgspec.Struct, frozen=True):
    """Identifies a stream by the peer's site id, its site number and the transport path."""

    peer: bytes
    no: int
    path: str

    @property
    def key(self) -> tuple[int, str]:
        """The leading primary-key columns of every delivery table."""
        return (self.no, self.path)

    def unreadable(self, what: str) -> NoReturn:
        raise CorruptStateError(
            f"{what} for peer {short_text(self.peer)} over {self.path} cannot be read, so the stream is stopped. "
            f"To restart it, {REPAIR_ADVICE}"
        )


class Cursors(NamedTuple):
    """The log positions that a stream has reached, for this node's events and for those of other sites."""

    own: int
    others: int

    def of(self, *, own: bool) -> int:
        return self.own if own else self.others


class Outbound(msgspec.Struct, frozen=True):
    """The durable cursor of a stream."""

    epoch: bytes
    cursor: int = 0  # this node's events are settled up to this log position
    record_cursor: int = 0  # the same for membership and schema records
    settled_no: int = 0  # the last settled frame of this epoch; 0 if none
    settled_digest: bytes = b""
    rewound_ms: int = 0  # when the stream last restarted from the start of the log
    replaces: tuple[ReplacedEpoch, ...] = ()  # frames of earlier epochs from which the peer may continue with this one
    offer_cursor: int = 0  # like `cursor`, for other sites' events, which are offered before they are sent

    @property
    def cursors(self) -> Cursors:
        return Cursors(self.cursor, self.offer_cursor)

    def after(self, frames: Sequence[StagedRow]) -> Outbound:
        """Return the stream with the cursors that it has once these frames are acknowledged."""
        if not frames:
            return self
        last = frames[-1]
        return replace(
            self, cursor=last.cursor_after, record_cursor=last.record_cursor_after, offer_cursor=last.offer_cursor_after
        )


class Items(msgspec.Struct, frozen=True):
    kind: int
    positions: tuple[int, ...] = ()
    request_id: bytes = b""

    def pack(self) -> bytes:
        return bytes([self.kind]) + struct.pack(f">{len(self.positions)}Q", *self.positions) + self.request_id


class StagedRow(msgspec.Struct, frozen=True):
    """The metadata of a frame in flight, including the cursors that apply once it is acknowledged."""

    no: int
    digest: bytes
    cursor_after: int
    record_cursor_after: int
    items: Items
    filter: str  # the scope and policy under which it was staged
    attempts: int = 0  # how often it was resent
    expires_ms: int = 0  # when an event in the frame exceeds the replay budget; 0: never
    offer_cursor_after: int = 0

    @property
    def staged(self) -> Staged:
        kind = self.items.kind
        return Staged(self.no, self.digest, len(self.items.positions), live=kind == LIVE, offers=kind == OFFERED)


def read_outbound(tx: Queryable, stream: Stream) -> Outbound | None:
    """Return the stream's cursor, or None if the stream was never opened."""
    rows = fetch_cached(tx, _READ_OUTBOUND, stream.key)
    if not rows:
        return None
    epoch, cursor, record_cursor, settled_no, settled_digest, rewound_ms, packed, offer_cursor = rows[0]
    if offer_cursor is None:  # earlier releases stored some streams with one cursor for all events
        offer_cursor = cursor
    numbers = (cursor, record_cursor, settled_no, rewound_ms, offer_cursor)
    if (
        not _is_bytes(epoch, EPOCH_BYTES)
        or any(type(number) is not int or number < 0 for number in numbers)
        or not _is_bytes(settled_digest, DIGEST_BYTES if settled_no else 0)  # none until a frame has settled
    ):
        stream.unreadable("the delivery cursor")
    replaces = _unpack_replaced(stream, packed)
    return Outbound(epoch, cursor, record_cursor, settled_no, settled_digest, rewound_ms, replaces, offer_cursor)


def write_outbound(tx: Tx, stream: Stream, outbound: Outbound) -> None:
    *fields, replaces, offer_cursor = astuple(outbound)
    row = (*fields, cbor.encode([[each.epoch, each.no, each.digest] for each in replaces]), offer_cursor)
    sql = f"INSERT OR REPLACE INTO meshnode_outbound (site_no, path, {_OUTBOUND}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"  # noqa: S608
    tx.write_through(sql, [(*stream.key, *row)], _READ_OUTBOUND, {stream.key: [row]})


def read_staged(tx: Queryable, stream: Stream, outbound: Outbound) -> list[StagedRow]:
    """Return the frames in flight, oldest first, checking that they follow the last settled frame without gaps."""
    rows = tx.execute(
        "SELECT no, digest, cursor_after, record_cursor_after, items, filter, attempts, expires_ms,"
        " coalesce(offer_cursor_after, cursor_after) FROM meshnode_staged WHERE site_no = ? AND path = ? ORDER BY no",
        stream.key,
    ).fetchall()
    staged = [
        StagedRow(no, digest, cursor, record_cursor, unpack_items(stream, items), *rest)
        for no, digest, cursor, record_cursor, items, *rest in rows
    ]
    # A placeholder for the last settled frame. From there, numbers must be consecutive and no cursor may move back.
    previous = StagedRow(
        outbound.settled_no,
        b"",
        outbound.cursor,
        outbound.record_cursor,
        Items(EVENTS),
        "",
        offer_cursor_after=outbound.offer_cursor,
    )
    for frame in staged:
        if (
            frame.no != previous.no + 1
            or not _is_bytes(frame.digest, DIGEST_BYTES)
            or type(frame.cursor_after) is not int
            or type(frame.record_cursor_after) is not int
            or frame.cursor_after < previous.cursor_after
            or frame.record_cursor_after < previous.record_cursor_after
            or type(frame.offer_cursor_after) is not int
            or frame.offer_cursor_after < previous.offer_cursor_after
            or type(frame.filter) is not str
            or type(frame.expires_ms) is not int
        ):
            stream.unreadable(f"the staged frame {frame.no!r}")
        previous = frame
    return staged


def read_frames(tx: Tx, stream: Stream, staged: list[StagedRow]) -> list[StagedFrame]:
    """Return the bytes of the staged frames, verifying digests so that a corrupt frame is never sent."""
    frames = []
    for each in staged:
        (cbor,) = tx.execute(
            "SELECT frame FROM meshnode_staged WHERE site_no = ? AND path = ? AND no = ?", (*stream.key, each.no)
        ).fetchone()
        if type(cbor) is not bytes or blake3_256(cbor) != each.digest:
            stream.unreadable(f"the staged frame {each.no}")
        frames.append(StagedFrame(each.staged, cbor))
    return frames


def add_staged(tx: Tx, stream: Stream, row: StagedRow, cbor: bytes) -> None:
    tx.execute(
        "INSERT INTO meshnode_staged"
        " (site_no, path, no, frame, digest, cursor_after, record_cursor_after, items, filter, expires_ms,"
        " offer_cursor_after, format) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        (
            *stream.key,
            row.no,
            cbor,
            row.digest,
            row.cursor_after,
            row.record_cursor_after,
            row.items.pack(),
            row.filter,
            row.expires_ms,
            row.offer_cursor_after,
            FRAME_FORMAT,
        ),
    )


def has_older_frames(tx: Tx, stream: Stream) -> bool:
    """Return whether any staged frame has an older format. Raises CorruptStateError for an unknown format."""
    rows = tx.execute("SELECT format FROM meshnode_staged WHERE site_no = ? AND path = ?", stream.key)
    formats = {row[0] for row in rows}
    if any(type(each) is not int or not 0 < each <= FRAME_FORMAT for each in formats):
        stream.unreadable("the format of a staged frame")
    return any(each < FRAME_FORMAT for each in formats)


def frame_sizes(tx: Queryable, stream: Stream) -> dict[int, int]:
    """Return the size in bytes of each staged frame, by frame number. Damaged rows do not raise."""
    sql = "SELECT no, length(frame) FROM meshnode_staged WHERE site_no = ? AND path = ? AND typeof(no) = 'integer'"
    return {no: size or 0 for no, size in tx.execute(sql, stream.key)}


def count_attempt(tx: Tx, stream: Stream, from_no: int) -> None:
    sql = "UPDATE meshnode_staged SET attempts = attempts + 1 WHERE site_no = ? AND path = ? AND no >= ?"
    tx.execute(sql, (*stream.key, from_no))


def remove_staged(tx: Tx, stream: Stream, up_to_no: int | None = None) -> None:
    if up_to_no is None:
        tx.execute("DELETE FROM meshnode_staged WHERE site_no = ? AND path = ?", stream.key)
    else:
        tx.execute("DELETE FROM meshnode_staged WHERE site_no = ? AND path = ? AND no <= ?", (*stream.key, up_to_no))


def remember_epoch(tx: Tx, stream: Stream, epoch: bytes, last_no: int) -> None:
    """Record a finished epoch and its last staged frame number, keeping only the latest PAST_EPOCHS."""
    sql = "INSERT INTO meshnode_epochs (site_no, path, epoch, last_no) VALUES (?, ?, ?, ?)"
    tx.execute(sql, (*stream.key, epoch, last_no))
    tx.execute(
        "DELETE FROM meshnode_epochs WHERE no IN (SELECT no FROM meshnode_epochs WHERE site_no = ? AND path = ?"
        " ORDER BY no DESC LIMIT -1 OFFSET ?)",
        (*stream.key, PAST_EPOCHS),
    )


def past_epochs(tx: Queryable, stream: Stream) -> dict[bytes, int]:
    """Return the last staged frame number of each past epoch."""
    rows = tx.execute("SELECT epoch, last_no FROM meshnode_epochs WHERE site_no = ? AND path = ?", stream.key)
    past = dict(rows.fetchall())
    if not all(_is_bytes(epoch, EPOCH_BYTES) and type(last_no) is int for epoch, last_no in past.items()):
        stream.unreadable("an earlier epoch")
    return past


def streams(tx: Queryable, table: str = "meshnode_outbound") -> list[Stream]:
    """Return every stream that has a row in `table`, in a stable order."""
    rows = tx.execute(
        f"SELECT DISTINCT s.site, d.site_no, d.path FROM {table} AS d"  # noqa: S608  # constant SQL
        " JOIN meshnode_sites AS s ON s.no = d.site_no ORDER BY s.site, d.path"
    ).fetchall()
    return [Stream(*row) for row in rows]


def forget_blobs(tx: Tx, stream: Stream) -> None:
    """Forget which blobs a peer has, because it may have lost data that it acknowledged."""
    if stream.path == PATH:  # a peer's bundles themselves list the blobs that it lacks
        holders.clear_peer(tx, stream.no)


def forget_all(tx: Tx) -> None:
    """Delete all inbound and outbound stream state, which belongs to this node's previous site id."""
    sending = ("outbound", "staged", "epochs", "reoffers", "answers", "backfills", "bundles")
    for name in (*sending, "inbound", "acks", "requests"):
        tx.execute(f"DELETE FROM meshnode_{name}")  # noqa: S608  # constant SQL


def stream_view(outbound: Outbound, staged: list[StagedRow]) -> OutboundStream:
    return OutboundStream(
        outbound.epoch,
        outbound.settled_no,
        outbound.settled_digest,
        tuple(each.staged for each in staged),
        outbound.rewound_ms,
        outbound.replaces,
    )


def unpack_items(stream: Stream, packed: object) -> Items:
    """Deserialize the `items` column. Raises CorruptStateError if it is malformed."""
    # One byte for the frame's kind, then a request id if it is ANSWERED, and otherwise 8-byte positions.
    kind, body = (packed[0], packed[1:]) if type(packed) is bytes and packed else (-1, b"")
    if kind == ANSWERED and len(body) == REQUEST_ID_BYTES:
        return Items(kind, (), body)
    if kind == ANSWERED or not EVENTS <= kind <= CAUGHT_UP or len(body) % 8:
        stream.unreadable("the content of a staged frame")
    return Items(kind, struct.unpack(f">{len(body) // 8}Q", body))


def _unpack_replaced(stream: Stream, packed: object) -> tuple[ReplacedEpoch, ...]:
    try:
        entries: Any = cbor.decode_untrusted(packed)  # type: ignore[arg-type]
        return tuple(ReplacedEpoch(*entry) for entry in entries)
    except CodecError, TypeError:
        stream.unreadable("the list of replaced epochs")


def _is_bytes(value: object, length: int) -> bool:
    return type(value) is bytes and len(value) == length
