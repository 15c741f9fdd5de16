"""Preserve rows that one device deleted while another edited them (protocol §5.10, §10.5).

The cells that the edit left alone are only in the log, below the tombstone, and a merge discards that part of the log.
"""

from collections.abc import Iterator, Sequence

from meshnode.engine.apply.rebuild import key_values
from meshnode.engine.apply.rematerialize import Rematerializer, RowUpdate
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.event import Cell, Event
from meshnode.model.formatting import key_text
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states, whole_rows
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.queries import key_of


def check_restorable(context: Context, tx: Tx) -> None:
    """Raise UsageError if a row was edited after a concurrent delete, and its other values have left the log."""
    for entry, table in _tables(context, tx):
        _restorations(tx, entry, table)  # called only for its error


def restore_incomplete(context: Context, tx: Tx) -> None:
    """Give each row that was edited after a concurrent delete its other cells back.

    After the merge, both events have one author, so the edited cells alone would look like a deliberate new row.
    """
    for entry, table in _tables(context, tx):
        if updates := _restorations(tx, entry, table):
            Rematerializer(context, tx, entry, table).write(updates)


def cells_before_delete(context: Context, tx: Tx, conflicts: Sequence[Conflict]) -> dict[bytes, dict[str, Cell]]:
    """Return the cells of the deleted row, by conflict id, for each conflict between a delete and an edit."""
    cells = {}
    for entry, table in _tables(context, tx):
        # A conflict with a delete concerns the whole row, and so has no column.
        wanted = [each for each in conflicts if each.table_no == entry.no and each.column is None]
        histories = dict(whole_rows.histories(tx, table.no, {each.key_bytes for each in wanted}))
        cells.update({each.id: whole_rows.undeleted(histories[each.key_bytes], table) for each in wanted})
    return cells


def _tables(context: Context, tx: Tx) -> Iterator[tuple[TableEntry, ReplicatedTable]]:
    for entry in context.tables.known(tx):
        if (table := context.destination(tx, entry)) is not None:
            yield entry, table


def _restorations(tx: Tx, entry: TableEntry, table: ReplicatedTable) -> list[RowUpdate]:
    """Return the updates that restore rows of which only an edit is left. Raises UsageError if the rest is gone."""
    rows = whole_rows.WholeRows(tx, entry, table)
    states = {key: state for key, state in row_states.resurrected(tx, table.no) if rows.is_incomplete(key, state)}
    updates = []
    for key_bytes, events in whole_rows.histories(tx, table.no, list(states)):
        if (key := key_values(table, key_bytes)) is None:
            continue  # written under an earlier primary key
        restored = _undelete(table, states[key_bytes], events)
        if restored is None:
            raise UsageError(
                f"row {key_text(key_of(key_bytes))} of table {entry.text!r} was edited while another device deleted "
                "it, and its other values are no longer in the log: delete the row or write it again, then merge"
            )
        updates.append(RowUpdate(key_bytes, key, states[key_bytes], None, restored.state, restored.values))
    return updates


def _undelete(table: ReplicatedTable, state: RowState, events: Sequence[Event]) -> RowMerge | None:
    """Add the cells from before the delete to a row, at their own ranks. Return None if the log has none."""
    assert state.tombstone is not None
    earlier = [each for each in events if each.rank < state.tombstone]
    # Without the tombstone, so that older writes apply.
    restored = RowMerge(RowState(None, state.upsert, state.columns.copy()))
    wanted = whole_rows.undeleted(earlier, table).keys()
    for event in earlier:
        cells = table.accepted(event.columns or {})
        restored.upsert(event.rank, {name: value for name, value in cells.items() if name in wanted})
    return restored if wanted else None
