"""Bookkeeping for incomplete history: why the log has gaps, and the purges, which resume after a restart."""

from collections.abc import Iterable
from typing import Final

from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership
from meshnode.store.log import history_gaps, removed_ranges
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry

# Prefixes of names in `meshnode_meta`; a table number follows.
_PURGED: Final = "purged_since_"
_REHYDRATE: Final = "rehydrate_due_"
_COVERED: Final = "sent_covering_"
_FORMER_HORIZON: Final = "former_horizon_"

_DECLINED: Final = "declined_history"

_REMOVALS: Final = (
    (removed_ranges.COMPACTED, "its log was compacted"),
    (removed_ranges.EVICTED, "old changes were evicted"),
    (removed_ranges.LOST, "changes were lost to damage"),
)


def cause(tx: Tx, membership: Membership, own: bytes, tables: Iterable[TableEntry], since_ms: int) -> str:
    """Return why this node may lack the events that a write made at `since_ms` superseded, or "" if it knows none."""
    for why, text in _REMOVALS:
        if removed_ranges.any_of(tx, (why,)):
            return text
    if has_declined_history(tx):
        return "it caught up without the full history"
    if meta.read_counter(tx, meta.POLICY_GENERATION) > 1:  # the replication policy has changed at some time
        return "tables that it opted into came without their history"
    member = membership.by_site.get(own)
    if member is not None and member.vouched_at.physical > since_ms:
        return "it joined later, possibly through a device that had compacted"
    # Before a gap's `exact_from_ms`, the remaining events may give the wrong rows.
    if any(gap.exact_from_ms >= since_ms for table in tables for gap in history_gaps.left_by_members(tx, table)):
        return "a device dropped changes before they reached it"
    if history_gaps.is_arriving(tx):
        return "the history of a catch-up has not all arrived"
    return ""


def note_purged(tx: Tx, table_no: int, at_ms: int) -> None:
    """Record that the running purge reverts a write made at `at_ms`. Only each table's earliest time is kept."""
    earliest = meta.read(tx, f"{_PURGED}{table_no}")
    if earliest is None or at_ms < earliest:
        meta.write(tx, f"{_PURGED}{table_no}", min(at_ms, 2**63 - 1))


def pop_purged(tx: Tx) -> dict[int, int]:
    """Return and clear the time of the earliest reverted write, by table number."""
    return _pop(tx, _PURGED)


def note_rehydration_due(tx: Tx, table_no: int) -> None:
    """Record that rows of the table were rebuilt without the events below its horizon."""
    meta.write(tx, f"{_REHYDRATE}{table_no}", 1)


def pop_rehydrations_due(tx: Tx) -> set[int]:
    return set(_pop(tx, _REHYDRATE))


def note_sent_covering(tx: Tx, table_no: int) -> None:
    """Record that a backfill of the table left out superseded events."""
    meta.write(tx, f"{_COVERED}{table_no}", 1)


def has_sent_covering(tx: Tx, table_no: int) -> bool:
    """Return whether a backfill of the table ever left out superseded events.

    If so, the table is resent after a purge, because the peer may lack the events that are current again.
    """
    return meta.read(tx, f"{_COVERED}{table_no}") is not None


def note_declined_history(tx: Tx) -> None:
    """Record that a peer leaves superseded events out of a catch-up, as this node asked."""
    meta.write(tx, _DECLINED, 1)


def has_declined_history(tx: Tx) -> bool:
    return meta.read(tx, _DECLINED) is not None


def note_former_horizon(tx: Tx, table_no: int, horizon: Hlc) -> None:
    """Remember a horizon that is being dropped: the events below it may never come back."""
    if horizon > former_horizon(tx, table_no):
        meta.write(tx, f"{_FORMER_HORIZON}{table_no}", horizon.physical)


def former_horizon(tx: Tx, table_no: int) -> Hlc:
    """Return the highest horizon that was dropped from the table, or zero."""
    return Hlc(meta.read(tx, f"{_FORMER_HORIZON}{table_no}") or 0, 0)


def _pop(tx: Tx, prefix: str) -> dict[int, int]:
    """Remove the meta values whose names are this prefix and a table number, and return them by that number."""
    found = tx.execute("SELECT name, value FROM meshnode_meta WHERE name GLOB ?", (f"{prefix}*",)).fetchall()
    for name, _ in found:
        meta.remove(tx, name)
    return {int(name.removeprefix(prefix)): value for name, value in found}


def start_purges(tx: Tx, sites: Iterable[bytes]) -> None:
    """Start purges for these sites. A purge that is already running keeps its count."""
    tx.executemany("INSERT OR IGNORE INTO meshnode_takebacks VALUES (?, 0)", [(site,) for site in sites])


def pending_purges(tx: Tx) -> dict[bytes, int]:
    """Return the number of events purged so far, by site."""
    return dict(tx.execute("SELECT site, events FROM meshnode_takebacks ORDER BY site").fetchall())


def count_purged(tx: Tx, site: bytes, events: int) -> None:
    tx.execute("UPDATE meshnode_takebacks SET events = events + ? WHERE site = ?", (events, site))


def finish_purges(tx: Tx) -> None:
    tx.execute("DELETE FROM meshnode_takebacks")
