"""Store evidence of when HLC readings were really taken, for use if the clock turns out to have been ahead."""

from __future__ import annotations

from collections.abc import Callable

from meshnode.limits import SKEW_MS
from meshnode.model.hlc import ZERO, Hlc, beyond_skew, clock_bytes, hlc_of_rank
from meshnode.store.sqlite.database import Tx


def note_advance(tx: Tx, before: Hlc, after: Hlc, now_ms: int, newest_known: Callable[[Hlc], Hlc]) -> None:
    """Record the earliest real time of the HLC readings above `before`, if they may be wrong.

    While the HLC is ahead of the wall clock, the wall clock is the bound. When both leap, the device was either idle
    or its clock was set forward, so the bound is the newest event or record from before the leap.
    """
    from_wall = beyond_skew(after.physical, now_ms)
    if from_wall or (before != ZERO and after.physical > before.physical + SKEW_MS):
        bound = Hlc(max(now_ms, 0), 0) if from_wall else newest_known(before)
        tx.execute(
            "INSERT OR REPLACE INTO meshnode_clock_bounds VALUES (?, ?, ?)",
            (_packed(before), _packed(bound), from_wall),
        )


def highest(tx: Tx, since: Hlc, reading: Hlc, limit: Hlc) -> Hlc:
    """Return the highest bound up to `limit` that was recorded from reading `since` until `reading`."""
    (bound,) = tx.execute(
        "SELECT max(bound) FROM meshnode_clock_bounds WHERE above >= ? AND above < ? AND bound <= ?",
        (_packed(since), _packed(reading), _packed(limit)),
    ).fetchone()
    return ZERO if bound is None else hlc_of_rank(bound)


def wall_time(tx: Tx, reading: Hlc) -> Hlc | None:
    """Return the wall clock at `reading`, or None if it was as far ahead as the HLC."""
    row = tx.execute(
        "SELECT bound, from_wall FROM meshnode_clock_bounds WHERE above < ? ORDER BY above DESC LIMIT 1",
        (_packed(reading),),
    ).fetchone()
    return hlc_of_rank(row[0]) if row and row[1] else None


def clear(tx: Tx) -> None:
    """Delete all stored clock bounds, once the clock is known to be correct."""
    tx.execute("DELETE FROM meshnode_clock_bounds")


def _packed(hlc: Hlc) -> bytes:
    return clock_bytes(hlc, b"")
