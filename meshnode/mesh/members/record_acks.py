"""Whether a peer has acknowledged a membership record."""

from meshnode.errors import CorruptStateError
from meshnode.store.delivery import outbound_stream, resend_queue
from meshnode.store.sqlite.database import Tx


def is_acknowledged(tx: Tx, peer: bytes, record_id: bytes) -> bool:
    """Return whether the peer accepted the record, over a connection or from a bundle."""
    rows = tx.execute(
        "SELECT s.no, o.path, r.position FROM meshnode_records AS r, meshnode_sites AS s"
        " JOIN meshnode_outbound AS o ON o.site_no = s.no WHERE r.record_id = ? AND s.site = ?",
        (record_id, peer),
    ).fetchall()
    try:
        return any(
            _accepted(tx, outbound_stream.Stream(peer, number, path), position) for number, path, position in rows
        )
    except CorruptStateError:
        return False  # `peers` reports the damage


def _accepted(tx: Tx, stream: outbound_stream.Stream, position: int) -> bool:
    """Return whether the peer has acknowledged, and not rejected, the record at `position` on this stream."""
    outbound = outbound_stream.read_outbound(tx, stream)
    if outbound is None or outbound.record_cursor < position:
        return False
    # The cursor also passes a rejected record, which is then either in the resend queue or in flight again.
    is_queued = resend_queue.contains(tx, stream, position, resend_queue.RECORD)
    return not is_queued and not any(
        frame.items.kind == outbound_stream.RECORDS_RESENT and position in frame.items.positions
        for frame in outbound_stream.read_staged(tx, stream, outbound)
    )
