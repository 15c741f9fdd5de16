"""Store an inbound stream: its high-water mark, recent acks and this node's unanswered requests (protocol §8)."""

from meshnode.codec.digest import DIGEST_BYTES
from meshnode.errors import ProtocolError
from meshnode.limits import STORED_ACK_WINDOWS, WINDOW_FRAMES
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Queryable, Tx, fetch_cached
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import EPOCH_BYTES, Ack, Request
from meshnode.wire.stream_state import AdoptEpoch, InboundStream, StoredAck

ACKS_KEPT = STORED_ACK_WINDOWS * WINDOW_FRAMES
# `link` is the number of the connection that opened the epoch, and `first` that of the frame at which it did.
_READ = "SELECT epoch, next, link, first FROM meshnode_inbound WHERE site_no = ? AND path = ?"


def read_inbound(tx: Queryable, stream: Stream, *, acks_from: int = 0) -> InboundStream | None:
    """Return the stream with its acks from frame `acks_from` on, or None if it was never opened.

    The digest of the last frame is known only if its ack is among them.
    """
    if not (rows := fetch_cached(tx, _READ, stream.key)):
        return None
    epoch, next_no, link, _ = rows[0]
    if type(epoch) is not bytes or len(epoch) != EPOCH_BYTES or type(next_no) is not int or next_no < 1:
        stream.unreadable("the inbound high-water mark")
    if acks_from >= next_no:
        return InboundStream(epoch, next_no, None, (), link)
    sql = "SELECT no, digest, ack FROM meshnode_acks WHERE site_no = ? AND path = ? AND no >= ? ORDER BY no"
    rows = tx.execute(sql, (*stream.key, acks_from)).fetchall()
    # An epoch that was joined midway has an empty placeholder for the frame before its first.
    acks = tuple(StoredAck(no, digest, ack) for no, digest, ack in rows if ack)
    if any(type(ack.digest) is not bytes or len(ack.digest) != DIGEST_BYTES for ack in acks):
        stream.unreadable("a stored ack")
    if next_no == 1:  # no frame has arrived yet
        return InboundStream(epoch, next_no, b"", (), link)
    if not rows or rows[-1][0] != next_no - 1:
        stream.unreadable("the last stored ack")
    return InboundStream(epoch, next_no, rows[-1][1] or None, acks, link)


def read_checked(tx: Tx, stream: Stream) -> InboundStream | None:
    """Read the stream as `read_inbound` does, and check that each stored ack matches its frame."""
    state = read_inbound(tx, stream)
    for stored in state.acks if state else ():
        try:
            ack = decode_control_untrusted(stored.cbor)
        except ProtocolError, TypeError:
            stream.unreadable(f"the stored ack {stored.no}")
        if not isinstance(ack, Ack) or (ack.no, ack.digest) != (stored.no, stored.digest):
            stream.unreadable(f"the stored ack {stored.no}")
    return state


def adopt_epoch(tx: Tx, stream: Stream, opened: AdoptEpoch) -> None:
    """Switch to the peer's new epoch and discard the previous epoch's acks."""
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_inbound (site_no, path, epoch, next, first, link) VALUES (?, ?, ?, ?, ?, ?)",
        (*stream.key, opened.epoch, opened.next, opened.next, opened.link),
    )
    tx.execute("DELETE FROM meshnode_acks WHERE site_no = ? AND path = ?", stream.key)
    if opened.next > 1:
        # The epoch was opened mid-stream, so store a placeholder for the unknown previous frame.
        tx.execute(
            "INSERT INTO meshnode_acks (site_no, path, no, digest, ack) VALUES (?, ?, ?, x'', x'')",
            (*stream.key, opened.next - 1),
        )


