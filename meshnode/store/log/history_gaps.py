"""Record which periods of a table's history may be missing from the log, so that past rows are never guessed.

A gap lists what the log would hold without it, where that is known. It closes when those events arrive, by any path.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import DecodeError, msgpack

from meshnode.model.hlc import Hlc
from meshnode.model.schema_records import CHECKSUM_MASK, AuthorSum
from meshnode.store.log import removed_ranges
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.sqlite.u64 import from_sql, to_sql

_ALL_TABLES: Final = ""
NEVER: Final = 2**63 - 1

# Reasons, besides those in `removed_ranges`.
EVICTED_ALL: Final = "evicted all"
OPTED_IN: Final = "opted in"  # under an older release
NOT_SENT: Final = "not sent"
ARRIVING: Final = "arriving"  # a catch-up has sent current state, and the history is still to come
OLD_PEER: Final = "old peer"  # stored by earlier releases; only suspected, since that peer did not report its cuts

# Two halves, because SQLite's sum() fails on overflow.
_SUMS: Final = "count(*), sum(id_prefix >> 24 & 0xFFFFFF), sum(id_prefix & 0xFFFFFF)"
_OF_AUTHOR: Final = "site_no = (SELECT no FROM meshnode_sites WHERE site = ?) AND table_no = ?"


class Gap(NamedTuple):
    """Events dated up to `until_ms` may be missing. The others still give the right rows from `exact_from_ms` on."""

    reason: str
    until_ms: int
    exact_from_ms: int = NEVER
    site: bytes = b""  # the member that caused it, if that is not this device
    expected: tuple[AuthorSum, ...] | None = None  # None if nothing can show that the gap has closed


def record(tx: Tx, entry: TableEntry | None, gap: Gap) -> None:
    """Record a gap in a table, or in all of them, widening any earlier one with the same cause."""
    table = _ALL_TABLES if entry is None else _name(entry)
    # Each author's count and checksum of events once the gap is closed. The new gap's figures replace earlier ones.
    expected = gap.expected
    for earlier in _read(tx, "table_name = ? AND reason = ? AND site = ?", table, gap.reason, gap.site):
        if earlier.expected is None or expected is None:  # if either part cannot be measured, neither can the whole
            expected = None
        else:
            expected = tuple({each.site: each for each in (*earlier.expected, *expected)}.values())
        gap = gap._replace(
            until_ms=max(gap.until_ms, earlier.until_ms), exact_from_ms=max(gap.exact_from_ms, earlier.exact_from_ms)
        )
    # Clocks are unsigned, and NEVER is the largest integer that SQLite stores.
    times = min(gap.until_ms, NEVER), min(gap.exact_from_ms, NEVER)
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_history_gaps VALUES (?, ?, ?, ?, ?, ?)",
        (table, gap.reason, gap.site, *times, None if expected is None else msgpack.encode(expected)),
    )


def record_loss(tx: Tx, until_ms: int) -> None:
    """Record that damage may have taken any event up to this time."""
    record(tx, None, Gap(removed_ranges.LOST, until_ms))


def any_loss(tx: Tx) -> bool:
    """Return whether damage has ever taken events from this device's log."""
    return bool(_read(tx, "table_name = ? AND reason = ?", _ALL_TABLES, removed_ranges.LOST))


def end_arriving(tx: Tx) -> None:
    tx.execute("DELETE FROM meshnode_history_gaps WHERE reason = ?", (ARRIVING,))


def is_arriving(tx: Tx) -> bool:
    return bool(_read(tx, "reason = ?", ARRIVING))


def any_not_sent(tx: Tx) -> bool:
    """Return whether a member has announced that it may drop events before it has passed them on."""
    return bool(tx.execute("SELECT 1 FROM meshnode_history_gaps WHERE reason = ? LIMIT 1", (NOT_SENT,)).fetchall())


def of_table(tx: Tx, entry: TableEntry) -> list[Gap]:
    """Return the recorded gaps that concern a table, including those that have closed since."""
    return _read(tx, "table_name IN (?, ?)", _ALL_TABLES, _name(entry))


def left_by_members(tx: Tx, entry: TableEntry) -> list[Gap]:
    """Return a table's open gaps that members caused, by dropping or skipping events before sending them."""
    found = _read(tx, "table_name = ? AND site <> x''", _name(entry))
    return [gap for gap in found if not is_closed(tx, entry, gap)]


