"""Replace this device's starter rows with the twins that other devices signed while apart from it.

Of two live twins the younger is folded, so that concurrent repairs cannot remove both. That is signed as a key change,
which late children follow. A row whose twin is deleted yields whatever its age.
"""

from collections.abc import Collection, Iterator
from typing import Any, Final

from meshnode.app_files.adoption.repairing import moves
from meshnode.app_files.adoption.row_identity import key_changes, starter_lists
from meshnode.app_files.adoption.row_identity.originals import digest, digests_of
from meshnode.app_files.adoption.row_identity.parents import pointing_to
from meshnode.app_files.adoption.row_identity.starter_lists import StarterRows
from meshnode.app_files.adoption.starters.twins import NO_SITE, Twin, Twins, unlisted
from meshnode.app_files.adoption.starters.yielding import Yielding
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.store.sqlite import meta
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId, by_table

_EXAMINED: Final = "starters_examined_{}"  # the generation of the schema records, by file


def load_if_changed(workspace: Workspace, decided: list[RowId], arrived: Collection[RowId]) -> StarterRows | None:
    """Return the starter rows if one of them is among the `decided` rows, or a list may have changed.

    Those that have just `arrived` may be starter rows that no device lists.
    """
    name, site, found = _EXAMINED.format(workspace.file_no), workspace.context.site, []
    is_due = meta.read(workspace.tx, name) != workspace.mesh.generation
    if is_due:
        meta.write(workspace.tx, name, workspace.mesh.generation)
        is_due = any(site in starter_lists.published(workspace, each) for each in workspace.tables.values())
    for no, keys in by_table(decided).items():
        table = workspace.tables[no]
        if (own := starter_lists.published(workspace, table).get(site)) and own.originals:
            listed = starter_lists.listed_keys(workspace, table)
            new = (key for key in keys if RowId(no, key) in arrived and key not in listed)
            found += [(no, each) for each in unlisted(workspace, table, new, undeclared=False)]
            is_due = is_due or not listed.isdisjoint(keys)
    if not (is_due or found):
        return None
    starters = StarterRows(workspace)
    for no, each in found:
        starters.add(RowId(no, each.key), each, NO_SITE)
    return starters


def record_moves(workspace: Workspace, changes: dict[RowId, list[LocalChange]]) -> None:
    """Publish the keys that repairs give to starter rows, or their old keys would pass for deleted twins."""
    starters = None
    for no, keys in by_table(moves.old_keys(changes)).items():
        table = workspace.tables[no]
        for key in sorted(starter_lists.listed_keys(workspace, table).intersection(keys)):
            starters = starters or StarterRows(workspace)
            write = next((each for each in changes[RowId(no, key)] if each.columns is not None), None)
            if write is not None and key in starters.originals[no]:
                starters.move(RowId(no, key), table.encode_key(write.key))
    if starters is not None:
        starters.publish(workspace)


