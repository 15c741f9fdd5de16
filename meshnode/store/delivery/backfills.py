"""Store pending backfills: events to resend because a peer requested them or a table was opted in (protocol §8).

A backfill can cover any number of events. It feeds the resend queue in bounded steps as the peer consumes them.
"""

from typing import Any, Final

import msgspec

from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Queryable, Tx, fetch_cached

START: Final = b""
_COLUMNS: Final = "no, schema, name, author, covering, own, passed, passed_others, last, place"
_TYPES: Final = (int, str, str, bytes, int, int, int, int, int, bytes)


class BackfillSelector(msgspec.Struct, frozen=True):
    """The events to resend. `*` matches any schema or table, and an empty `author` matches any site."""

    schema: str
    name: str
    author: bytes = b""
    covering: bool = False  # send only the events that determine the current rows, not their history
    own: bool = False  # include events that the peer authored


class Backfill(msgspec.Struct, frozen=True):
    no: int
    wanted: BackfillSelector
    passed: int  # the stream's log position for this node's events when the backfill started
    passed_others: int  # the same for other sites' events
    last: int  # the last log position to scan
    place: bytes  # where the scan continues; empty at the start


def add(tx: Tx, stream: Stream, wanted: BackfillSelector, *, passed: int, passed_others: int, last: int) -> None:
    """Start a backfill. An identical pending one restarts, since the peer may have dropped what it was sent."""
    tx.execute(
        "INSERT INTO meshnode_backfills (site_no, path, schema, name, author, covering, own, passed,"
        " passed_others, last, place) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
        " ON CONFLICT (site_no, path, schema, name, author, covering, own)"
        " DO UPDATE SET passed = excluded.passed, passed_others = excluded.passed_others, last = excluded.last,"
        " place = excluded.place",
        (*stream.key, *msgspec.structs.astuple(wanted), passed, passed_others, last, START),
    )


def pending(tx: Queryable, stream: Stream, limit: int = -1) -> list[Backfill]:
    """Return the stream's backfills, oldest first. Raises CorruptStateError if one is unreadable."""
    rows = tx.execute(
        f"SELECT {_COLUMNS} FROM meshnode_backfills WHERE site_no = ? AND path = ? ORDER BY no LIMIT ?",  # noqa: S608
        (*stream.key, limit),
    ).fetchall()
    return [_read(stream, row) for row in rows]


def any_pending(tx: Queryable, stream: Stream) -> bool:
    sql = "SELECT 1 FROM meshnode_backfills WHERE site_no = ? AND path = ? LIMIT 1"
    return bool(fetch_cached(tx, sql, stream.key))


def rewind(tx: Tx, stream: Stream) -> None:
    """Adjust backfills for a stream that restarts from genesis, which resends all but the peer's own events.

    A backfill resends the events up to `passed` and `passed_others`, so 0 leaves them to the stream.
    """
    tx.execute(
        "UPDATE meshnode_backfills SET passed = 0, passed_others = CASE WHEN own THEN passed_others ELSE 0 END"
        " WHERE site_no = ? AND path = ?",
        stream.key,
    )


def move(tx: Tx, no: int, place: bytes) -> None:
    tx.execute("UPDATE meshnode_backfills SET place = ? WHERE no = ?", (place, no))


def finish(tx: Tx, no: int) -> None:
    tx.execute("DELETE FROM meshnode_backfills WHERE no = ?", (no,))


def _read(stream: Stream, row: tuple[Any, ...]) -> Backfill:
    """Decode a row of `meshnode_backfills`. Raises CorruptStateError if a field has the wrong type."""
    if tuple(map(type, row)) != _TYPES:
        stream.unreadable("a pending backfill")
    no, schema, name, author, covering, own, *progress = row
    return Backfill(no, BackfillSelector(schema, name, author, bool(covering), bool(own)), *progress)
