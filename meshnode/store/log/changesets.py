"""The changesets of which only some events have arrived (protocol §4.6)."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from meshnode.store.sqlite.bulk import values_lists
from meshnode.store.sqlite.database import Tx, fetch_cached

MISSING_WRITE: Final = b"missing write "  # starts the ids that stand for a write which an edit waits for (§27.9)
_ID_BYTES: Final = 32  # more than any changeset's id


class Tally(NamedTuple):
    """The events of a changeset that have arrived."""

    seen: int
    total: int | None  # unknown until the last event arrives
    newest: bytes  # the highest clock among them, with its author
    seen_ms: int  # when the latest arrived
    sender: bytes | None = None  # the peer that sent the latest, unless that was in a catch-up's history

    @property
    def is_complete(self) -> bool:
        return self.total is not None and self.seen >= self.total


def add(tx: Tx, changeset: bytes, arrived: Tally) -> Tally:
    """Count further events of a changeset, and return its new tally."""
    (row,) = tx.execute(
        "INSERT INTO meshnode_changesets VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET"
        " seen = seen + excluded.seen, total = coalesce(total, excluded.total), newest = max(newest, excluded.newest),"
        " seen_ms = excluded.seen_ms, sender = excluded.sender RETURNING seen, total, newest, seen_ms, sender",
        (changeset, *arrived),
    ).fetchall()
    return Tally(*row)


def incomplete(tx: Tx, among: Iterable[bytes] | None = None) -> dict[bytes, Tally]:
    """Return the tallies of the incomplete changesets among these, or of all."""
    sql = "SELECT id, seen, total, newest, seen_ms, sender FROM meshnode_changesets"
    tallies = {}
    for values, wanted in [("", ())] if among is None else values_lists([(each,) for each in among]):
        for changeset, *tally in tx.execute(f"{sql} WHERE id IN ({values})" if values else sql, wanted):
            tallies[changeset] = Tally(*tally)
    return tallies


def exist(tx: Tx, prefix: bytes = b"") -> bool:
    """Return whether a changeset whose id starts with `prefix`, such as its author's site id, is incomplete."""
    sql = "SELECT 1 FROM meshnode_changesets WHERE id BETWEEN ? AND ? LIMIT 1"
    return bool(fetch_cached(tx, sql, (prefix, prefix.ljust(_ID_BYTES, b"\xff"))))


def end(tx: Tx, changeset: bytes) -> None:
    tx.files_touched = True
    tx.execute("DELETE FROM meshnode_changesets WHERE id = ?", (changeset,))
