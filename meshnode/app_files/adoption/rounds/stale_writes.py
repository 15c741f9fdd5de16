"""List each write under a stale id (`state/moved_ids.py`) as a conflict, because it may have hit the wrong row.

The write itself syncs as usual. Only this device lists the conflict, since only its user knows which row was meant.

| The application                                          | The conflict offers             |
|----------------------------------------------------------|---------------------------------|
| Updates a row that has a stale id, or refers to one      | Each value that it overwrote    |
| Deletes such a row, or a descendant along with it        | The row                         |
| Writes a stale id into a foreign key                     | The new id of the row that left |
| The same, if that is part of the key, or the row is gone | To delete the child             |
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any

from meshnode.app_files.adoption.capturing.capture import VersionChanged
from meshnode.app_files.adoption.migrations.migration import REWRITTEN_ROWS
from meshnode.app_files.adoption.row_identity.parents import parent_key
from meshnode.app_files.adoption.state import base_rows, file_conflicts, moved_ids, references, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import VALUE, Detail, Version
from meshnode.app_files.adoption.state.moved_ids import Move
from meshnode.app_files.adoption.state.shown_parents import reference_cells
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.app_file import FileRow, Key
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.store.sqlite.oversized import OVERSIZED
from meshnode.store.tables import file_rows
from meshnode.store.tables.pending_rows import RowId

_Shown = tuple[RowId, BaseRow]


@contextmanager
def listed(
    workspace: Workspace, table: BoundTable, rows: Sequence[FileRow], migration: VersionChanged | None
) -> Iterator[None]:
    """List the stale writes among some rows, which the enclosed code captures."""
    if migration and migration.is_declared:  # its own writes use no id from an open window
        rows = [row for row in rows if row.note and row.note.is_edit]
    times = {key: note.first_ms or note.written_ms for key, _, note in rows if note and note.seq}
    if not (times and moved_ids.any_stale(workspace.tx, min(times.values()))):
        times = {}
    before = {key: _shown(workspace, table, key) for key in times}
    yield
    versions = {key: (before[key], _shown(workspace, table, key)) for key in times}
    may_convert = versions and migration and not migration.is_declared
    converted = _rewritten_columns(workspace, table, versions.values()) if may_convert else set()
    for key, at_ms in times.items():
        _Write(workspace, table, at_ms, converted).examine(*versions[key])


def _rewritten_columns(
    workspace: Workspace, table: BoundTable, versions: Iterable[tuple[_Shown | None, _Shown | None]]
) -> set[str]:
    """Return the columns that have changed in several rows or in the only one, as when a migration converts them."""
    least = file_rows.count_shown(workspace.tx, table.no, REWRITTEN_ROWS)
    changes = (differing(old[1].file_row, new[1].file_row, table.app.columns) for old, new in versions if old and new)
    return {name for name, rows in Counter(chain.from_iterable(changes)).items() if rows >= least}


def _shown(workspace: Workspace, table: BoundTable, key: Key) -> _Shown | None:
    claim = table.app.uniques[0].claim(key) if limits.is_valid_key(key) else None
    found = base_rows.holder(workspace.tx, table.no, claim)
    return found and (RowId(table.no, found[0]), found[1])


class _Write:
    """What the application did to one key of a table, at `at_ms`.

    The overwritten values of `converted` columns are not offered, since they have the format from before a migration.
    """

    def __init__(self, workspace: Workspace, table: BoundTable, at_ms: int, converted: Container[str]) -> None:
        self._converted = converted
        self._workspace = workspace
        self._table = table
        self._at_ms = at_ms

    def examine(self, before: _Shown | None, after: _Shown | None) -> None:
        if before and after and before[0] == after[0]:
            self._examine_update(before[0], before[1], after[1])
            return
        if before and any(self._is_stale(*each) for each in self._with_deleted_ancestors(*before)):
            self._list(before[0], None, None, before[1].mesh_row)
        if after:
            self._examine_references(*after, self._table.app.names)

    def _examine_update(self, row: RowId, old: BaseRow, new: BaseRow) -> None:
        changed = differing(old.file_row, new.file_row, self._table.app.columns)
        if self._is_stale(self._table, old):
            for name in changed:
                if name not in self._converted and old.file_row.get(name) is not OVERSIZED:  # that one is gone
                    self._list(row, name, new.file_row, old.file_row)
        self._examine_references(row, new, changed)

    def _examine_references(self, row: RowId, base: BaseRow, written: Sequence[str]) -> None:
        values = base.file_row
        for reference in (each for each in self._table.app.references if each.columns[0] in written):
            name = reference.columns[0]
            for move in self._former_parents(reference, values, self._shown_token(reference, values)):
                is_there = self._shown_token(reference, {name: move.new_id}) == move.token  # its id may be reused
                if name in self._table.app.columns and is_there:
                    self._list(row, name, values, values | {name: move.new_id})
                else:
                    self._list(row, None, values | reference_cells(self._workspace, self._table, values), None)

    def _is_stale(self, table: BoundTable, base: BaseRow) -> bool:
        """Return whether a row had a stale id, or referred to one, before the write."""
        values = base.file_row
        if moved_ids.can_move(table):
            row_id, token = (values[name] for name in table.key_names)
            if moved_ids.former_holders(self._workspace.tx, table.no, row_id, token, self._at_ms):
                return True
        return any(self._former_parents(each, values, self._meant_token(each, values)) for each in table.app.references)

    def _with_deleted_ancestors(self, row: RowId, base: BaseRow) -> Iterator[tuple[BoundTable, BaseRow]]:
        """Yield a deleted row and the ancestors whose delete may have cascaded to it. Parents are captured first."""
        workspace, seen, todo = self._workspace, {row}, [(self._table, base)]
        while todo:
            table, base = todo.pop()
            yield table, base
            for reference in table.app.references:
                parents = workspace.parent_table(reference)
                row = RowId(parents.no, parent_key(workspace, reference, base.mesh_row) or b"")
                parent = None if row in seen else base_rows.get(workspace.tx, row)
                seen.add(row)
                if parent and parent.hidden is Hidden.DELETED:
                    todo.append((parents, parent))

    def _former_parents(self, reference: Reference, values: Values, token: object) -> list[Move]:
        """Return the rows that a foreign key may have meant, other than the one with `token`."""
        parents = self._workspace.parent_table(reference)
        if not (reference.target.is_key and moved_ids.can_move(parents)):
            return []
        (row_id,) = reference.parent_values(values)
        return moved_ids.former_holders(self._workspace.tx, parents.no, row_id, token, self._at_ms)

    def _shown_token(self, reference: Reference, values: Values) -> int | None:
        parent = self._workspace.shown_parent(reference, values)
        return None if parent is None else self._workspace.token_of(reference, parent)

    def _meant_token(self, reference: Reference, values: Values) -> int | str | None:
        """Return the token of the parent that a row names, which may be deleted by now, or else of the shown one."""
        return references.decode(reference, values) or self._shown_token(reference, values)

    def _parent_cells(self, column: str | None, values: Values) -> Values:
        """Return the cells that name the parents of a row or of one column, since their ids may pass to other rows."""
        listed = (each for each in self._table.app.references if column is None or column in each.columns)
        return {each.cell: references.encode(each, values, self._meant_token(each, values)) for each in listed}

    def _side(self, column: str | None, values: Values) -> Any:
        return values.get(column) if column else self._workspace.listed_row(self._table, values)

    def _list(self, row: RowId, column: str | None, now: Values | None, other: Values | None) -> None:
        """Record a conflict between two versions of a row: in one column, or else between a row and its delete."""
        workspace = self._workspace
        parents = [self._parent_cells(column, each) if each else {} for each in (now, other)]
        written, offered = (each and self._side(column, each) for each in (now, other))
        ours = Version.local(workspace.context.site, self._at_ms, written)
        stored = store_rows.load(workspace.tx, self._table, row.key)
        earlier = Version.local(workspace.context.site, self._at_ms - 1, offered)
        theirs = Version(stored.newest([column] if column else stored.values), offered) if stored else earlier
        detail = Detail(VALUE, ours, theirs, column, used_stale_id=True, parent_cells=parents)
        file_conflicts.add(workspace.tx, row, detail, workspace.now_ms, column, written, offered, theirs.rank)
