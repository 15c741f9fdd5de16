"""Find out which rows a file would show or hide after some writes, before they are signed.

The rows are decided as in a checkout, inside a savepoint that is rolled back. Repairs are not foreseen, except that a
written row follows a parent whose key has changed.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity.parents import moved_parent, pointing_to
from meshnode.app_files.adoption.showing.affected_rows import AffectedRows, Change, missing_parents
from meshnode.app_files.adoption.state import base_rows, bindings, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId

_AFTER_EVERY_CLOCK: Final = b"\xff"


class PlannedRow(NamedTuple):
    """What some writes make of a row."""

    values: Values | None  # None if they delete it
    written: frozenset[str]  # the cells that they set
    is_created: bool  # they insert the row, or bring it back


class _RollbackError(Exception):
    """Ends a forecast's savepoint."""


def forecast(workspace: Workspace, planned: Mapping[RowId, PlannedRow]) -> dict[RowId, Change]:
    """Return the present and the future base of each row that the writes can affect."""
    if _affect_no_other_row(workspace, planned):
        return {}
    earlier, affected = workspace.chosen_rows, AffectedRows(workspace)
    with suppress(_RollbackError), workspace.tx.savepoint():
        AffectedRows(workspace).update(_changes(workspace, earlier))
        affected.update(_changes(workspace, _next_bases(workspace, planned)))
        raise _RollbackError
    return {row: Change(affected.before[row], after) for row, after in affected.after.items()}


def remember(workspace: Workspace, planned: Mapping[RowId, PlannedRow]) -> None:
    """Make this transaction's later forecasts include these writes, which reach the base only with a checkout."""
    if not _affect_no_other_row(workspace, planned):
        workspace.chosen_rows |= _next_bases(workspace, planned)


def is_independent(tx: Tx, row: RowId, columns: frozenset[str]) -> bool:
    """Return whether no values in these cells of a shown row can hide or merge any row. This needs no file."""
    base = base_rows.get(tx, row)
    if base is None or base.hidden or not columns.issubset(bindings.read_binding(tx, row.table_no).independent):
        return False
    # A hidden rival is merged as soon as the two rows are equal, so then every column counts.
    return not any(base_rows.linked_to_any(tx, row.table_no, base.claims, Role.RIVAL, Role.RIVAL))


def _affect_no_other_row(workspace: Workspace, planned: Mapping[RowId, PlannedRow]) -> bool:
    return all(
        each.values is not None
        and not each.is_created
        and row not in workspace.chosen_rows
        and is_independent(workspace.tx, row, each.written)
        for row, each in planned.items()
    )


def _changes(workspace: Workspace, bases: Mapping[RowId, BaseRow | None]) -> dict[RowId, Change]:
    return {row: Change(base_rows.get(workspace.tx, row), new) for row, new in bases.items()}


def _next_bases(workspace: Workspace, planned: Mapping[RowId, PlannedRow]) -> dict[RowId, BaseRow | None]:
    numbered = enumerate(planned.items(), len(workspace.chosen_rows))
    return {row: _next_base(workspace, row, each, place) for place, (row, each) in numbered}


def _next_base(workspace: Workspace, row: RowId, planned: PlannedRow, place: int) -> BaseRow | None:
    """Return a row's base before its parents and rivals are considered. `place` is its turn to be signed."""
    if planned.values is None:
        return None
    table, old = workspace.tables[row.table_no], base_rows.get(workspace.tx, row) or BaseRow({})
    new = BaseRow(dict(planned.values), order=old.order, revived=old.revived)
    if old.hidden is Hidden.INVALID and table.checks.problem(new.values):
        return replace(new, hidden=Hidden.INVALID)
    if planned.is_created:
        new.revived = store_rows.load(workspace.tx, table, row.key) is not None
    if store_rows.needs_claim_order(table) and (planned.is_created or planned.written & table.app.claimed):
        new.order = _AFTER_EVERY_CLOCK + place.to_bytes(4)
    for reference in missing_parents(workspace, row, new):
        if moved := moved_parent(workspace, reference, new):
            new.values.update(pointing_to(workspace, table, reference, moved))
    return new
