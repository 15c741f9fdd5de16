"""Record, find and limit the conflicts between events that do not follow from ancestry.

Other devices may not have such a conflict, and this one cannot compute it again. So no later write ends it, unless that
write names both sides, as a decision does (`derivation.py`).
"""

from collections.abc import Collection, Sequence

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import EventConflict
from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.model.conflict import Side, Status, conflict_id
from meshnode.model.hlc import hlc_of_rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId


class WatchedRows(Cache):
    """Saves a conflict store query for most rows. A stale entry or a hash collision only causes a needless check."""

    def __init__(self) -> None:
        self._rows: set[tuple[int, int]] | None = None

    def rows(self, tx: Tx) -> set[tuple[int, int]]:
        """Return the table number and key hash of each row that may have such a conflict."""
        if self._rows is None:
            self._rows = {(table_no, hash(key)) for table_no, key in conflict_store.watched_rows(tx)}
        return self._rows


def record(context: Context, tx: Tx, row: RowId, column: str | None, ours: Side, theirs: Side, *, certain: bool) -> int:
    """Store an open conflict, unless it is known. Return the other author's site number, to be passed to `trim`."""
    entry = context.tables.numbered(tx, row.table_no)
    conflict = EventConflict(
        conflict_id(entry.schema, entry.name, row.key, column, ours.rank, theirs.rank),
        row.table_no,
        row.key,
        column,
        ours,
        theirs,
        position=next(event_log.positions_of(tx, [ours.rank]), 0),
        their_no=context.sites.number(tx, theirs.site),
        certain=certain,
        status=Status.OPEN,
        watched=True,
        recorded_ms=context.env.wall_ms(),
    )
    conflict_store.add(tx, conflict)
    context.cache(WatchedRows).rows(tx).add((row.table_no, hash(row.key)))
    return conflict.their_no


def trim(context: Context, tx: Tx, sites: Collection[int]) -> None:
    """Enforce the conflict limits for these site numbers, and report the open conflicts that are dropped."""
    if not sites:
        return
    for number, count in conflict_store.trim(tx, sites).items():
        sample = f"too many conflicts with this device: dropped {count} unresolved from the list"
        context.record_notice(tx, "conflicts-dropped", context.sites.site_of(tx, number), sample)


def withdraw_purged(context: Context, tx: Tx, sites: Sequence[bytes]) -> None:
    """Withdraw the conflicts that involve a revoked event of these sites."""
    for each in conflict_store.of_sites(tx, sites):
        if not all(context.keeps(side.site, hlc_of_rank(side.rank)) for side in each.sides):
            conflict_store.end(tx, each, Status.WITHDRAWN, conflict_store.TAKEN_BACK)
