"""Store each group's applied watermark: the clock up to which no event is missing (SSP/1 §14.2, protocol §6)."""

import struct
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.limits import REJECTED_PER_GROUP
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.scope import WILDCARD
from meshnode.store.log import held
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.stream_state import GroupName

UNTRACKED: Final = 0
"""A pseudo table number that collects the rejections of a site's groups beyond the limit, which get no row."""

_PAIR: Final = struct.Struct(">QQ")
_SELECT: Final = (
    "SELECT site_no, table_no, physical, logical, reached, rejected_low, rejected_high FROM meshnode_watermarks"
)
_LOAD: Final = f"{_SELECT} WHERE site_no = ? AND table_no = ?"

HELD: Final = "held"  # the table does not exist on this node
REJECTED: Final = "rejected"  # a rejected event is waiting to be resent
HOLE: Final = "hole"  # later events have arrived, but earlier ones may be missing

LATEST_LOOKED_AT: Final = 256  # newest events scanned per site, so that status never reads the whole log

type _Key = tuple[int, int]  # site and table by number


class Watermark(NamedTuple):
    """A group's watermark as reported to peers."""

    site: bytes
    schema: str
    table: str
    hlc: Hlc


class Group(msgspec.Struct):
    """The progress of one (site, table). `applied` stalls while any event is held or awaits resending.

    The lowest rejected clock and the REJECTED_PER_GROUP highest are kept. One upper bound is not enough, because an
    event that arrives by another stream or ahead of the backlog (protocol §18) can settle before lower ones.
    """

    site_no: int
    table_no: int
    applied: Hlc = ZERO  # the watermark
    reached: Hlc = ZERO  # what the watermark becomes once nothing stalls it
    rejected_low: Hlc | None = None
    rejected_highest: tuple[Hlc, ...] = ()  # ascending
    changed: bool = False  # it needs saving

    @property
    def has_rejections(self) -> bool:
        return self.rejected_low is not None or bool(self.rejected_highest)

    @property
    def rejected(self) -> list[Hlc]:
        return sorted({*self.rejected_highest, *(() if self.rejected_low is None else (self.rejected_low,))})

    def reach(self, hlc: Hlc) -> None:
        """Record that an event from the author's own stream has settled."""
        if hlc > self.reached:
            self.reached = hlc
            self.changed = True

    def reject(self, hlc: Hlc) -> None:
        """Record a rejected event, which stalls the watermark until it is resent.

        An event at or below the watermark is a duplicate, rejected while the local clock is behind. It leaves no gap.
        """
        if hlc <= self.applied:
            return
        self.rejected_low = hlc if self.rejected_low is None else min(self.rejected_low, hlc)
        if hlc not in self.rejected_highest:
            self.rejected_highest = tuple(sorted((*self.rejected_highest, hlc)))[-REJECTED_PER_GROUP:]
        self.changed = True

    def settle(self, *clocks: Hlc) -> None:
        """Clear any rejections at these clocks, whose events now have a final verdict."""
        self.clear_rejected(lambda rejected: rejected in clocks)

    def clear_rejected(self, is_void: Callable[[Hlc], bool]) -> None:
        if self.rejected_low is not None and is_void(self.rejected_low):
            self.rejected_low = None
            self.changed = True
        left = tuple(hlc for hlc in self.rejected_highest if not is_void(hlc))
        if left != self.rejected_highest:
            self.rejected_highest = left
            self.changed = True

    def reset(self) -> None:
        """Discard rejections and unconfirmed progress, because the whole group is being requested again."""
        if self.has_rejections:
            self.rejected_low, self.rejected_highest = None, ()
            self.reached = self.applied
            self.changed = True

    def advance(self, *, held: bool) -> None:
        """Raise the watermark to `reached`, the highest settled clock, unless an event is held or awaits resending."""
        if not held and not self.has_rejections and self.reached > self.applied:
            self.applied = self.reached
            self.changed = True


def load(tx: Tx, site_no: int, table_no: int) -> Group | None:
    rows = fetch_cached(tx, _LOAD, (site_no, table_no))
    return _group(rows[0]) if rows else None


