"""Track, per site, the clock up to which an arriving event may have been seen here before.

Conflict detection cannot treat such an event as new. Other sites' events can return after being evicted, compacted,
forgotten or purged. This node's own events return after a restore, and what it had seen when it wrote them is unknown.
"""

from __future__ import annotations

from collections.abc import Iterable

from meshnode.model.hlc import ZERO, Hlc
from meshnode.store.log import own_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql


def up_to(tx: Tx, site_no: int) -> Hlc | None:
    row = tx.execute("SELECT physical, logical FROM meshnode_repeats WHERE site_no = ?", (site_no,)).fetchone()
    return None if row is None else Hlc(from_sql(row[0]), from_sql(row[1]))


def record(tx: Tx, site_no: int, hlc: Hlc) -> None:
    before = up_to(tx, site_no)
    if before is None or hlc > before:
        values = (site_no, to_sql(hlc.physical), to_sql(hlc.logical))
        tx.execute("INSERT OR REPLACE INTO meshnode_repeats (site_no, physical, logical) VALUES (?, ?, ?)", values)


def record_removed(tx: Tx, own: bytes, removed: Iterable[tuple[bytes, Hlc]]) -> None:
    """Raise the bounds for events that leave the log. This node's own have a separate one in `own_events`."""
    newest: dict[bytes, Hlc] = {}
    for site, hlc in removed:
        if hlc > newest.get(site, ZERO):
            newest[site] = hlc
    own_events.note_removed(tx, newest.pop(own, ZERO))
    for site, hlc in newest.items():
        row = tx.execute("SELECT no FROM meshnode_sites WHERE site = ?", (site,)).fetchone()
        if row is not None:
            record(tx, row[0], hlc)
