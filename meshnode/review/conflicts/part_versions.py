"""Choose one version of a parent's parts (`app_files/adoption/authoring/parts.py`).

The conflict about their list leads a group, which also has the conflicts between the versions' rows, and those of the
rows below them. A choice signs one version again as a whole, and so ends them all.
"""

from collections.abc import Callable, Collection, Iterator

from meshnode.api.views.common import Values
from meshnode.app_files.adoption import resolution as file_resolution
from meshnode.app_files.adoption.rows import BoundTable, Role, Workspace, base_of, linked
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import UsageError
from meshnode.merge.heads import Kind
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import Rank
from meshnode.model.tokens import is_part_list
from meshnode.store.tables import part_lists, row_states, whole_rows
from meshnode.store.tables.pending_rows import RowId

_INCOMPLETE = "that version is not available as a whole: correct the rows in your application, and keep what is shown"


class PartVersion:
    """The version in a conflict's list at `rank`. Raises UsageError if it cannot be chosen."""

    def __init__(self, workspace: Workspace, entry: Conflict, rank: Rank) -> None:
        tx, parent = workspace.tx, base_of(workspace.tx, entry.row)
        listed = part_lists.read(tx, entry.column or "", rank)
        tables = {(each.schema, each.name): each for each in workspace.tables.values()}
        table = tables.get((listed.schema, listed.table)) if listed else None
        if listed is None or table is None or parent is None or parent.hidden:
            raise UsageError(_INCOMPLETE)
        _require_unconverted(workspace, table, rank)
        self._workspace, self._site = workspace, rank[SITE_OF_RANK]
        self._parts = {row: _cells(workspace, row, rank) for row in listed.rows(tx)}
        self._others = [row for row in file_resolution.shown_parts(workspace, table, parent) if row not in self._parts]
        signed = part_lists.cells_in_version(tx, entry.row, rank) or {}
        numbers = file_resolution.parent_numbers(workspace, workspace.tables[entry.table_no], signed)
        self.parent_numbers = {name: value for name, value in numbers.items() if name in signed}

    def is_shown(self) -> bool:
        """Return whether the parent has exactly these parts. A device without the file writes no list."""
        workspace = self._workspace
        differences = (file_resolution.write_version(workspace, *each, confirms=True) for each in self._parts.items())
        return not (any(differences) or any(map(self._take_out, self._others)))

    def changes(self) -> Iterator[LocalChange]:
        for row in self._others:
            yield from self._take_out(row)
        for row, cells in self._parts.items():
            yield from file_resolution.rewrite(self._workspace, row, cells)

    def _take_out(self, row: RowId) -> list[LocalChange]:
        """Delete a part that this version lacks. One that has moved goes where this version's author has put it."""
        workspace = self._workspace
        if not file_resolution.has_had_other_parent(workspace, row):
            return file_resolution.write_version(workspace, row, None)
        own = [each for each in whole_rows.history(workspace.tx, *row) if each.site == self._site]
        is_deleted = own and own[-1].columns is None
        return file_resolution.write_version(workspace, row, None if is_deleted else whole_rows.undeleted(own))


def _require_unconverted(workspace: Workspace, table: BoundTable, rank: Rank) -> None:
    file_resolution.require_migrated(workspace, table, dict.fromkeys(table.app.columns, rank))
    if any(workspace.provenance(table).predates_rewrite(name, rank) for name in table.app.columns):
        raise UsageError("a migration has converted these rows since: correct them in your application")


def _cells(workspace: Workspace, row: RowId, rank: Rank) -> Values:
    cells = part_lists.cells_in_version(workspace.tx, row, rank)
    if cells is None or LargeValue in map(type, cells.values()):
        raise UsageError(_INCOMPLETE)
    return {name: value for name, value in cells.items() if not is_part_list(name)}  # its own parts are decided apart


def of_replaced_versions(
    workspace: Workspace, deleted: Collection[RowId], planned: Collection[RowId], values: Callable[[RowId], Values]
) -> set[RowId]:
    """Return the parts among the rows that were `deleted` with a parent, if another device has a version without them.

    Any part that has outlived that delete, or is `planned` to come back, is from such a version.
    """

    def parent(row: RowId) -> tuple[int, int, bytes | None] | None:
        if (reference := workspace.tables[row.table_no].app.part_of) is None:
            return None
        return row.table_no, workspace.parent_table(reference).no, reference.claim(values(row))

    def has_live_parts(table_no: int, parent_no: int, claim: bytes | None) -> bool:
        return any(row.table_no == table_no for row in linked(workspace.tx, parent_no, claim or b"", Role.CHILD))

    parents = {row: found for row in deleted if (found := parent(row))}
    rewritten = {row for row in parents if _was_written_unseen(workspace, row)}
    contested = {parent(row) for row in (*rewritten, *planned) if parents}
    contested.update(each for each in set(parents.values()) if has_live_parts(*each))
    return {row for row, each in parents.items() if each in contested and row not in rewritten}


def _was_written_unseen(workspace: Workspace, row: RowId) -> bool:
    """Return whether a deleted row has a write that no delete includes."""
    state = row_states.get(workspace.tx, *row)
    heads = state and workspace.heads(row, state)
    return bool(heads and any(each.kind is Kind.UPSERT for name in heads.columns for each in heads.heads(name)))
