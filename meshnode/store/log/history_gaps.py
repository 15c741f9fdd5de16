"""Record which periods of a table's history may be missing from the log, so that past rows are never guessed."""

from __future__ import annotations

from typing import Final, NamedTuple

from meshnode.store.log import removed_ranges
from meshnode.store.sqlite.database import Tx

ALL_TABLES: Final = 0
NEVER: Final = 2**63 - 1

# Reasons, besides those in `removed_ranges`.
EVICTED_ALL: Final = "evicted all"
OPTED_IN: Final = "opted in"
ARRIVING: Final = "arriving"  # a catch-up has sent current state, and the history is still to come
LEFT_OUT: Final = "left out"  # a peer sent a backlog without all its history


class Gap(NamedTuple):
    """Events dated up to `until_ms` may be missing. The others still give the right rows from `exact_from_ms` on."""

    reason: str
    until_ms: int
    exact_from_ms: int = NEVER


def record(tx: Tx, table_no: int, gap: Gap) -> None:
    """Record a gap, widening any earlier one with the same reason."""
    times = (min(gap.until_ms, NEVER), min(gap.exact_from_ms, NEVER))
    tx.execute(
        "INSERT INTO meshnode_history_gaps VALUES (?, ?, ?, ?) ON CONFLICT (table_no, reason) DO UPDATE"
        " SET until_ms = max(until_ms, excluded.until_ms), exact_from_ms = max(exact_from_ms, excluded.exact_from_ms)",
        (table_no, gap.reason, *times),
    )


def of_table(tx: Tx, table_no: int) -> list[Gap]:
    """Return the recorded gaps that concern a table."""
    found = tx.execute(
        "SELECT reason, until_ms, exact_from_ms FROM meshnode_history_gaps WHERE table_no IN (?, ?)",
        (ALL_TABLES, table_no),
    )
    return [Gap(*row) for row in found]


def remove(tx: Tx, reason: str) -> None:
    """Remove the gaps with this reason, which have been filled."""
    tx.execute("DELETE FROM meshnode_history_gaps WHERE reason = ?", (reason,))


def has(tx: Tx, reason: str) -> bool:
    """Return whether any table has a gap with this reason."""
    return tx.execute("SELECT 1 FROM meshnode_history_gaps WHERE reason = ? LIMIT 1", (reason,)).fetchone() is not None


def thinned_until(tx: Tx) -> int:
    """Return the time up to which superseded events of any table were dropped or left out, or 0."""
    found = tx.execute(
        "SELECT max(CASE exact_from_ms WHEN ? THEN until_ms ELSE exact_from_ms END) FROM meshnode_history_gaps"
        " WHERE reason IN (?, ?, ?)",
        (NEVER, removed_ranges.COMPACTED, removed_ranges.EVICTED, LEFT_OUT),
    )
    return int(found.fetchone()[0] or 0)


def record_loss(tx: Tx, until_ms: int) -> None:
    """Record that damage may have taken any event up to this time."""
    record(tx, ALL_TABLES, Gap(removed_ranges.LOST, until_ms))
