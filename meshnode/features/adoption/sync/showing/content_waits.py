"""Delay the changes that would break a foreign key to or from a row that waits for a large value or a table.

Otherwise the file would show the child with a null reference, or hide it, as if another device had deleted its parent.
"""

from __future__ import annotations

from meshnode.features.adoption.migrations.created_tables import TableWaits
from meshnode.features.adoption.sync import base_rows, store_rows
from meshnode.features.adoption.sync.base_rows import Role
from meshnode.features.adoption.sync.repairing.repairs import parent_key
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.store.blobs import waiting_rows
from meshnode.store.tables.pending_rows import RowId


class ContentWaits:
    """Finds the queued rows that stay as they are during one checkout.

    `_tables` are those on either side of a foreign key, and `_waiting` has their rows that lack a large value.
    """

    def __init__(self, workspace: Workspace, tables: TableWaits) -> None:
        self._workspace = workspace
        self._table_waits = tables
        self._known: dict[RowId, bool] = {}
        children = [table for table in workspace.tables.values() if table.app.references]
        parents = [workspace.parent_table(each) for table in children for each in table.app.references]
        self._tables = {table.no for table in (*children, *parents)}
        self._waiting = {(no, key) for no in self._tables for key in waiting_rows.keys(workspace.tx, no)}

    def delays(self, row: RowId) -> bool:
        """Return whether a row waits for a table, or its change depends on a waiting row, even indirectly."""
        if self._table_waits.delays(row):
            return True
        if not (self._waiting or self._table_waits.any_missing) or row[0] not in self._tables:
            return False
        # Search depth first for a prerequisite that waits. `_known` keeps the answers of earlier searches.
        reached_from: dict[RowId, RowId | None] = {row: None}
        todo = [] if row in self._known else [row]
        while todo:
            current = todo.pop()
            for other in self._prerequisites(current):
                if other in self._waiting or self._known.get(other) or self._table_waits.delays(other):
                    self._mark_path(current, reached_from)
                    return True
                if other not in reached_from and other not in self._known:
                    reached_from[other] = current
                    todo.append(other)
        for each in reached_from:
            self._known.setdefault(each, False)
        return self._known[row]

    def _mark_path(self, row: RowId | None, reached_from: dict[RowId, RowId | None]) -> None:
        """Remember that a row waits, and so does each row through which the search has reached it."""
        while row is not None:
            self._known[row] = True
            row = reached_from[row]

    def _prerequisites(self, row: RowId) -> list[RowId]:
        """Return the rows that must change first: a live row's new parents, or the children of a deleted one."""
        workspace, tx, table = self._workspace, self._workspace.tx, self._workspace.tables[row[0]]
        stored = store_rows.load(tx, table, row[1])
        if stored is None:
            return []  # a forgotten row is removed at once
        if stored.whole:
            keys = ((each, parent_key(workspace, each, stored.values)) for each in table.app.references)
            parents = ((workspace.parent_table(reference).no, key) for reference, key in keys if key is not None)
            return [each for each in parents if not self._is_shown(each)]
        base = base_rows.get(tx, row)
        claims = base.claims if base is not None and not base.hidden else []
        children = (child for claim in claims for _, child in base_rows.linked(tx, row[0], claim, Role.CHILD))
        return [each for each in children if each[0] in workspace.tables and self._is_shown(each)]

    def _is_shown(self, row: RowId) -> bool:
        base = base_rows.get(self._workspace.tx, row)
        return base is not None and not base.hidden
