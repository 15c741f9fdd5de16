"""Resolve a conflict between events at the user's request (`conflicts resolve`), or acknowledge any conflict.

Resolving writes the preferred value as an ordinary event that includes both sides, which ends the conflict on every
device (protocol §27). The stored conflict keeps both values.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from meshnode.app_files.sqlite.limits import payloads
from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write, require_table
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.context import Context, log_sums
from meshnode.errors import UsageError
from meshnode.merge.rows import RowState
from meshnode.model import ancestry
from meshnode.model.blobs import fits_reference
from meshnode.model.conflict import SITE_OF_RANK, Kind, Side, Status, same_value
from meshnode.model.event import Cell, Event
from meshnode.model.hlc import Rank
from meshnode.model.site import short_text
from meshnode.model.tokens import lost_name, parent_name
from meshnode.store.blobs import large_values
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import queries, row_states, whole_rows
from meshnode.store.tables.definition import ReplicatedTable, unwritten_values
from meshnode.store.tables.deleted_values import DeletedValues
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import load_side, lookup_reference_cells, lookup_values
from meshnode.tables.typed.reinserts import insert_over

type Choice = Side | dict[str, Cell]
"""The preferred side, or the conflict's column with a value of the caller's own."""


def confirmation(context: Context, tx: Tx, row: RowId, columns: Collection[str]) -> list[LocalChange]:
    """Return a write without effect, which tells other devices of a decision to leave cells or a row as they are.

    A different decision elsewhere must conflict with this write. So for a cell, it carries the current value as `lost`,
    which never wins. For a row, it writes only the key, or repeats the delete.

    The list is empty if this device may not write.
    """
    if not may_write(context):
        return []
    entry, key = context.tables.numbered(tx, row.table_no), queries.key_of(row.key)
    state = row_states.get(tx, *row) or RowState()
    # Writing the winner again could beat a later edit, or change which of two rows an adopted file shows.
    cells = {name: value for each in columns for name, value in _current_cells(context, tx, state, each).items()}
    kept = cells if columns else None
    return [LocalChange(entry.schema, entry.name, key, {} if state.exists else None, missing_ok=True, lost=kept)]


def _current_cells(context: Context, tx: Tx, state: RowState, column: str) -> dict[str, Cell]:
    """Return a column's value with its parent cell, or nothing if they cannot be signed as lost values."""
    ranks = {name: state.columns[name] for name in (column, parent_name([column])) if name in state.columns}
    cells = large_values.load_available(tx, lookup_values(tx, context.sites, ranks))
    # The value's event or content may be gone, or a name may be too long for the suffixes of a large lost value.
    return dict(cells) if column in cells and all(fits_reference(lost_name(name)) for name in cells) else {}


def settled_with(tx: Tx, conflict: Conflict) -> set[bytes]:
    """Return the IDs of the conflicts that a decision ends everywhere: this one, and the others about its cell."""
    # A conflict with a delete has no column, and ends only itself.
    others = conflict_store.derived(tx, conflict.table_no, conflict.key_bytes) if conflict.column else ()
    return {conflict.id, *(each.id for each in others if each.column == conflict.column and each.status is Status.OPEN)}


def chosen_cells(context: Context, tx: Tx, conflict: Conflict, choice: Choice) -> dict[str, Cell] | None:
    """Return the cells that a choice asks for, or None for a delete. Raises UsageError."""
    if isinstance(choice, dict):
        return choice
    side = load_side(tx, context.sites, choice, conflict.column)
    if not side.kept:
        raise UsageError(
            "that value is no longer in the log, or its content has not arrived: write the row, then choose `current`"
        )
    if isinstance(side.value, dict):
        cells = side.value
    elif conflict.column is None:
        return None
    else:
        cells = {conflict.column: side.value}
    # A foreign key comes with the cell that says which row it meant, because another may have that id by now.
    ranks = choice.cells or dict.fromkeys(cells, side.rank)
    return {**cells, **lookup_reference_cells(tx, context.sites, ranks)}


def discarding_cells(context: Context, tx: Tx, conflicts: Sequence[Conflict]) -> dict[str, Cell] | None:
    """Return the cells that discard the edits of a deleted row whose deleter has inserted a new row with its key.

    Suppose that `desk` deletes a tag and creates it again, while `lap` makes the old one red. Choosing the delete must
    not remove `desk`'s new tag. It clears the color, if the new tag shows it.

    Return None if the row is to be deleted: there is no new row, or the edit is the deleter's own.
    """
    edits = [each for each in conflicts if each.kind is Kind.DELETE and each.between_events]
    state = row_states.get(tx, *edits[0].row) if edits else None
    if state is None or not state.exists or state.tombstone is None:
        return None
    row, tombstone = edits[0].row, state.tombstone
    inserter = tombstone[SITE_OF_RANK]
    table = context.destination(tx, context.tables.numbered(tx, row.table_no))
    if table is None or any(each.write.site == inserter for each in edits) or conflict_store.hides_remainder(tx, row):
        return None
    inserted = [each for _, each in event_log.of_row(tx, *row) if each.site == inserter and each.rank > tombstone]
    if not inserted or _is_edit_after_delete(context, inserted[0], tombstone):
        return None
    # A column that the new row has a value for is in a conflict of its own.
    unwritten = table.columns.keys() - {name for each in inserted for name in table.accepted(each.columns or {})}
    ranks = {rank for each in edits for rank in (each.write.rank, *each.cells.values())}
    shown = [table.columns[name] for name, rank in state.columns.items() if rank in ranks and name in unwritten]
    cells = unwritten_values(tx, shown)
    # An insert writes every NOT NULL column without a default. If one is left, the deleter only edited the row.
    return cells if len(cells) == len(shown) else None


