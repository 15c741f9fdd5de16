"""Sign all of a parent's parts again when an undo or an API write changes one, as `parts.py` does for a captured write.

Such a write goes to the store, so the siblings and their values come from there, and not from the file.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from meshnode.app_files.adoption.authoring.parts import list_cell, parent_numbers, shown_parts
from meshnode.app_files.adoption.state import base_rows, references, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Reference, Values
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.store.tables.pending_rows import RowId


def sibling_writes(workspace: Workspace, changes: Sequence[LocalChange]) -> list[LocalChange]:
    """Return the writes to siblings and parents that must be signed together with these changes."""
    versions = _Versions(workspace, changes)
    for table in reversed(workspace.tables.values()):  # children first, since a parent may be a part too
        if table.app.part_of:
            versions.complete(table, table.app.part_of)
    return versions.added


class _Versions:
    def __init__(self, workspace: Workspace, changes: Iterable[LocalChange]) -> None:
        self.added: list[LocalChange] = []
        self._workspace = workspace
        self._written = defaultdict[RowId, list[Values | None]](list)  # each row's changes, with None for a delete
        tables = {(each.schema, each.name): each for each in workspace.tables.values()}
        for change in changes:
            if table := tables.get((change.schema, change.table)):
                cells = None if change.columns is None else {**change.key, **change.columns}
                self._written[RowId(table.no, table.encode_key(change.key))].append(cells)

    def complete(self, table: BoundTable, reference: Reference) -> None:
        """Add a version for each parent that has or had a written row of a table."""
        parents, by_claim = self._workspace.parent_table(reference), defaultdict[bytes | None, list[RowId]](list)
        for row in [each for each in self._written if each.table_no == table.no]:
            for values in filter(None, (self._before(row), self._after(row))):
                by_claim[reference.claim(values)].append(row)
        for claim, rows in by_claim.items():
            if found := base_rows.holder(self._workspace.tx, parents.no, claim):
                self._add_version(table, reference, RowId(parents.no, found[0]), found[1], rows)

    def _add_version(
        self, table: BoundTable, reference: Reference, parent: RowId, base: BaseRow, written: Iterable[RowId]
    ) -> None:
        if (values := self._after(parent)) is None:
            return  # the parent is deleted too
        rows = {row: self._after(row) for row in (*shown_parts(self._workspace, table, base), *written)}
        parts = {row: each for row, each in rows.items() if each and reference.claim(each) in base.claims}
        for row, each in parts.items():
            self._repeat(row, each, [*table.app.columns, *references.cells_in(table.app, each)])
        listed = list_cell(table, {row.key: each for row, each in parts.items()})
        numbers = parent_numbers(self._workspace, self._workspace.tables[parent.table_no], values)
        self._repeat(parent, values | listed, [*numbers, *listed])

    def _repeat(self, row: RowId, values: Values, columns: Iterable[str]) -> None:
        """Write the cells that no change has written. Those that a migration has missed would pass for a user's."""
        table, base = self._workspace.tables[row.table_no], base_rows.get(self._workspace.tx, row) or BaseRow({})
        left_out = {*base.unconverted, *base.outdated, *(name for each in self._written[row] for name in each or ())}
        known = self._workspace.implied_defaults(table) | values
        cells = {name: known.get(name) for name in columns if name not in left_out}
        if cells or not self._written[row]:  # a part may have only a key
            self.added += [table.change(values, each) for each in limits.payloads(cells, len(row.key))]
            self._written[row].append(cells)

    def _before(self, row: RowId) -> Values | None:
        table = self._workspace.tables[row.table_no]
        stored = store_rows.load(self._workspace.tx, table, row.key)
        return self._workspace.current_values(table, stored, None) if stored and stored.whole else None

    def _after(self, row: RowId) -> Values | None:
        values = self._before(row)
        for cells in self._written.get(row, ()):
            values = None if cells is None else (values or {}) | cells
        return values
