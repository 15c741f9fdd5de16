"""Hold back the changes that would break a foreign key to or from a row that waits for a large value.

Otherwise the file would show the child with a null reference, or hide it, as if another device had deleted its parent.
"""

from __future__ import annotations

from collections.abc import Iterator

from meshnode.features.adoption.file.tables import Values
from meshnode.features.adoption.sync import base_rows, store_rows
from meshnode.features.adoption.sync.repairs import parent_key
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.store.blobs import waiting_rows
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId


class ContentWaits:
    """The rows that stay as they are during one checkout."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._lacks_parent: dict[RowId, bool] = {}
        self._absent: set[RowId] = set()  # waiting rows that the file does not have yet
        self._needed: set[RowId] = set()  # deleted rows that the earlier version of a waiting row refers to
        if any(table.app.references for table in workspace.tables.values()):
            for no in workspace.tables:
                for key in waiting_rows.keys(workspace.tx, no):
                    self._add((no, key))

    def holds(self, row: RowId) -> bool:
        """Return whether a queued row must stay in the queue."""
        return row in self._needed or bool(self._absent and self._needs_absent_row(row))

    def _add(self, waiting: RowId) -> None:
        if not self._is_shown(waiting):
            self._absent.add(waiting)
        todo = [waiting]
        while todo:
            row = todo.pop()
            base = base_rows.get(self._workspace.tx, row)
            for parent in self._parents(row, base.own) if base is not None and not base.hidden else ():
                state = row_states.get(self._workspace.tx, *parent)  # a forgotten row has none, and is never kept
                if state is not None and not state.exists and parent not in self._needed:
                    self._needed.add(parent)
                    todo.append(parent)

    def _needs_absent_row(self, row: RowId) -> bool:
        """Return whether a row refers to an absent one, directly or through others that the file does not have."""
        seen, todo = {row}, [row]
        while todo:
            child = todo.pop()
            known = self._lacks_parent.get(child)
            parents = self._stored_parents(child) if known is None else set()
            if known or not self._absent.isdisjoint(parents):
                self._lacks_parent[row] = True
                return True
            todo += [each for each in parents - seen if not self._is_shown(each)]
            seen |= parents
        self._lacks_parent[row] = False
        return False

    def _stored_parents(self, row: RowId) -> set[RowId]:
        table = self._workspace.tables.get(row[0])
        stored = store_rows.load(self._workspace.tx, table, row[1]) if table and table.app.references else None
        return set(self._parents(row, stored.values)) if stored is not None and stored.whole else set()

    def _parents(self, row: RowId, values: Values) -> Iterator[RowId]:
        workspace = self._workspace
        for reference in workspace.tables[row[0]].app.references:
            if (key := parent_key(workspace, reference, values)) is not None:
                yield workspace.parent_table(reference).no, key

    def _is_shown(self, row: RowId) -> bool:
        base = base_rows.get(self._workspace.tx, row)
        return base is not None and not base.hidden
