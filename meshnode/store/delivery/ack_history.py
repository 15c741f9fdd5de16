"""Store the ranges of this node's events that each peer has acknowledged (see `model/ack_ranges.py`).

A range of log positions has the peer's clock at the time of its ack, or None if the peer only may have the events.
Conflict detection uses that clock to tell whether the peer had seen an event when it wrote.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshnode.limits import ACK_RANGES
from meshnode.model.ack_ranges import MERGED, SENT, AckRange, prune_ranges
from meshnode.model.hlc import Hlc
from meshnode.store.blobs import holders
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.stream_state import PATH

_PRUNE_INTERVAL: Final = 16  # frames between checks of a stream's range count


def of_peer(tx: Tx, peer_no: int) -> list[AckRange]:
    rows = tx.execute("SELECT first, last, physical, logical, kind FROM meshnode_taken WHERE peer_no = ?", (peer_no,))
    return [_range_from_row(*row) for row in rows]


def bounds_of(tx: Tx, stream: Stream) -> tuple[int, int] | None:
    """Return the first and last log position that the peer acknowledged in log order, or None.

    Events that were resent, sent ahead of the backlog or only possibly delivered do not count.
    """
    sql = f"SELECT min(first), max(last) FROM meshnode_taken WHERE peer_no = ? AND path = ? AND kind <= {MERGED}"  # noqa: S608
    first, last = tx.execute(sql, stream.key).fetchone()
    return None if first is None else (first, last)


def add(tx: Tx, stream: Stream, ranges: Iterable[AckRange], frames: tuple[int, int]) -> None:
    """Store the ranges from the acks of `frames` (first and last number). A duplicate keeps the earlier ack."""
    tx.executemany("INSERT OR IGNORE INTO meshnode_taken VALUES (?, ?, ?, ?, ?, ?, ?)", _rows(stream, ranges))
    first, last = frames
    if (first - 1) // _PRUNE_INTERVAL != last // _PRUNE_INTERVAL:  # a multiple of the interval is among these frames
        stored = _of_stream(tx, stream)
        if len(stored) > ACK_RANGES:
            _replace(tx, stream, prune_ranges(stored, ACK_RANGES))


def start_epoch(tx: Tx, stream: Stream, sent_to: int, *, forget: bool) -> None:
    """Record a restart of the stream, marking events up to `sent_to` as possibly delivered.

    Pass `forget` if the peer may have lost data that it acknowledged.
    """
    if forget and stream.path == PATH:  # not for bundles, which themselves list the blobs that the peer lacks
        holders.clear_peer(tx, stream.no)  # it may have lost blobs too
    before = _of_stream(tx, stream)
    kept = [] if forget else [each for each in before if each.kind != SENT]
    # One range of kind SENT covers all that is not kept.
    end = max([sent_to, *(each.last for each in before if each not in kept)])
    _replace(tx, stream, [*kept, AckRange(0, end, None, SENT)])


def _of_stream(tx: Tx, stream: Stream) -> list[AckRange]:
    sql = "SELECT first, last, physical, logical, kind FROM meshnode_taken WHERE peer_no = ? AND path = ?"
    return [_range_from_row(*row) for row in tx.execute(sql, stream.key)]


def _replace(tx: Tx, stream: Stream, ranges: Iterable[AckRange]) -> None:
    tx.execute("DELETE FROM meshnode_taken WHERE peer_no = ? AND path = ?", stream.key)
    tx.executemany("INSERT OR IGNORE INTO meshnode_taken VALUES (?, ?, ?, ?, ?, ?, ?)", _rows(stream, ranges))


def _rows(stream: Stream, ranges: Iterable[AckRange]) -> list[tuple[object, ...]]:
    return [
        (*stream.key, each.first, each.last, each.kind, *((None, None) if each.hlc is None else map(to_sql, each.hlc)))
        for each in ranges
    ]


def _range_from_row(
    first: int, last: int, physical: int | bytes | None, logical: int | bytes | None, kind: int
) -> AckRange:
    hlc = None if physical is None or logical is None else Hlc(from_sql(physical), from_sql(logical))
    return AckRange(first, last, hlc, kind)
