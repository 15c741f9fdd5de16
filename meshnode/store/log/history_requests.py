"""Store requests for missing history, and find the events that a membership change affects (profile §9)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import to_sql

Bound: TypeAlias = tuple[int, int] | None

FoundEvent: TypeAlias = tuple[int, int, int, int]
"""Position, table, state and size of one event in the log."""


def peers_that_sent(tx: Tx) -> list[int]:
    """Return the site numbers of the peers that have opened a stream to this node."""
    return [row[0] for row in tx.execute("SELECT DISTINCT site_no FROM meshnode_inbound ORDER BY site_no")]


def add_request(tx: Tx, request_id: bytes, site_no: int, body: bytes, *, restored: bool = False) -> None:
    """Store a request to one peer until it is answered (profile §8).

    `restored` means that third-party events may have been lost, but none of the peer's own were dropped.
    """
    tx.execute(
        "INSERT INTO meshnode_requests (request_id, site_no, body, restored) VALUES (?, ?, ?, ?)",
        (request_id, site_no, body, int(restored)),
    )


def mark_peer_incomplete(tx: Tx, request_id: bytes) -> None:
    """Record that the peer's own events may also be missing until it answers this request."""
    tx.execute("UPDATE meshnode_requests SET restored = 0 WHERE request_id = ? AND restored <> 0", (request_id,))


def requests(tx: Tx) -> list[tuple[bytes, int, object]]:
    """Return the id, peer number and unvalidated CBOR of every unanswered request."""
    return tx.execute("SELECT request_id, site_no, body FROM meshnode_requests").fetchall()  # type: ignore[no-any-return]


def remove_request(tx: Tx, request_id: bytes) -> None:
    tx.execute("DELETE FROM meshnode_requests WHERE request_id = ?", (request_id,))


def complement(spans: Iterable[tuple[Bound, Bound]]) -> list[tuple[Bound, Bound]]:
    """Return the complement of disjoint, ascending `(lower, upper]` spans. A bound of None is unlimited."""
    gaps: list[tuple[Bound, Bound]] = []
    above: Bound = None
    for lower, upper in spans:
        if lower is not None:
            gaps.append((above, lower))
        if upper is None:
            return gaps
        above = upper
    return [*gaps, (above, None)]


def events_within(
    tx: Tx, site_no: int, span: tuple[Bound, Bound], limit: int, *, max_logical: int = 2**64 - 1
) -> list[FoundEvent]:
    """Return the site's first events with an HLC in the span `(lower, upper]`, in clock order.

    A bound of None is unlimited. `max_logical` also limits each event's logical counter, as a void record does (profile
    §16).
    """
    lower, upper = span[0] or (-1, 0), span[1] or (2**64 - 1, 2**64 - 1)
    return tx.execute(  # type: ignore[no-any-return]
        f"SELECT position, table_no, state, {stored_events.SIZE_SQL} FROM meshnode_log WHERE site_no = ?"  # noqa: S608
        " AND (physical, logical) > (?, ?) AND (physical, logical) <= (?, ?) AND +logical <= ?"
        " ORDER BY physical, logical LIMIT ?",
        (site_no, *map(to_sql, (*lower, *upper, max_logical)), limit),
    ).fetchall()
