"""End the conflicts that arise only because two devices ran one migration while apart.

If the application chooses a starter row's key, both insert that key. And if the migration refers a user's row to a
starter row, each names its own twin. One of the two authors repairs each conflict.
"""

from collections import defaultdict
from collections.abc import Callable

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity.originals import digests_of
from meshnode.app_files.adoption.row_identity.starter_lists import StarterRows
from meshnode.app_files.adoption.starters.yielding import Yielding
from meshnode.app_files.adoption.state import initial_values, store_rows
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import EventConflict
from meshnode.merge.heads import Write
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId


def settle(
    workspace: Workspace, starters: StarterRows, restore: Callable[[RowId], list[LocalChange]]
) -> dict[RowId, list[LocalChange]]:
    """Return the changes that end such conflicts, by row. `restore` returns those that bring a deleted row back."""
    by_row, changes = defaultdict(list), {}
    for conflict in conflict_store.event_conflicts(workspace.tx, "derived = 1 AND status IN ('open', 'agreed')"):
        if (table := workspace.tables.get(conflict.table_no)) and workspace.is_contested(conflict):
            is_reference = any(conflict.column in each.columns for each in table.app.references)
            if is_reference or starters.of_row(conflict.row):
                by_row[conflict.row].append(conflict)
    for row, conflicts in by_row.items():
        table = workspace.tables[row.table_no]
        stored = store_rows.load(workspace.tx, table, row.key)
        if stored is not None and workspace.provenance(table).waiting_cells(stored.state) == []:
            contested = _ContestedRow(workspace, starters, row, stored)
            changes.update(contested.settle_delete(conflicts, restore) or contested.settle_cells(conflicts))
    # The deletes wait for the next call, because a restored row may need its parent.
    return {row: each for row, each in changes.items() if each[-1].columns is not None} or changes


class _ContestedRow:
    def __init__(self, workspace: Workspace, starters: StarterRows, row: RowId, stored: StoreRow) -> None:
        self._workspace, self._starters, self._row, self._stored = workspace, starters, row, stored
        self._table, self._originals = workspace.tables[row.table_no], starters.of_row(row)
        self._yielding = Yielding(workspace, starters)
        heads = workspace.heads(row, stored.state)
        assert heads is not None
        self._heads = heads
        self._payloads = {each.rank: each.columns or {} for each in whole_rows.history(workspace.tx, *row)}

    def settle_cells(self, conflicts: list[EventConflict]) -> dict[RowId, list[LocalChange]]:
        """End the conflicts that this device has lost. An edit that lost to an untouched cell is written again."""
        table, site = self._table, self._starters.site
        of_cells = [each for each in conflicts if each.column in table.app.columns and self._stored.whole]
        cells, settled = initial_values.settle_conflicts(table, self._heads, of_cells, site, self._yields)
        change = table.change(self._stored.values, cells, read=cells).marked(settles=frozenset(settled))
        return {self._row: [replace(change, lost={})]} if settled else {}

    def settle_delete(
        self, conflicts: list[EventConflict], restore: Callable[[RowId], list[LocalChange]]
    ) -> dict[RowId, list[LocalChange]]:
        """End a conflict between a delete and this device's insert of an untouched row, or its folding of one."""
        row, stored, site = self._row, self._stored, self._starters.site
        own = [each for each in conflicts if not each.column and any(x.is_write and x.site == site for x in each.sides)]
        heads = ((name, each) for name in self._heads.columns for each in self._heads.heads(name))
        writes = [(name, each) for name, each in heads if name in each.cells]
        if not own or not all(self._is_original(name, each, None) for name, each in writes):
            return {}
        values = {name: value for _, each in writes for name, value in self._values(each).items()}
        changes = self._yielding.deletes(self._yielding.removed_with(row, stored.values | values, {}))
        if not changes:  # a user's row needs it
            changes = {row: [self._table.change(stored.values, {})] if stored.whole else restore(row)}
        changes[row] = [each.marked(settles=frozenset(x.id for x in own)) for each in changes[row]]
        return changes if changes[row] else {}

    def _yields(self, name: str, write: Write, rival: Write) -> bool:
        """Return whether a write has nothing that its rival's author has not had too."""
        if self._is_original(name, write, rival):
            return all(one.may_equal(other, name) for one in self._originals for other in self._originals)
        is_migrated = self._workspace.provenance(self._table).came_with_migration(write.rank)
        if not is_migrated or all(name not in each.columns for each in self._table.app.references):
            return False
        theirs = (each for each in self._heads.history(name) if each.site != write.site and name in each.cells)
        return any(self._digest(name, each) == self._digest(name, write) for each in theirs)

    def _is_original(self, name: str, write: Write, rival: Write | None) -> bool:
        if write.site not in self._starters.sites[self._row] or not self._originals:
            return False
        is_untouched = name not in self._yielding.edited(self._table, self._values(write), self._originals)
        return is_untouched and initial_values.is_insert(self._heads, name, write, rival)

    def _digest(self, name: str, write: Write) -> bytes:
        return self._starters.resolve(digests_of(self._workspace, self._table, self._values(write)))[name]

    def _values(self, write: Write) -> Values:
        return {**write.cells, **self._payloads.get(write.rank, {})}
