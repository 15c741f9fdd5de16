"""Query the log by clock, and handle what is dated in the future after a wrong clock (protocol §16)."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from meshnode.limits import BATCH_EVENTS
from meshnode.model.hlc import ZERO, Hlc
from meshnode.store.log import own_events
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.stream_state import GroupName

_BY_SITE: Final = (
    "FROM meshnode_log AS l JOIN meshnode_tables AS t ON t.no = l.table_no"
    " WHERE l.site_no = (SELECT no FROM meshnode_sites WHERE site = ?)"
)
_AFTER: Final = f"{_BY_SITE} AND (l.physical, l.logical) > (?, ?)"


type Bound = tuple[int, int] | None

type FoundEvent = tuple[int, int, int, int]
"""Position, table, state and size of one event in the log."""


class Written(NamedTuple):
    schema: str
    table: str
    events: int
    first_ms: int


def written_after(tx: Tx, site: bytes, after: Hlc) -> list[Written]:
    """Summarize, by table, the site's logged events with a clock above `after`."""
    found = tx.execute(
        f"SELECT t.schema, t.name, count(*), min(l.physical) {_AFTER} GROUP BY t.no", (site, *map(to_sql, after))
    )
    return [Written(schema, table, events, from_sql(first)) for schema, table, events, first in found]


def first_after(tx: Tx, group: GroupName, after: Hlc, *, after_position: int) -> Hlc | None:
    """Return the lowest clock above `after` among the group's events past `after_position`, or None."""
    site, schema, table = group
    found = tx.execute(
        f"SELECT l.physical, l.logical {_AFTER} AND t.schema = ? AND t.name = ? AND l.position > ?"
        " ORDER BY l.physical, l.logical LIMIT 1",
        (site, *map(to_sql, after), schema, table, after_position),
    ).fetchone()
    return None if found is None else Hlc(*map(from_sql, found))


def positions_from(tx: Tx, group: GroupName, first: Hlc) -> list[int]:
    """Return the positions of the group's events from a clock on."""
    site, schema, table = group
    sql = f"SELECT l.position {_BY_SITE} AND (l.physical, l.logical) >= (?, ?) AND t.schema = ? AND t.name = ?"
    return [position for (position,) in tx.execute(sql, (site, *map(to_sql, first), schema, table))]


def clock_at(tx: Tx, position: int) -> Hlc:
    """Return the clock of the event at a position that exists."""
    row = tx.execute("SELECT physical, logical FROM meshnode_log WHERE position = ?", (position,)).fetchone()
    return Hlc(*map(from_sql, row))


class FutureEvent(NamedTuple):
    hlc: Hlc
    position: int
    table_no: int


def of_site_above(tx: Tx, site: bytes, limit: Hlc) -> Iterator[FutureEvent]:
    """Yield a site's events above `limit` in clock order. Reads in pages, so the caller may write in between."""
    after = (*map(to_sql, limit), float("inf"))  # an infinite position excludes the events at exactly `limit`
    # A clock of type text is damaged, and cannot be decoded.
    while rows := tx.execute(
        "SELECT physical, logical, position, table_no FROM meshnode_log"
        " WHERE site_no = (SELECT no FROM meshnode_sites WHERE site = ?) AND (physical, logical, position) > (?, ?, ?)"
        " AND typeof(physical) <> 'text' AND typeof(logical) <> 'text' ORDER BY physical, logical, position LIMIT ?",
        (site, *after, BATCH_EVENTS),
    ).fetchall():
        yield from (FutureEvent(Hlc(from_sql(row[0]), from_sql(row[1])), row[2], row[3]) for row in rows)
        after = rows[-1][:3]


def newest_between(tx: Tx, after: int, before: int, limit: Hlc) -> Hlc:
    """Return the highest clock up to `limit` among the events between two log positions."""
    row = tx.execute(
        "SELECT physical, logical FROM meshnode_log WHERE position > ? AND position < ?"
        " AND (physical, logical) <= (?, ?) ORDER BY physical DESC, logical DESC LIMIT 1",
        (after, before, *map(to_sql, limit)),
    ).fetchone()
    return ZERO if row is None else Hlc(from_sql(row[0]), from_sql(row[1]))


def forget_evidence(tx: Tx, limit: Hlc) -> None:
    """Drop future-dated peer watermarks and bounds, which would otherwise cover every new write."""
    physical = to_sql(limit.physical)
    tx.execute("DELETE FROM meshnode_told WHERE physical > ?", (physical,))  # the peers' watermarks
    own_events.forget_removed_above(tx, limit)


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

    A bound of None is unlimited. `max_logical` also limits each event's logical counter, like a void record (protocol
    §16).
    """
    lower, upper = span[0] or (-1, 0), span[1] or (2**64 - 1, 2**64 - 1)
    return tx.execute(  # type: ignore[no-any-return]
        f"SELECT position, table_no, state, {stored_events.SIZE_SQL} FROM meshnode_log WHERE site_no = ?"  # noqa: S608
        " AND (physical, logical) > (?, ?) AND (physical, logical) <= (?, ?) AND +logical <= ?"
        " ORDER BY physical, logical LIMIT ?",
        (site_no, *map(to_sql, (*lower, *upper, max_logical)), limit),
    ).fetchall()
