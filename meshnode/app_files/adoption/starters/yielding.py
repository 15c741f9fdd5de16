"""Decide what a starter row gives up to its twin.

| Our cell  | The twin's is untouched | The twin's is edited | The twin is deleted                        |
|-----------|-------------------------|----------------------|--------------------------------------------|
| Untouched | Yields                  | Yields               | The row goes, unless a user's row needs it |
| Edited    | Replaces it             | Conflicts            | The row stays                              |

Twins by a UNIQUE value also conflict where they began differently, because a migration may have copied a user's value.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from meshnode.app_files.adoption.row_identity.originals import Original, digest, digests_of, mesh_form, row_digest
from meshnode.app_files.adoption.row_identity.starter_lists import StarterRows
from meshnode.app_files.adoption.starters.twins import NO_SITE, Twin
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of
from meshnode.tables.definitions.versions import Order


class Contribution(NamedTuple):
    """The columns in which a row does not yield to its twin."""

    replacing: list[str]
    added: list[str]  # the twin has never had them
    conflicting: list[str]


class Yielding:
    """Applies the table above. Rows are given in the mesh's form."""

    def __init__(self, workspace: Workspace, starters: StarterRows) -> None:
        self._workspace, self._starters = workspace, starters

    def edited(self, table: BoundTable, row: Values, originals: list[Original]) -> set[str]:
        """Return the columns in which a row has no value that a migration gave it."""
        workspace, names = self._workspace, set()
        for name, value in self._starters.resolve(digests_of(workspace, table, row)).items():
            began = [each.digests[name] for each in originals if name in each.digests]
            fillers = [table.checks.defaults.get(name), *workspace.provenance(table).fillers(name)]
            if name in table.app.columns and value not in (began or map(digest, fillers)):
                names.add(name)
        return names

    def compare(
        self, row: Values, originals: list[Original], edited: Collection[str], twin: Twin, *, is_new: bool = False
    ) -> Contribution:
        """Return what a row, whose `edited` columns are given, adds to a live twin.

        With `is_new`, the migration that inserted it is being captured, so the file's new version is not known yet.
        """
        workspace, table, stored = self._workspace, self._workspace.tables[twin.row.table_no], twin.stored
        ours, theirs = (self._starters.resolve(digests_of(workspace, table, each)) for each in (row, stored.values))
        their_edits, rules = self.edited(table, stored.values, twin.originals), workspace.merge_rules(table)
        sums = [name for name, rule in rules.items() if rule is MergeRule.SUM]
        counts = {*sums, *workspace.counts_among(table, {name: row.get(name) for name in edited})}
        result = Contribution([], [], [])
        for name in table.app.columns:
            is_disputed = name in edited and name in their_edits
            if ours[name] == theirs[name] and not (is_disputed and name in counts):
                continue
            began_alike = any(one.may_equal(other, name) for one in originals for other in twin.originals)
            order = workspace.provenance(table).order(stored.newest([name]))
            # Only our device has run the migration that rewrote the cell.
            is_converted = order is Order.OLDER and any(each.digests.get(name) == theirs[name] for each in originals)
            is_outdated = order.is_ahead and not is_new and name not in edited  # only theirs has
            if name not in stored.values and name not in edited:
                result.added.append(name)
            elif is_disputed or not (began_alike or is_outdated):
                result.conflicting.append(name)
            elif name in edited or is_converted:
                result.replacing.append(name)
        return result

    def removed_with(self, row: RowId, values: Values, twins: dict[RowId, Twin]) -> list[RowId]:
        """Return a row whose twin is deleted, with the starter rows that go with it, or nothing if it must stay.

        `twins` has the other rows that are yielding to theirs. A column that `values` lacks counts as untouched.
        """
        found, todo = {row: None}, [(row, values)]
        while todo:
            row, values = todo.pop()
            table, originals = self._workspace.tables[row.table_no], self._starters.of_row(row)
            if not originals or self.edited(table, values, originals) & values.keys():
                return []
            for child, reference, cells in self.children(row, values):
                if child in found or self._gets_other_parent(child, reference, cells, twins.get(child)):
                    continue
                if child not in twins and self._may_be_users(child, cells):
                    return []
                found[child] = None
                todo.append((child, cells))
        return list(found)

    def deletes(self, rows: list[RowId]) -> dict[RowId, list[LocalChange]]:
        """Return the deletes of the rows from `removed_with`, which has read the children only from their bases."""
        tx, changes = self._workspace.tx, dict[RowId, list[LocalChange]]()
        for row in rows:
            table = self._workspace.tables[row.table_no]
            stored, read = store_rows.load(tx, table, row.key), set[str]()
            if stored is not None:
                unshown = store_rows.unshown_writes(tx, table, base_rows.get(tx, row), stored) if changes else []
                read = stored.state.columns.keys() - {name for _, name in unshown}
            changes[row] = [table.change(key_of(row.key), None, read)]
        return changes

    def children(self, row: RowId, values: Values) -> Iterator[tuple[RowId, Reference, Values]]:
        """Yield the shown and hidden rows that refer to a row, each with its foreign key and its values."""
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        claims = [*table.checks.claims(values), *(base_rows.get(workspace.tx, row) or BaseRow({})).claims]
        for child in sorted(set(base_rows.linked_to_any(workspace.tx, table.no, claims, Role.CHILD, Role.CHILD))):
            base, child_table = base_rows.get(workspace.tx, child), workspace.tables.get(child.table_no)
            if base is None or child_table is None:
                continue
            cells = mesh_form(workspace, child_table, base.file_row) if base.unsigned else base.mesh_row
            for reference in (each for each in child_table.app.references if each.parent == table.app.name):
                has_values = reference.target.claim(reference.parent_values(cells)) in claims
                named = digests_of(workspace, child_table, cells)[reference.columns[0]]
                # Several rows may have the id, so a reference cell decides.
                if has_values and (not cells.get(reference.cell) or named == row_digest(table, row.key)):
                    yield child, reference, cells

    def _gets_other_parent(self, child: RowId, reference: Reference, cells: Values, twin: Twin | None) -> bool:
        """Return whether a child has its parent only from a migration, and yields to another device's change."""
        tx, table = self._workspace.tx, self._workspace.tables[child.table_no]
        if twin is not None:
            edited = self.edited(table, cells, self._starters.of_row(child))
            return twin.stored.whole and edited.isdisjoint(reference.columns)
        base, stored = base_rows.get(tx, child), store_rows.load(tx, table, child.key)
        if not (stored and base and base.unsigned) or set(base.unsigned.unproven).isdisjoint(reference.columns):
            return False
        unseen = [name for name in reference.columns if name in stored.values.keys() - base.values.keys()]
        return not stored.state.exists or bool(unseen or differing(stored.values, base.values, reference.columns))

    def _may_be_users(self, row: RowId, values: Values) -> bool:
        """Return whether no device lists a row, or a migration has made it for a user's row."""
        if self._starters.sites[row] <= {NO_SITE}:
            return True
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        digests = self._starters.resolve(digests_of(workspace, table, values))
        for reference in (each for each in table.app.references if None not in each.parent_values(values)):
            parent = workspace.parent_table(reference)
            listed = (row_digest(parent, key) for key in self._starters.originals[parent.no])
            if digests[reference.columns[0]] not in listed:
                return True
        return False
