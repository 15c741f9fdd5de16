"""Find the groups whose watermark is stalled, and the reason (SSP/1 §14.2, profile §6).

The results are for display; no decision depends on them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

import msgspec

from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.scope import WILDCARD
from meshnode.store.log import watermarks
from meshnode.store.log.watermarks import UNTRACKED, Group
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql
from meshnode.wire.stream_state import GroupName

HELD: Final = "held"  # the table does not exist on this node
REJECTED: Final = "rejected"  # a rejected event is waiting to be resent
HOLE: Final = "hole"  # later events have arrived, but earlier ones may be missing

LATEST_LOOKED_AT: Final = 256  # newest events scanned per site, so that status never reads the whole log

_Key: TypeAlias = tuple[int, int]  # site and table by number


class StalledGroup(msgspec.Struct, frozen=True):
    """A stalled group, with its watermark and the highest clock known for it."""

    group: GroupName  # schema and table are `*` for a site's untracked groups
    applied: Hlc
    known: Hlc
    reason: str
    events: int = 0  # number of held events


def find_stalled_groups(tx: Tx, own: bytes) -> list[StalledGroup]:
    """Return all stalled groups. This node's own events are assumed to have no gaps."""
    groups = {(each.site_no, each.table_no): each for each in watermarks.read_all(tx)}
    held: dict[_Key, int] = {
        (row[0], row[1]): row[2]
        for row in tx.execute("SELECT site_no, table_no, events FROM meshnode_held WHERE events > 0")
    }
    sites: dict[int, bytes] = dict(tx.execute("SELECT no, site FROM meshnode_sites").fetchall())
    newest = _newest(tx, sites)
    stalled = []
    for key in sorted(groups.keys() | held.keys() | newest.keys()):
        group = groups.get(key) or Group(*key)
        # `reached` is where the watermark would be without the stall. Rejected events are not in the log.
        newest_clock = max(newest.get(key, ZERO), group.reached, *group.rejected)
        reason = _reason(group, held.get(key, 0), newest_clock, is_own=sites.get(group.site_no) == own)
        if reason is not None and group.site_no in sites:
            name = (sites[group.site_no], *_table(tx, group.table_no))
            stalled.append(StalledGroup(name, group.applied, newest_clock, reason, held.get(key, 0)))
    return stalled


def _reason(group: Group, held: int, known: Hlc, *, is_own: bool) -> str | None:
    """Return why a group's watermark is behind `known`, the clock of its newest known event, or None.

    `held` counts its held events. This node's own events are never taken to have a HOLE.
    """
    if held:
        return HELD
    if group.has_rejections:
        return REJECTED
    return HOLE if known > group.applied and not is_own else None


def _newest(tx: Tx, sites: Iterable[int]) -> dict[_Key, Hlc]:
    """Return the highest clock of each group that appears among its site's latest events."""
    newest: dict[_Key, Hlc] = {}
    for site_no in sites:
        found = tx.execute(
            "SELECT table_no, physical, logical FROM meshnode_log WHERE site_no = ?"
            " ORDER BY physical DESC, logical DESC LIMIT ?",
            (site_no, LATEST_LOOKED_AT),
        )
        for table_no, physical, logical in found:
            newest.setdefault((site_no, table_no), Hlc(from_sql(physical), from_sql(logical)))
    return newest


def _table(tx: Tx, table_no: int) -> tuple[str, str]:
    """Return a table's schema and name, or empty strings if it is unknown."""
    if table_no == UNTRACKED:  # stands for all tables beyond the limit on a site's groups
        return WILDCARD, WILDCARD
    row = tx.execute("SELECT schema, name FROM meshnode_tables WHERE no = ?", (table_no,)).fetchone()
    return (row[0], row[1]) if row else ("", "")
