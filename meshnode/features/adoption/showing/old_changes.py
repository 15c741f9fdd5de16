"""Keep an older version's changes out of a file whose application cannot read them, until they are converted.

A release says with `accepts` which versions it reads. Without that, a new row waits if it has a value in a column that
a migration has rewritten since. `state.conversions` judges each write. The rows stay queued, with their changesets.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshnode.features.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.features.adoption.state.conversions import Conversions
from meshnode.features.adoption.state.workspace import Workspace
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.store.tables import pending_rows
from meshnode.store.tables.adopted_files import FileState
from meshnode.store.tables.pending_rows import RowId

UNCONVERTED: Final = "unconverted"
"""The notice kind for changes that are shown although the release does not accept their version."""


class OldChanges:
    """The waiting rows of one file. They are remembered between checkouts, since they may wait for weeks."""

    def __init__(self, workspace: Workspace, state: FileState) -> None:
        self.conversions = Conversions(workspace, state)
        self.rows: set[RowId] = set()  # with those that share a changeset with them
        self.authors: set[bytes] = set()  # the devices whose upgrade they wait for

    @classmethod
    def current(cls, workspace: Workspace, state: FileState, earlier: OldChanges | None) -> OldChanges:
        """Return `earlier` if it still holds. Queue the shown rows whose values may now be listed, or no longer."""
        is_current = earlier is not None and earlier.conversions.is_current(workspace, state)
        changes = earlier if earlier and is_current and not state.erase else cls(workspace, state)
        if (digest := changes.conversions.digest()) != state.conversions:
            state.conversions = digest
            pending_rows.add(workspace.tx, file_conflicts.active_rows(workspace.tx))
            for table in workspace.tables.values():
                if changes.conversions.rewritten(table) or table.no in changes.conversions.final:
                    pending_rows.add_table(workspace.tx, table.no)
        return changes

    @property
    def may_exist(self) -> bool:
        return bool(self.conversions.unsettled)

    def is_among(self, workspace: Workspace, rows: Iterable[RowId]) -> bool:
        """Return whether one of these rows waits for its own sake, or is known to wait."""
        return any(row in self.rows or self._is_awaited(workspace, row) for row in rows)

    def _is_awaited(self, workspace: Workspace, row: RowId) -> bool:
        if row.table_no not in self.conversions.unsettled:
            return False
        table, conversions, unreadable = workspace.tables[row.table_no], self.conversions, []
        if (stored := store_rows.load(workspace.tx, table, row.key)) is None:
            return False
        base = base_rows.get(workspace.tx, row)
        for rank, name in store_rows.unshown_writes(workspace.tx, table, base, stored):
            # For an edit of a converted value, the file keeps its own and lists a conflict.
            is_held_back = base and name in base.values and workspace.provenance(table).is_outdated(name, rank)
            column = None if is_held_back or stored.values.get(name) is None else name
            if conversions.is_awaited(table, rank, column):
                self.authors.add(rank[SITE_OF_RANK])
                return True
            if conversions.is_unreadable(table, rank) and not conversions.knows_column(table, rank):
                unreadable.append(rank)
        if unreadable:  # no conflict can name a value to check
            sample = f"table {table.app.name!r} shows changes of an old version that no device has migrated: check them"
            workspace.notice(UNCONVERTED, table, sample)
        return False
