"""Check and reset delivery state. All of it can be discarded: the stream restarts, and repeated events are ignored."""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from meshnode.engine.core.missed_events import request_history
from meshnode.engine.delivery.offer_planner import PeerCaches
from meshnode.model.site import short_text
from meshnode.recovery.integrity.check_state import RECEIVING, SENDING, UNREADABLE, mistyped
from meshnode.recovery.integrity.findings import Findings
from meshnode.store.delivery import backfills, inbound, outbound_stream
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import notices, relay_positions
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import EPOCH_BYTES

if TYPE_CHECKING:
    from meshnode.engine.core.context import Context

_ANY_FRAME = 2**63 - 1  # the last frame number of a damaged epoch, so that no peer seems to have more than was sent


def check_streams(tx: Tx, findings: Findings) -> None:
    """Read every stream and request the way a session would."""
    for stream in _damaged_streams(tx, SENDING, _can_send):
        findings.add_difference("", f"stream to {short_text(stream.peer)}", "its cursor or a staged frame is damaged")
        findings.repairable.streams += 1
    for stream in _damaged_streams(tx, RECEIVING, _can_receive):
        findings.add_difference("", f"stream from {short_text(stream.peer)}", "its position or a stored ack is damaged")
        findings.repairable.streams += 1
    if _damaged_requests(tx):
        findings.add_difference("", "requests", "a stored request to a peer is damaged")
        findings.repairable.streams += 1


def reset_streams(context: Context, tx: Tx) -> None:
    """Restart every damaged stream. Open peer connections must be reopened afterwards."""
    for stream in _damaged_streams(tx, SENDING, _can_send):
        epochs = tx.execute("SELECT epoch FROM meshnode_outbound WHERE site_no = ? AND path = ?", stream.key).fetchall()
        _discard(context, tx, stream, SENDING)
        for (epoch,) in epochs:
            if type(epoch) is bytes and len(epoch) == EPOCH_BYTES:  # an unknown epoch would look like a restored backup
                outbound_stream.remember_epoch(tx, stream, epoch, _ANY_FRAME)
        outbound_stream.forget_blobs(tx, stream)
    for stream in _damaged_streams(tx, RECEIVING, _can_receive):
        _discard(context, tx, stream, RECEIVING)
        # Without the stream's state, a restored peer cannot tell which of its events it lost. So track all events as
        # if they had arrived by bundle, outside any stream.
        relay_positions.record(tx, first=1, stream_of=None)
    for request_id, peer_no in _damaged_requests(tx):
        inbound.cancel_request(tx, request_id)
        # What the request asked for is unknown, so ask for everything.
        request_history(context, tx, peer_no)


def _discard(context: Context, tx: Tx, stream: Stream, tables: tuple[str, ...]) -> None:
    """Delete a stream's rows in these tables, the cache of which events its peer has, and the notice of the damage."""
    for name in tables:
        tx.execute(f"DELETE FROM meshnode_{name} WHERE site_no = ? AND path = ?", stream.key)  # noqa: S608
    context.cache(PeerCaches).forget(stream.key)
    notices.end(tx, "unreadable-state", stream.peer)


def _damaged_streams(tx: Tx, tables: tuple[str, ...], is_usable: Callable[[Tx, Stream], bool]) -> list[Stream]:
    """Return the streams whose rows in these tables are unreadable, have a wrong type or fail `is_usable`."""

    def is_sound(stream: Stream) -> bool:
        with suppress(*UNREADABLE):
            return not any(_has_mistyped(tx, f"meshnode_{name}", stream) for name in tables) and is_usable(tx, stream)
        return False

    streams = dict.fromkeys(stream for name in tables for stream in outbound_stream.streams(tx, f"meshnode_{name}"))
    return [stream for stream in streams if not is_sound(stream)]


def _has_mistyped(tx: Tx, table: str, stream: Stream) -> bool:
    sql = f"SELECT 1 FROM {table} WHERE site_no = ? AND path = ? AND ({mistyped(tx, table)}) LIMIT 1"  # noqa: S608
    return bool(tx.execute(sql, stream.key).fetchall())


def _can_send(tx: Tx, stream: Stream) -> bool:
    """Return whether a stream's cursors lie within the log. The other reads only raise if their data is damaged."""
    outbound_stream.past_epochs(tx, stream)
    outbound_stream.has_older_frames(tx, stream)
    backfills.pending(tx, stream)
    outbound = outbound_stream.read_outbound(tx, stream)
    if outbound is None:  # a stream without cursors must have no frames either
        return not outbound_stream.frame_sizes(tx, stream)
    staged = outbound_stream.read_staged(tx, stream, outbound)
    outbound_stream.read_frames(tx, stream, staged)
    states = [outbound, *(outbound.after([each]) for each in staged)]  # now, and after each frame's ack
    within_log = max(max(each.cursors) for each in states) < meta.read_counter(tx, meta.NEXT_POSITION)
    return within_log and max(each.record_cursor for each in states) < meta.read_counter(tx, "next_record_position")


def _can_receive(tx: Tx, stream: Stream) -> bool:
    """Return whether an incoming stream's state exists, and names a connection number that was really issued."""
    stored = inbound.read_checked(tx, stream)
    if stored is None:
        return False  # acks without a stream
    return stored.link <= meta.read_counter(tx, "links")


def _damaged_requests(tx: Tx) -> list[tuple[bytes, int]]:
    """Return the id and peer number of each stored history request that is unreadable or under the wrong id."""
    return [
        (request_id, peer_no)
        for request_id, peer_no, body in inbound.all_requests(tx)
        if (request := inbound.read_request(body)) is None or request.id != request_id
    ]
