"""Keep one clash from being listed twice, by the engine and by an adopted file.

An edit that outlives a delete leaves an *incomplete* row, which the file hides with a conflict of its own. A restored
store meets a file that still has the losing side of a conflict. This module does not load the engine.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file_conflicts import FileConflict
from meshnode.model.conflict import Status, same_value
from meshnode.model.tokens import without_internal
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.store.tables import row_states, whole_rows
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_side


def all_repeated(tx: Tx) -> set[bytes]:
    """Return the IDs of the open conflicts, of either ledger, that are not listed because another stands for them."""
    repeated = set[bytes]()
    for each in file_conflicts.of_incomplete_rows(tx):
        if of_engine := repeated_by(tx, each):
            repeated |= of_engine
        elif each.status is Status.OPEN and _is_part_of_edit(tx, each.row):
            repeated.add(each.id)
    return repeated


def repeated_by(tx: Tx, conflict: FileConflict) -> set[bytes]:
    """Return the IDs of the engine's edit-against-delete conflicts that an incomplete row's conflict duplicates.

    Both describe the same two writes, so only the file's is listed, and resolving it ends the others.
    """
    if not conflict.is_incomplete_row:
        return set()
    # An edit is a duplicate only if it outlived the delete, and the file's conflict shows all its values.
    state = row_states.get(tx, *conflict.row)
    shown = {name: value for name, value in conflict.detail.first.value.items() if state and name in state.columns}
    edits = _edits_against_deletes(tx, conflict.row)
    return {each.id for each, cells in edits if _is_edit_later(each) and _has_cells(shown, cells)}


def lists_losing_value(tx: Tx, row: RowId, column: str, value: Any) -> bool:
    """Return whether a cell's value is the loser of an open conflict that every device lists."""
    entry = TableNumbers().numbered(tx, row[0])
    losers = (
        lookup_side(tx, SiteNumbers(), side, column)
        for each in conflict_store.derived(tx, *row)
        if each.column == column and each.status is Status.OPEN
        for side in (each.ours, each.theirs)
        if side.rank in (each.identifying_ranks(entry) or ())  # the other side may be replaced while it is open
    )
    return any(each.kept and same_value(each.value, value) for each in losers)


def lists_deleted_row(tx: Tx, row: RowId, values: Mapping[str, Any]) -> bool:
    """Return whether an open conflict that every device lists can bring a deleted row back with these values."""
    return any(
        _has_cells({**whole_rows.undeleted(whole_rows.history(tx, *row)), **cells}, values)
        for _, cells in _edits_against_deletes(tx, row)
    )


def _is_part_of_edit(tx: Tx, row: RowId) -> bool:
    """Return whether one of the engine's conflicts has all that is left of a deleted row.

    It has more than the file's conflict if its author also edited the row before the delete.
    """
    state, table = row_states.get(tx, *row), open_replicated_table(tx, TableNumbers().numbered(tx, row[0]))
    if state is None or isinstance(table, str):  # a string is the reason why the table is unusable
        return False
    left = {(name, rank) for name, rank in without_internal(state.columns).items() if name in table.listed_columns}
    undecided = (each for each in conflict_store.derived(tx, *row) if each.column is None and each.watched)
    return any(_is_edit_later(each) and left <= each.cells.items() for each in undecided)


def _edits_against_deletes(tx: Tx, row: RowId) -> Iterator[tuple[Conflict, dict[str, Any]]]:
    """Yield a row's open derived conflicts with a delete, each with the edited cells."""
    for each in conflict_store.derived(tx, *row):
        if each.column is None and each.status is Status.OPEN:
            cells = lookup_side(tx, SiteNumbers(), each.ours if each.ours.is_write else each.theirs, None).value
            if isinstance(cells, dict):
                yield each, cells


def _is_edit_later(conflict: Conflict) -> bool:
    return (conflict.ours.rank > conflict.theirs.rank) is conflict.ours.is_write


def _has_cells(row: Mapping[str, Any], cells: Mapping[str, Any]) -> bool:
    return all(same_value(value, row.get(name)) for name, value in cells.items())
