"""Which events an application's own file showed at its last checkout, for matching it once its store is gone.

A checkout that leaves nothing out records each author's newest clock and number of events. If another store has as many
up to that clock, it has the same ones. The file is then the result of those events, apart from its noted writes.
"""

from __future__ import annotations

from typing import Final

import msgspec

from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import ZERO, Hlc, Rank, hlc_of_rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId

_FILE_AND_LOG_DIFFER: Final = """
    SELECT 1 FROM meshnode_pending UNION ALL SELECT 1 FROM meshnode_waiting UNION ALL SELECT 1 FROM meshnode_unsigned
    UNION ALL SELECT 1 FROM meshnode_held WHERE events > 0
    UNION ALL SELECT 1 FROM meshnode_conflicts WHERE active AND status <> 'resolved' LIMIT 1"""
_COUNTS: Final = "SELECT site, no, sum(events) FROM meshnode_log_counts JOIN meshnode_sites ON no = site_no GROUP BY no"


class ShownEvents(msgspec.Struct):
    """The record. An empty one proves nothing."""

    authors: dict[bytes, tuple[Hlc, int]] = {}  # the newest clock and the number of events, by site
    columns: dict[str, list[str]] = {}  # those that the file had, by replicated table

    def includes(self, rank: Rank) -> bool:
        newest, _ = self.authors.get(rank[SITE_OF_RANK], (ZERO, 0))
        return hlc_of_rank(rank) <= newest

    def current_cells(self, table: BoundTable, stored: StoreRow) -> Values:
        """Return the store's cells whose latest write the file has shown."""
        names = (name for name in self.columns.get(table.text, ()) if name in stored.values)
        return {name: stored.values[name] for name in names if self.includes(stored.newest([name]))}

    def cells_at_checkout(self, tx: Tx, row: RowId) -> Values | None:
        """Return the cells that a row had then, or None if it did not exist."""
        cells: Values | None = None
        for event in whole_rows.history(tx, *row) if self.authors else ():
            if self.includes(event.rank):
                cells = None if event.columns is None else {**(cells or {}), **event.columns}
        return cells


def describe(workspace: Workspace) -> bytes | None:
    """Return the record for the checkout just planned, or None if the file will still differ from the log."""
    tx = workspace.tx
    if tx.execute(_FILE_AND_LOG_DIFFER).fetchall():
        return None
    counts = tx.execute(_COUNTS).fetchall()
    authors = {site: (newest, count) for site, no, count in counts if (newest := event_log.newest(tx, no))}
    columns = {table.text: list(table.app.columns) for table in workspace.tables.values()}
    return msgspec.msgpack.encode(ShownEvents(authors, columns))


def verify(record: bytes, workspace: Workspace) -> ShownEvents:
    """Return a file's record if the store has exactly those events, and otherwise an empty one."""
    try:
        shown = msgspec.msgpack.decode(record, type=ShownEvents)
    except (msgspec.DecodeError, TypeError):
        return ShownEvents()
    tx = workspace.tx
    for site, (newest, count) in shown.authors.items():
        no = workspace.context.sites.find(tx, site)
        if no is None or not event_log.has_clock(tx, no, newest) or event_log.count_up_to(tx, no, newest) != count:
            return ShownEvents()
    return shown
