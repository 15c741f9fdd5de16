"""Record the log positions whose events were removed deliberately, as merged ranges (protocol §8.9).

Only these positions may be skipped. Any other missing position means data loss, and stops the code that finds it.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from meshnode.store.sqlite.database import Tx

EVICTED: Final = "evicted"
FORGOTTEN: Final = "forgotten"
COMPACTED: Final = "compacted"
PURGED: Final = "taken back"
LOST: Final = "lost"  # deleted by hand or by disk damage, and written off by `check --repair`


class _Range(NamedTuple):
    first: int
    last: int
    why: str


def record(tx: Tx, positions: Iterable[int], why: str) -> None:
    """Record positions that this transaction removes. An already recorded position keeps its reason."""
    for first, last in _runs(sorted(each for each in set(positions) if not is_recorded(tx, each))):
        start, end = first, last
        # Join the neighboring ranges that have the same reason.
        before = _range_at(tx, first - 1)
        if before is not None and before.why == why:
            start = before.first
        after = _range_at(tx, last + 1)
        if after is not None and after.why == why:
            end = after.last
            tx.execute("DELETE FROM meshnode_removed WHERE first = ?", (after.first,))
        tx.execute("INSERT OR REPLACE INTO meshnode_removed (first, last, why) VALUES (?, ?, ?)", (start, end, why))


def is_recorded(tx: Tx, position: int) -> bool:
    return _range_at(tx, position) is not None


def first_unrecorded(tx: Tx, first: int, last: int) -> int | None:
    """Return the first position in `[first, last]` that is not recorded as removed, or None."""
    while first <= last:
        found = _range_at(tx, first)
        if found is None:
            return first
        first = found.last + 1
    return None


def unrecorded(tx: Tx, first: int, last: int) -> Iterator[tuple[int, int]]:
    """Yield the inclusive ranges within `[first, last]` that are not recorded as removed."""
    found = tx.execute(
        "SELECT first, last FROM meshnode_removed WHERE first <= ? AND last >= ? ORDER BY first", (last, first)
    )
    for begins, ends in found.fetchall() if first <= last else ():
        if begins > first:
            yield first, begins - 1
        first = ends + 1
    if first <= last:
        yield first, last


def record_lost(tx: Tx, first: int, last: int) -> None:
    """Record the unexplained positions in `[first, last]` as lost, so that they can be skipped."""
    for begins, ends in list(unrecorded(tx, first, last)):
        tx.execute("INSERT INTO meshnode_removed (first, last, why) VALUES (?, ?, ?)", (begins, ends, LOST))


def any_recorded(tx: Tx) -> bool:
    return tx.execute("SELECT 1 FROM meshnode_removed LIMIT 1").fetchone() is not None


def count(tx: Tx) -> int:
    return int(tx.execute("SELECT coalesce(sum(last - first + 1), 0) FROM meshnode_removed").fetchone()[0])


def between(tx: Tx, after: int, before: int) -> dict[str, int]:
    """Count the removed positions strictly between two positions, by reason."""
    if before - after < 2:
        return {}
    found = tx.execute(
        "SELECT why, sum(min(last, ?) - max(first, ?) + 1) FROM meshnode_removed WHERE first < ? AND last > ?"
        " GROUP BY why ORDER BY why",
        (before - 1, after + 1, before, after),
    )
    return {str(why): int(positions) for why, positions in found}


def any_of(tx: Tx, reasons: Sequence[str]) -> bool:
    found = tx.execute(
        f"SELECT 1 FROM meshnode_removed WHERE why IN ({', '.join('?' * len(reasons))}) LIMIT 1",  # noqa: S608
        tuple(reasons),
    )
    return found.fetchone() is not None


def _range_at(tx: Tx, position: int) -> _Range | None:
    row = tx.execute(
        "SELECT first, last, why FROM meshnode_removed WHERE first <= ? ORDER BY first DESC LIMIT 1", (position,)
    ).fetchone()
    return None if row is None or row[1] < position else _Range(*row)


def _runs(positions: list[int]) -> Iterator[tuple[int, int]]:
    """Group sorted positions into inclusive ranges."""
    if not positions:
        return
    first = positions[0]
    for before, position in pairwise(positions):
        if position != before + 1:
            yield first, before
            first = position
    yield first, positions[-1]