def read_all(tx: Tx) -> list[Group]:
    """Return all stored groups, including the UNTRACKED ones."""
    return [_group(row) for row in tx.execute(f"{_SELECT} ORDER BY site_no, table_no").fetchall()]


def save(tx: Tx, groups: Iterable[Group]) -> None:
    rows = [
        (
            each.site_no,
            each.table_no,
            to_sql(each.applied.physical),
            to_sql(each.applied.logical),
            _PAIR.pack(*each.reached),
            each.rejected_low and _PAIR.pack(*each.rejected_low),
            b"".join(_PAIR.pack(*hlc) for hlc in each.rejected_highest) or None,
        )
        for each in groups
    ]
    sql = "INSERT OR REPLACE INTO meshnode_watermarks VALUES (?, ?, ?, ?, ?, ?, ?)"
    tx.write_through(sql, rows, _LOAD, {row[:2]: [row] for row in rows})


def is_stalled(tx: Tx, group: Group) -> bool:
    """Return whether the watermark must wait for held events, or for rejections recorded under UNTRACKED.

    A group with a nonzero watermark has its own row, so those rejections cannot be its own.
    """
    if held.has_held(tx, group.site_no, group.table_no):
        return True
    untracked = load(tx, group.site_no, UNTRACKED) if group.applied == ZERO else None
    return untracked is not None and untracked.has_rejections


def unknown_groups(tx: Tx, site_no: int) -> int:
    """Count the site's groups whose tables are not registered here (protocol §6)."""
    row = tx.execute(
        "SELECT count(*) FROM meshnode_watermarks AS w JOIN meshnode_tables AS t ON t.no = w.table_no "
        "WHERE w.site_no = ? AND t.registered = 0",
        (site_no,),
    ).fetchone()
    return int(row[0])


def all_watermarks(tx: Tx) -> list[Watermark]:
    """Return every nonzero watermark."""
    rows = tx.execute(
        "SELECT s.site, t.schema, t.name, w.physical, w.logical FROM meshnode_watermarks AS w "
        "JOIN meshnode_sites AS s ON s.no = w.site_no JOIN meshnode_tables AS t ON t.no = w.table_no "
        "ORDER BY s.site, t.schema, t.name"
    )
    found = (Watermark(row[0], row[1], row[2], Hlc(from_sql(row[3]), from_sql(row[4]))) for row in rows)
    return [each for each in found if each.hlc > ZERO]


def of_site(tx: Tx, site_no: int) -> list[Group]:
    """Return the site's groups, including the UNTRACKED one."""
    return [_group(row) for row in tx.execute(f"{_SELECT} WHERE site_no = ?", (site_no,)).fetchall()]


def abandon_rejected(tx: Tx, site_no: int, *, above: Hlc) -> None:
    """Stop waiting for a site's rejected events above an HLC, because the site has lost them and cannot resend them."""
    waiting = [group for group in of_site(tx, site_no) if group.has_rejections]
    for group in waiting:
        group.clear_rejected(lambda hlc: hlc > above)
    _advance(tx, waiting)


def retract(tx: Tx, site_no: int, is_void: Callable[[Hlc], bool]) -> None:
    """Withdraw the watermarks and rejections at clocks that the site has cancelled as future-dated (protocol §16)."""
    groups = of_site(tx, site_no)
    for group in groups:
        group.clear_rejected(is_void)
        if is_void(group.applied):
            group.applied = ZERO
        if is_void(group.reached):
            group.reached = group.applied
    save(tx, groups)


def forget_site(tx: Tx, site_no: int) -> None:
    """Delete all of a site's watermarks. That is safe, because a missing watermark claims no event."""
    tx.execute("DELETE FROM meshnode_watermarks WHERE site_no = ?", (site_no,))


def forget_group(tx: Tx, site_no: int, table_no: int) -> None:
    """Delete a group's watermark. That is safe, because a missing watermark claims no event."""
    tx.execute("DELETE FROM meshnode_watermarks WHERE site_no = ? AND table_no = ?", (site_no, table_no))


