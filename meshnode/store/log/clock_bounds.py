"""Store evidence of when HLC readings were really taken, for use if the clock turns out to have been ahead.

A *leap* is a forward jump of the HLC by more than SKEW_MS. A *bound* is the earliest real time of the readings that
follow it. Recovery cancels future-dated events with a *void* record, and signs them again just above their bounds.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Final

from meshnode.limits import SKEW_MS
from meshnode.model.hlc import ZERO, Hlc, beyond_skew, clock_bytes, hlc_of_rank
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_REMOVED: Final = "removed_readings_"  # a prefix of names in `meshnode_meta`; the preceding leap follows


def note_advance(tx: Tx, before: Hlc, after: Hlc, now_ms: int, newest_known: Callable[[Hlc], Hlc]) -> None:
    """Record the earliest real time of the HLC readings above `before`, if they may be wrong.

    While the HLC is ahead of the wall clock, the wall clock is the bound. When both leap, the device was either idle
    or its clock was set forward, so the bound is the newest event or record from before the leap.
    """
    is_ahead_of_wall = beyond_skew(after.physical, now_ms)
    has_leapt = before != ZERO and after.physical > before.physical + SKEW_MS
    if is_ahead_of_wall or has_leapt:
        bound = Hlc(max(now_ms, 0), 0) if is_ahead_of_wall else newest_known(before)
        tx.execute(
            "INSERT OR REPLACE INTO meshnode_clock_bounds VALUES (?, ?, ?)",
            (_packed(before), _packed(bound), is_ahead_of_wall),
        )


def highest(tx: Tx, since: Hlc, reading: Hlc, limit: Hlc) -> Hlc:
    """Return the earliest real time at which `reading` can have been taken, or zero if nothing is known.

    That is the highest bound recorded since the reading `since`. Bounds above `limit` are themselves wrongly dated.
    """
    (bound,) = tx.execute(
        "SELECT max(bound) FROM meshnode_clock_bounds WHERE above >= ? AND above < ? AND bound <= ?",
        (_packed(since), _packed(reading), _packed(limit)),
    ).fetchone()
    return ZERO if bound is None else hlc_of_rank(bound)


def wall_time(tx: Tx, reading: Hlc) -> Hlc | None:
    """Return the wall clock that was recorded for `reading`, or None.

    It is recorded (`from_wall`) only while the HLC is ahead of it. If both leapt together, it is no evidence.
    """
    row = tx.execute(
        "SELECT bound, from_wall FROM meshnode_clock_bounds WHERE above < ? ORDER BY above DESC LIMIT 1",
        (_packed(reading),),
    ).fetchone()
    return hlc_of_rank(row[0]) if row and row[1] else None


def note_removed(tx: Tx, readings: Sequence[Hlc]) -> None:
    """Remember own events that leave the log, since a void must also cover the copies in peers and bundles.

    For each leap of the clock, this keeps the lowest physical time and the highest counter that were removed after it.
    A void needs those two, because it covers a range of times up to a highest counter.
    """
    if not readings:
        return
    found = tx.execute("SELECT above FROM meshnode_clock_bounds WHERE NOT from_wall ORDER BY above")
    leaps = [ZERO, *(hlc_of_rank(above) for (above,) in found)]
    by_leap: dict[Hlc, list[Hlc]] = {}
    for hlc in readings:
        preceding_leap = leaps[bisect_left(leaps, hlc, 1) - 1]
        by_leap.setdefault(preceding_leap, []).append(hlc)
    for leap, removed in by_leap.items():
        name = f"{_REMOVED}{leap.physical}"
        if stored := meta.read(tx, name):
            removed.append(hlc_of_rank(stored))
        meta.write(tx, name, _packed(Hlc(min(removed).physical, max(hlc.logical for hlc in removed))))


def removed_readings(tx: Tx, limit: Hlc) -> list[Hlc]:
    """Return the clocks above `limit` that stand for own events which have left the log, at most one per leap."""
    found = tx.execute("SELECT value FROM meshnode_meta WHERE name GLOB ?", (f"{_REMOVED}*",))
    return [hlc for (value,) in found if (hlc := hlc_of_rank(value)) > limit]


def clear(tx: Tx) -> None:
    """Delete all stored clock bounds, once the clock is known to be correct."""
    tx.execute("DELETE FROM meshnode_clock_bounds")
    tx.execute("DELETE FROM meshnode_meta WHERE name GLOB ?", (f"{_REMOVED}*",))


def _packed(hlc: Hlc) -> bytes:
    return clock_bytes(hlc, b"")
