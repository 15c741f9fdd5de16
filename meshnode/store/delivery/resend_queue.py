"""Store each peer's resend queue and its unanswered requests (protocol §8).

An entry is *due* if it can be sent now. One that the peer rejected is *waiting* until the next retry cycle.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from meshnode.errors import CorruptStateError
from meshnode.store.delivery import outbound_stream
from meshnode.store.delivery.outbound_stream import Items, Stream
from meshnode.store.sqlite.database import Queryable, Tx, fetch_cached

EVENT: Final = 0
RECORD: Final = 1


def add(tx: Tx, stream: Stream, kind: int, positions: Iterable[int], *, waiting: bool) -> None:
    """Queue positions for resending: immediately, or from the next retry cycle if `waiting`. A due one stays due."""
    sql = "INSERT INTO meshnode_reoffers (site_no, path, kind, position, waiting) VALUES (?, ?, ?, ?, ?)"
    if rows := [(*stream.key, kind, position, int(waiting)) for position in positions]:
        tx.executemany(f"{sql} ON CONFLICT DO UPDATE SET waiting = min(waiting, excluded.waiting)", rows)


def start_cycle(tx: Tx, stream: Stream, cursor: int) -> None:
    """Make rejected items due again, except events past the cursor, which the stream will send anyway."""
    tx.execute(
        "UPDATE meshnode_reoffers SET waiting = 0"
        " WHERE site_no = ? AND path = ? AND waiting = 1 AND (kind = ? OR position <= ?)",
        (*stream.key, RECORD, cursor),
    )


def rewind(tx: Tx, stream: Stream) -> None:
    """Defer queued events until a stream that restarts from the start of the log has passed them.

    The peer may treat the restarted stream as complete (protocol §6), so sending later events first would hide a gap.
    The peer's own events stay due, because the stream skips them.
    """
    tx.execute(
        "UPDATE meshnode_reoffers SET waiting = 1 WHERE site_no = ? AND path = ? AND kind = ? AND NOT EXISTS"
        " (SELECT 1 FROM meshnode_log AS l WHERE l.position = meshnode_reoffers.position AND l.site_no = ?)",
        (*stream.key, EVENT, stream.no),
    )


def due(tx: Tx, stream: Stream, kind: int, limit: int) -> list[int]:
    sql = (
        "SELECT position FROM meshnode_reoffers INDEXED BY meshnode_reoffers_due"
        " WHERE site_no = ? AND path = ? AND kind = ? AND waiting = 0 ORDER BY position LIMIT ?"
    )
    return [row[0] for row in fetch_cached(tx, sql, (*stream.key, kind, limit))]


def lowest(tx: Queryable, stream: Stream, kind: int) -> int | None:
    sql = "SELECT min(position) FROM meshnode_reoffers WHERE site_no = ? AND path = ? AND kind = ?"
    ((position,),) = fetch_cached(tx, sql, (*stream.key, kind))
    return None if position is None else int(position)


def contains(tx: Queryable, stream: Stream, position: int, kind: int = EVENT) -> bool:
    sql = "SELECT 1 FROM meshnode_reoffers WHERE site_no = ? AND path = ? AND kind = ? AND position = ?"
    return tx.execute(sql, (*stream.key, kind, position)).fetchone() is not None


def count(tx: Queryable, stream: Stream) -> tuple[int, int]:
    """Return the queue's length and how many entries wait for the next cycle."""
    sql = "SELECT count(*), coalesce(sum(waiting), 0) FROM meshnode_reoffers WHERE site_no = ? AND path = ?"
    ((length, waiting),) = fetch_cached(tx, sql, stream.key)
    return int(length), int(waiting)


def pending_among(tx: Tx, positions: Sequence[int]) -> set[int]:
    """Return the event positions that are queued for any peer, or are in flight and could still be rejected.

    Retention must keep these events, because they may have to be sent again.
    """
    pending: set[int] = set()
    for stream in outbound_stream.streams(tx):
        try:
            outbound = outbound_stream.read_outbound(tx, stream)
            staged = outbound_stream.read_staged(tx, stream, outbound) if outbound else []
        except CorruptStateError:
            staged = []  # the stream is already stopped and reported; its frames are unknown
        # An offer carries only ids, so nothing in it can be rejected.
        with_events = [
            row.items for row in staged if kind_of(row.items) == EVENT and row.items.kind != outbound_stream.OFFERED
        ]
        pending.update(each for items in with_events for each in items.positions)
        pending.update(each for each in positions if contains(tx, stream, each))
    return pending.intersection(positions)


def remove(tx: Tx, stream: Stream, kind: int, positions: Iterable[int]) -> None:
    """Dequeue positions that were staged or may no longer be sent."""
    tx.executemany(
        "DELETE FROM meshnode_reoffers WHERE site_no = ? AND path = ? AND kind = ? AND position = ?",
        [(*stream.key, kind, position) for position in positions],
    )


def remove_after(tx: Tx, stream: Stream, author_no: int, cursor: int) -> None:
    """Dequeue an author's events beyond a cursor that will send them anyway."""
    tx.execute(
        "DELETE FROM meshnode_reoffers WHERE site_no = ? AND path = ? AND kind = ? AND position > ? AND EXISTS"
        " (SELECT 1 FROM meshnode_log AS l WHERE l.position = meshnode_reoffers.position AND l.site_no = ?)",
        (*stream.key, EVENT, cursor, author_no),
    )


def restore(tx: Tx, stream: Stream, items: Items) -> None:
    """Requeue the items of a discarded frame that no cursor would send again."""
    if items.kind == outbound_stream.ANSWERED:  # the frame told the peer that its request was complete
        add_answer(tx, stream, items.request_id)
    elif items.kind in (outbound_stream.EVENTS_RESENT, outbound_stream.RECORDS_RESENT):
        add(tx, stream, kind_of(items), items.positions, waiting=False)


def kind_of(items: Items) -> int:
    return RECORD if items.kind in (outbound_stream.RECORDS, outbound_stream.RECORDS_RESENT) else EVENT


def add_answer(tx: Tx, stream: Stream, request_id: bytes) -> None:
    tx.execute(
        "INSERT OR IGNORE INTO meshnode_answers (site_no, path, request_id) VALUES (?, ?, ?)",
        (*stream.key, request_id),
    )


def answers(tx: Tx, stream: Stream, limit: int = -1) -> list[bytes]:
    """Return the ids of the requests to mark as answered once everything else is staged."""
    sql = "SELECT request_id FROM meshnode_answers WHERE site_no = ? AND path = ? LIMIT ?"
    return [row[0] for row in fetch_cached(tx, sql, (*stream.key, limit))]


def remove_answer(tx: Tx, stream: Stream, request_id: bytes) -> None:
    tx.execute(
        "DELETE FROM meshnode_answers WHERE site_no = ? AND path = ? AND request_id = ?", (*stream.key, request_id)
    )
