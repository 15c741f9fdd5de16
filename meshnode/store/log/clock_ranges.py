"""Queries over the clocks of logged events."""

from __future__ import annotations

from typing import Final, NamedTuple

from meshnode.model.hlc import Hlc
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.stream_state import GroupName

_AFTER: Final = (
    "FROM meshnode_log AS l JOIN meshnode_tables AS t ON t.no = l.table_no"
    " WHERE l.site_no = (SELECT no FROM meshnode_sites WHERE site = ?) AND (l.physical, l.logical) > (?, ?)"
)


class Written(NamedTuple):
    """An author's events in one table."""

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


def time_at(tx: Tx, position: int) -> int:
    """Return the physical clock of the event at a position that exists."""
    return from_sql(tx.execute("SELECT physical FROM meshnode_log WHERE position = ?", (position,)).fetchone()[0])