def advance_table(tx: Tx, table_no: int) -> None:
    """Advance a table's watermarks after its held events have been applied."""
    _advance(tx, [_group(row) for row in tx.execute(f"{_SELECT} WHERE table_no = ?", (table_no,)).fetchall()])


def advance_site(tx: Tx, site_no: int) -> None:
    _advance(tx, of_site(tx, site_no))


def reset_groups(tx: Tx, schema: str, name: str) -> None:
    """Reset the groups of a table that is being requested again. `*` matches any name."""
    named = "SELECT no FROM meshnode_tables WHERE ? IN (?, schema) AND ? IN (?, name)"
    rows = tx.execute(f"{_SELECT} WHERE table_no IN ({named})", (schema, WILDCARD, name, WILDCARD)).fetchall()
    groups = [_group(row) for row in rows]
    for group in groups:
        group.reset()
    save(tx, [group for group in groups if group.changed])


def _group(row: Sequence[Any]) -> Group:
    site_no, table_no, physical, logical, reached, lowest, highest = row
    return Group(
        site_no,
        table_no,
        applied=Hlc(from_sql(physical), from_sql(logical)),
        reached=ZERO if reached is None else Hlc(*_PAIR.unpack(reached)),
        rejected_low=None if lowest is None else Hlc(*_PAIR.unpack(lowest)),
        rejected_highest=tuple(Hlc(*each) for each in _PAIR.iter_unpack(highest or b"")),
    )


def _advance(tx: Tx, groups: Iterable[Group]) -> None:
    """Advance the watermarks that nothing stalls any longer, and save the groups that changed."""
    for group in groups:
        group.advance(held=is_stalled(tx, group))
        if group.changed:
            save(tx, [group])


class StalledGroup(msgspec.Struct, frozen=True):
    group: GroupName  # schema and table are `*` for a site's untracked groups
    applied: Hlc
    known: Hlc
    reason: str
    events: int = 0  # number of held events


def find_stalled_groups(tx: Tx, own: bytes) -> list[StalledGroup]:
    """Return all stalled groups, for display only. This node's own events are assumed to have no gaps."""
    groups = {(each.site_no, each.table_no): each for each in read_all(tx)}
    held: dict[_Key, int] = {
        (row[0], row[1]): row[2]
        for row in tx.execute("SELECT site_no, table_no, events FROM meshnode_held WHERE events > 0")
    }
    sites: dict[int, bytes] = dict(tx.execute("SELECT no, site FROM meshnode_sites").fetchall())
    newest = _newest_clocks(tx, sites)
    stalled = []
    for key in sorted(groups.keys() | held.keys() | newest.keys()):
        group = groups.get(key) or Group(*key)
        # `reached` is where the watermark would be without the stall. Rejected events are not in the log.
        newest_clock = max(newest.get(key, ZERO), group.reached, *group.rejected)
        reason = _stall_reason(group, held.get(key, 0), newest_clock, is_own=sites.get(group.site_no) == own)
        if reason is not None and group.site_no in sites:
            name = (sites[group.site_no], *_table_name(tx, group.table_no))
            stalled.append(StalledGroup(name, group.applied, newest_clock, reason, held.get(key, 0)))
    return stalled


def _stall_reason(group: Group, held: int, known: Hlc, *, is_own: bool) -> str | None:
    """Return why a group's watermark is behind `known`, the clock of its newest known event, or None."""
    if held:
        return HELD
    if group.has_rejections:
        return REJECTED
    return HOLE if known > group.applied and not is_own else None


def _newest_clocks(tx: Tx, sites: Iterable[int]) -> dict[_Key, Hlc]:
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


def _table_name(tx: Tx, table_no: int) -> tuple[str, str]:
    if table_no == UNTRACKED:  # stands for all tables beyond the limit on a site's groups
        return WILDCARD, WILDCARD
    row = tx.execute("SELECT schema, name FROM meshnode_tables WHERE no = ?", (table_no,)).fetchone()
    return (row[0], row[1]) if row else ("", "")