def is_closed(tx: Tx, entry: TableEntry, gap: Gap, sums: LogSums | None = None) -> bool:
    """Return whether the log has the events that a gap was missing. A gap that cannot list them never closes."""
    return gap.expected is not None and entry.no is not None and (sums or LogSums()).holds(tx, entry.no, gap.expected)


def remove_closed(tx: Tx, entry: TableEntry) -> None:
    """Delete a table's closed gaps, which would seem open again once more events are removed."""
    sql = "DELETE FROM meshnode_history_gaps WHERE table_name = ? AND reason = ? AND site = ?"
    closed = [gap for gap in of_table(tx, entry) if is_closed(tx, entry, gap)]
    tx.executemany(sql, [(_name(entry), gap.reason, gap.site) for gap in closed])


def holds(tx: Tx, table_no: int, expected: Iterable[AuthorSum]) -> bool:
    """Return whether each author's logged events, up to the given clock, have the expected count and checksum."""
    return LogSums().holds(tx, table_no, expected)


class LogSums:
    """Answers `holds` repeatedly, reading only the events added since. Invalid once the log changes in another way."""

    def __init__(self) -> None:
        self._sums: dict[tuple[int, bytes, Hlc], tuple[int, int, int]] = {}  # the log's end, the count and the checksum

    def holds(self, tx: Tx, table_no: int, expected: Iterable[AuthorSum]) -> bool:
        total = f"SELECT total(events) FROM meshnode_log_counts WHERE {_OF_AUTHOR}"  # noqa: S608  # constant SQL
        return all(
            each.checksum is not None  # None if the device that reported the gap had lost an unknown number of events
            and tx.execute(total, (each.site, table_no)).fetchone()[0] >= each.events  # without reading the log
            and self._sum(tx, table_no, each.site, each.newest) == (each.events, each.checksum)
            for each in expected
        )

    def _sum(self, tx: Tx, table_no: int, site: bytes, newest: Hlc) -> tuple[int, int]:
        """Return the count and checksum of an author's events up to a clock."""
        summed_to, events, checksum = self._sums.get((table_no, site, newest), (0, 0, 0))
        source = "NOT INDEXED" if summed_to else ""  # new events are found by position, not by author
        end, added, high, low = tx.execute(
            f"SELECT (SELECT max(position) FROM meshnode_log), {_SUMS} FROM meshnode_log {source}"  # noqa: S608
            f" WHERE position > ? AND {_OF_AUTHOR} AND (physical, logical) <= (?, ?)",
            (summed_to, site, table_no, *map(to_sql, newest)),
        ).fetchone()
        events, checksum = events + added, (checksum + _checksum(high, low)) & CHECKSUM_MASK
        self._sums[table_no, site, newest] = end or 0, events, checksum
        return events, checksum


def sums_after(tx: Tx, table_no: int, position: int) -> list[AuthorSum]:
    """Sum a table's events after a log position, by author."""
    rows = "FROM meshnode_log NOT INDEXED WHERE position > ? AND table_no = ?"
    sums = []
    for site_no, physical, events, high, low in tx.execute(
        f"SELECT site_no, max(physical), {_SUMS} {rows} GROUP BY site_no", (position, table_no)
    ).fetchall():
        site, logical = tx.execute(
            "SELECT (SELECT site FROM meshnode_sites WHERE no = ?), max(logical) FROM meshnode_log"
            " WHERE site_no = ? AND physical = ? AND table_no = ?",
            (site_no, site_no, physical, table_no),
        ).fetchone()
        sums.append(AuthorSum(site, Hlc(from_sql(physical), from_sql(logical)), events, _checksum(high, low)))
    return sums


def _name(entry: TableEntry) -> str:
    return f"{entry.schema}.{entry.name}"  # a cut can arrive before the table has a number


def _checksum(high: int | None, low: int | None) -> int:
    """Join the two halves in which SQLite has summed a checksum. Each is None if there were no rows."""
    return (((high or 0) << 24) + (low or 0)) & CHECKSUM_MASK


def _read(tx: Tx, condition: str, *values: object) -> list[Gap]:
    sql = f"SELECT reason, until_ms, exact_from_ms, site, expected FROM meshnode_history_gaps WHERE {condition}"  # noqa: S608
    return [Gap._make((*row, _decode(expected))) for *row, expected in fetch_cached(tx, sql, values)]


def _decode(expected: bytes | None) -> tuple[AuthorSum, ...] | None:
    try:
        return None if expected is None else msgpack.decode(expected, type=tuple[AuthorSum, ...])
    except DecodeError:
        return None  # a damaged gap stays open
