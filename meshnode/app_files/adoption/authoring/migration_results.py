"""Judge the results of migrations: which need no conflict, and which follow from the latest edit.

No user has typed a result, but it may be all that remains of an edit: 600 cents, after a price was changed to 6 euros.
So it is dropped only for a device that has seen the row's edits, or if it is a random id or the time of the migration.
"""

from collections.abc import Callable
from functools import cached_property
from typing import Any

from meshnode.app_files.adoption.row_identity.originals import generated_columns, is_uuid4
from meshnode.app_files.adoption.state import store_rows
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.tokens import without_internal
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId


class Results:
    """Judges the writes to one row, by its history."""

    def __init__(self, workspace: Workspace, row: RowId) -> None:
        self._workspace, self._row, self._table = workspace, row, workspace.tables[row.table_no]

    def migrated_ms(self, rank: Rank) -> int | None:
        """Return the time of the declared migration that made a write, or None if none did."""
        period = self._workspace.mesh.table(self._table.schema, self._table.name).period(rank)
        return period.change.issued.physical if period and period.change.declared else None

    def may_be_moved(self, rank: Rank) -> bool:
        """Return whether a write is a result that may have another row's value, which this history does not show."""
        period = self._workspace.mesh.table(self._table.schema, self._table.name).period(rank)
        return period is not None and period.change.moves

    def has_seen_input(self, rank: Rank, has_seen: Callable[[str, Rank], bool]) -> bool:
        """Return whether a write is a result, and `has_seen` the column and rank of each edit that came before it."""
        if self.migrated_ms(rank) is None:
            return False
        cuts, earlier = self._workspace.open_cuts(self._table), [each for each in self._history if each.rank < rank]
        if any(cut.issued >= hlc_of_rank(rank) for cut in cuts):
            return False  # the edit that it has replaced may be gone from the history
        if not earlier or self._may_insert(rank, earlier):
            return False
        for edit in filter(self._is_by_user, earlier):
            seen = [has_seen(name, edit.rank) for name in without_internal(edit.columns or {})]
            is_insert = edit is earlier[0] and not cuts  # it may have columns that a newer installation never had
            if not (all(seen) or (is_insert and any(seen))):
                return False
        return True

    def seems_generated(self, name: str, value: Any, migrated_ms: int | None) -> bool:
        """Return whether a result looks like a random id or its migration's time, and copies no value of the row."""
        if migrated_ms is None or name not in generated_columns(self._table, {name: value}, migrated_ms):
            return False
        return all(value not in (each.columns or {}).values() for each in self._history if self._is_by_user(each))

    def is_arbitrary(self, name: str, value: Any, migrated_ms: int | None) -> bool:
        """Return whether a result seems generated, and cannot be a hash or another form of one of the row's edits."""
        if not self.seems_generated(name, value, migrated_ms):
            return False
        is_unedited = not (self._workspace.open_cuts(self._table) or any(map(self._is_by_user, self._history[1:])))
        return is_unedited or is_uuid4(value)

    @property
    def is_whole_row(self) -> bool:
        """Whether only migrations have written the row."""
        return bool(self._history) and not any(map(self._is_by_user, self._history))

    def _may_insert(self, rank: Rank, earlier: list[Event]) -> bool:
        """Return whether a write may insert the row again, rather than convert it. Events do not say which."""
        first, last = earlier[0], earlier[-1]
        if last.columns is None and last.site == rank[SITE_OF_RANK]:
            return True
        if self._table.has_own_token and self._is_by_user(first):
            return False  # no migration produces that key
        written = next((each.columns or {} for each in self._history if each.rank == rank), None)
        return written is None or written.keys() >= (first.columns or {}).keys()

    def _is_by_user(self, event: Event) -> bool:
        return self.migrated_ms(event.rank) is None

    @cached_property
    def _history(self) -> list[Event]:
        return whole_rows.history(self._workspace.tx, *self._row)


def has_latest_input(workspace: Workspace, row: RowId, stored: StoreRow, column: str, site: bytes) -> bool:
    """Guess whether `site` made the last edit from which a cell's migrated value follows.

    A device that has edited a price from 5 to 6 converts it to 600 cents, and one that has missed the edit to 500.
    """
    table = workspace.tables[row.table_no]
    later = whole_rows.history(workspace.tx, *row)[1:]  # no migration can have missed the insert
    writes = (each for each in later if column in (each.columns or ()))
    edits = [each for each in writes if not workspace.provenance(table).came_with_migration(each.rank)]
    return edits[-1].site == site if edits else store_rows.has_edited_dropped(workspace.tx, table, stored, site)