class Folding:
    """One pass over a file's starter rows."""

    def __init__(self, workspace: Workspace, starters: StarterRows) -> None:
        self.moved: list[RowId] = []  # the folded rows whose twins have other keys in the file
        self._workspace, self._starters = workspace, starters
        self._yielding = Yielding(workspace, starters)
        self._twins: dict[RowId, Twin] = {}  # of the rows that yield
        self._stored: dict[RowId, StoreRow] = {}

    def changes(self) -> dict[RowId, list[LocalChange]]:
        """Return the changes to sign, by row, and publish the moves."""
        workspace, starters = self._workspace, self._starters
        # Children are twins only once their parents count as one row, so repeat until no more are found.
        while found := [row for table in workspace.tables.values() for row in self._pair(table)]:
            for row in found:
                starters.equate(row, self._twins[row].row.key)
        changes, successors = dict[RowId, list[LocalChange]](), dict[RowId, bytes]()
        for row, twin in self._twins.items():
            stored = self._stored[row]
            if twin.stored.whole:
                changes.update({row: self._fold(row, stored, twin), twin.row: []})
            elif stored.whole:
                removed = self._yielding.removed_with(row, stored.values, self._twins)
                changes.update(self._yielding.deletes(removed))
                if not removed:  # it takes the place of its deleted twin for good
                    successors[twin.row] = row.key
                    continue
            successors[row] = twin.row.key
        children = moves.move_if_safe(workspace, self._new_parents(changes))
        for row, key in successors.items():
            starters.move(row, key)
        starters.publish(workspace)
        return {**changes, **{row: [*changes.get(row, ()), *each] for row, each in children.items()}}

    def _pair(self, table: BoundTable) -> Iterator[RowId]:
        """Find and yield this device's rows that must yield to a twin, apart from those found before."""
        workspace, starters = self._workspace, self._starters
        own = starters.own_keys(table)
        taken = {key for row, twin in self._twins.items() for no, key in (row, twin.row) if no == table.no}
        if not (others := starters.originals[table.no].keys() - {*own, *taken}):
            return
        twins = Twins(workspace, starters, table, others)
        loaded = store_rows.load_all(workspace.tx, table, [key for key in own if key not in taken])
        rows = {RowId(table.no, key): stored for key, stored in loaded.items()}
        for row in sorted(rows, key=lambda row: (not rows[row].whole, self._age(row, rows[row]))):
            stored, twin = rows[row], twins.take(workspace, starters.of_row(row), starters.sites[row])
            if twin is None or twin.row == row or not (self._is_ready(row, stored) and self._is_ready(*twin[:2])):
                continue
            is_younger = self._age(row, stored) > self._age(twin.row, twin.stored)
            if is_younger if stored.whole == twin.stored.whole else stored.whole:
                self._twins[row], self._stored[row] = twin, stored
                yield row
            elif twin.stored.whole and not stored.whole and starters.sites[twin.row] == {NO_SITE}:
                # Its author does not know it for a starter row, so this device makes it yield to the delete.
                self._twins[twin.row], self._stored[twin.row] = Twin(row, stored, starters.of_row(row)), twin.stored
                yield twin.row

    def _age(self, row: RowId, stored: StoreRow) -> tuple[bool, int, bytes]:
        """Return a sort key, oldest first. A row whose key includes that of a folded parent comes last."""
        table = self._workspace.tables[row.table_no]
        digests = digests_of(self._workspace, table, stored.values) if table.app.key_references else {}
        has_folded_parent = bool(differing(digests, self._starters.resolve(digests), table.key_names))
        return has_folded_parent, self._starters.born_ms(row), row.key

    def _is_ready(self, row: RowId, stored: StoreRow) -> bool:
        """Return whether the file and the store each have all that the other has of a row."""
        base, table = base_rows.get(self._workspace.tx, row), self._workspace.tables[row.table_no]
        if self._workspace.provenance(table).waiting_cells(stored.state) != []:
            return False
        if base is None:
            return not stored.state.exists
        return stored.whole and not base.unsigned and not any(map(limits.value_problem, base.kept.values()))

    def _fold(self, row: RowId, stored: StoreRow, twin: Twin) -> list[LocalChange]:
        """Return the key change that makes a row its twin. In a conflict the twin's value stays."""
        workspace, table, originals = self._workspace, self._workspace.tables[row.table_no], self._starters.of_row(row)
        values = workspace.implied_defaults(table) | stored.values
        edited = self._yielding.edited(table, values, originals)
        replacing, added, conflicting = self._yielding.compare(values, originals, edited, twin)
        cells = {name: values.get(name) for name in (*replacing, *added)}
        merged = {name: self._merged(row, name, values.get(name), twin) for name in conflicting}
        cells.update({name: each for name, each in merged.items() if each is not CONFLICT})
        cells.update({each.cell: values.get(each.cell) for each in table.app.references if cells.keys() & each.columns})
        parts = limits.payloads(cells, len(twin.row.key))
        writes = [table.change(twin.stored.values, part, read=cells) for part in parts]
        view = FileView(workspace, twin.row, twin.stored, writes)
        for name in (each for each in conflicting if each not in cells):
            ours, theirs = (Version(each.newest([name]), each.values.get(name)) for each in (stored, twin.stored))
            view.add_conflict(name, ours, theirs, conflicting)
        if differing(values, twin.stored.values, table.app.key_names):
            self.moved.append(row)
        delete = table.change(values, None, read=stored.state.columns.keys() - workspace.missing_columns(table))
        return key_changes.mark(workspace, twin.row, delete, view.changes(edited & cells.keys()))

    def _merged(self, row: RowId, name: str, value: Any, twin: Twin) -> Any:
        """Return what a column's merge rule makes of two edits, if the log has the value that both began with."""
        rule = self._workspace.merge_rules(self._workspace.tables[row.table_no]).get(name)
        if rule is not None:
            for event in whole_rows.history(self._workspace.tx, *row):
                began = (event.columns or {}).get(name)
                if digest(began) == twin.originals[-1].digests.get(name):
                    return merge_values(rule, began, value, twin.stored.values.get(name))
        return CONFLICT

    def _new_parents(self, changes: dict[RowId, list[LocalChange]]) -> dict[RowId, Values]:
        """Return the cells that lead the remaining children of the folded rows to their twins."""
        workspace, wanted = self._workspace, dict[RowId, Values]()
        for row, twin in self._twins.items():
            children = self._yielding.children(row, self._stored[row].values) if twin.stored.whole else ()
            for child, reference, cells in children:
                table = workspace.tables[child.table_no]
                stored = None if changes.get(child) else store_rows.load(workspace.tx, table, child.key)
                if stored is None or differing(stored.values, cells, (*reference.columns, reference.cell)):
                    continue
                parent = twin.stored.values.copy()
                for change in changes[row]:
                    parent.update(change.columns or {})
                new = pointing_to(workspace, table, reference, parent)
                if differing(new, stored.values, new):
                    wanted.setdefault(child, {}).update(new)
        return wanted