def _is_edit_after_delete(context: Context, event: Event, tombstone: Rank) -> bool:
    """Return whether a deleter's write builds on one that has outlived the delete, as an insert never does."""
    named = ancestry.named_untrusted(event.ancestry, context.membership.by_site) if event.ancestry else ()
    return any(clock > tombstone for clock in named)


def mark_resolved(tx: Tx, conflict: Conflict, choice: Choice) -> None:
    """Close a conflict, and record the choice. Do that first: the write may give its ID to a new conflict."""
    chosen = "another value" if isinstance(choice, dict) else f"what {short_text(choice.site)} wrote"
    conflict_store.resolve(tx, conflict.id, f"{chosen} was preferred here")


def acknowledge(tx: Tx, conflict: Conflict) -> None:
    """Dismiss a conflict without changing the row. It no longer counts as open and is not reopened."""
    if conflict.kind is Kind.ORIGIN:
        raise UsageError("a conflict between origins has no current value to keep: resolve it instead")
    require_undecided(conflict)
    if conflict.status is not Status.ACKNOWLEDGED:
        conflict_store.set_status(tx, conflict.id, Status.ACKNOWLEDGED)


def require_undecided(conflict: Conflict) -> None:
    if not conflict.is_undecided:
        reason = f" ({conflict.status.value}): {conflict.reason}" if conflict.reason else ""
        raise UsageError(f"conflict {conflict.id.hex()} is already closed{reason}")


def changes_for(context: Context, tx: Tx, conflict: Conflict, wanted: dict[str, Cell] | None) -> list[LocalChange]:
    """Return the writes that make the wanted cells current, with the rest of the row if a delete took it."""
    entry = context.tables.numbered(tx, conflict.table_no)
    key: Any = cbor.decode_untrusted(conflict.key_bytes)
    state = row_states.get(tx, conflict.table_no, conflict.key_bytes) or RowState()
    if wanted is None:  # the delete was chosen
        return [LocalChange(entry.schema, entry.name, key, None)] if state.exists else []
    _, table = require_table(context, tx, entry.schema, entry.name)
    # The row is deleted, or a delete has cleared columns that were not written again.
    if not (state.exists and whole_rows.is_whole(state, table.columns)):
        row = {**_undeleted(tx, entry, table, key), **wanted}
        incomplete = whole_rows.WholeRows(tx, entry, table).is_incomplete(conflict.key_bytes, state)
        # The row may have been inserted again, and then only undoing the delete brings its cleared cells back.
        undoes_delete = conflict.column is None and state.cleared(row)
        if incomplete or not state.exists or undoes_delete:
            values = DeletedValues(tx, entry, log_sums(context, tx))
            _check_restorable(values, conflict, state, lacks_columns=bool(table.columns.keys() - row.keys()))
            parts = payloads(row, len(conflict.key_bytes))  # the row may not fit in one event
            first, *rest = (LocalChange(entry.schema, entry.name, key, part) for part in parts)
            # `insert_over` may add a delete first, so that peers take the writes for a new row.
            return [*insert_over(context, table, state, first), *rest]
    current = lookup_values(tx, context.sites, {name: rank for name, rank in state.columns.items() if name in wanted})
    if all(name in current and same_value(current[name], value) for name, value in wanted.items()):
        return []
    return [LocalChange(entry.schema, entry.name, key, wanted)]


def _check_restorable(values: DeletedValues, conflict: Conflict, state: RowState, *, lacks_columns: bool) -> None:
    """Raise UsageError if this device may lack some of the deleted row's values."""
    key, tombstone = conflict.key_bytes, state.tombstone
    if tombstone is not None and not values.are_known(key, tombstone, lacks_columns=lacks_columns):
        raise UsageError(
            "this device may lack some of the deleted row's values: try again once it is up to date, resolve the "
            "conflict on the device that edited it or deleted it, or write the row and choose `current`"
        )


def _undeleted(tx: Tx, entry: TableEntry, table: ReplicatedTable, key: Mapping[str, Any]) -> dict[str, Cell]:
    """Return a row's cells as if it had not been deleted.

    The table's current cells override those from the log, which may no longer have their events.
    """
    key_bytes = cbor.encode(dict(key))
    cells = whole_rows.undeleted(whole_rows.history(tx, table.no, key_bytes), table)
    row = queries.Table(tx, entry.schema, entry.name).get(key)
    if row is not None:
        cells.update({name: value for name, value in row.columns.items() if name not in row.cleared})
    return cells