def record(tx: Tx, stream: Stream, acks: list[StoredAck]) -> None:
    """Store the acks, advance the high-water mark past them, and keep only the latest ACKS_KEPT."""
    tx.executemany(
        "INSERT INTO meshnode_acks (site_no, path, no, digest, ack) VALUES (?, ?, ?, ?, ?)",
        [(*stream.key, ack.no, ack.digest, ack.cbor) for ack in acks],
    )
    last = acks[-1].no
    tx.execute("DELETE FROM meshnode_acks WHERE site_no = ? AND path = ? AND no <= ?", (*stream.key, last - ACKS_KEPT))
    sql = "UPDATE meshnode_inbound SET next = ? WHERE site_no = ? AND path = ?"
    advanced = [(epoch, last + 1, *rest) for epoch, _, *rest in fetch_cached(tx, _READ, stream.key)]
    tx.write_through(sql, [(last + 1, *stream.key)], _READ, {stream.key: advanced})


def has_stream(tx: Tx, stream: Stream) -> bool:
    """Return whether the peer ever opened a stream to this node."""
    return bool(fetch_cached(tx, _READ, stream.key))


def is_complete(tx: Tx, stream: Stream) -> bool:
    """Return whether the current epoch was received from its first frame.

    Otherwise the stream does not show that this node has the peer's earlier events.
    """
    return any(first == 1 for *_, first in fetch_cached(tx, _READ, stream.key))


def requests(tx: Tx, stream: Stream) -> tuple[bytes, ...]:
    """Return the encoded requests that the peer has not answered."""
    rows = tx.execute("SELECT body FROM meshnode_requests WHERE site_no = ? ORDER BY request_id", (stream.no,))
    bodies = [row[0] for row in rows.fetchall()]
    if any(read_request(body) is None for body in bodies):
        stream.unreadable("a pending request")
    return tuple(bodies)


def incomplete_requests(tx: Tx, stream: Stream) -> list[tuple[Request | None, bool]]:
    """Return each unanswered request (None if unreadable) and whether only third-party events may be missing.

    The flag marks a request made after this node was restored, which may have lost events that the peer relayed.
    """
    rows = fetch_cached(tx, "SELECT body, restored FROM meshnode_requests WHERE site_no = ?", (stream.no,))
    return [(read_request(body), bool(restored)) for body, restored in rows]


def read_request(body: object) -> Request | None:
    """Decode a stored request, or return None if it is unreadable."""
    try:
        request = decode_control_untrusted(body) if type(body) is bytes else None
    except ProtocolError:
        return None
    return request if isinstance(request, Request) else None


def remove_request(tx: Tx, stream: Stream, request_id: bytes) -> list[Request | None]:
    """Delete an answered request. Return it if it existed, or None in its place if it was unreadable."""
    sql = "DELETE FROM meshnode_requests WHERE site_no = ? AND request_id = ? RETURNING body"
    return [read_request(body) for (body,) in tx.execute(sql, (stream.no, request_id)).fetchall()]


def peers_that_sent(tx: Tx) -> list[int]:
    """Return the site numbers of the peers that have opened a stream to this node."""
    return [row[0] for row in tx.execute("SELECT DISTINCT site_no FROM meshnode_inbound ORDER BY site_no")]


def add_request(tx: Tx, request_id: bytes, site_no: int, body: bytes, *, restored: bool = False) -> None:
    """Store a request to one peer until it is answered (protocol §8).

    `restored` means that third-party events may have been lost, but none of the peer's own were dropped.
    """
    tx.execute(
        "INSERT INTO meshnode_requests (request_id, site_no, body, restored) VALUES (?, ?, ?, ?)",
        (request_id, site_no, body, int(restored)),
    )


def mark_peer_incomplete(tx: Tx, request_id: bytes) -> None:
    """Record that the peer's own events may also be missing until it answers this request."""
    tx.execute("UPDATE meshnode_requests SET restored = 0 WHERE request_id = ? AND restored <> 0", (request_id,))


def all_requests(tx: Tx) -> list[tuple[bytes, int, object]]:
    """Return the id, peer number and unvalidated CBOR of every unanswered request."""
    return list(fetch_cached(tx, "SELECT request_id, site_no, body FROM meshnode_requests"))


def cancel_request(tx: Tx, request_id: bytes) -> None:
    tx.execute("DELETE FROM meshnode_requests WHERE request_id = ?", (request_id,))
