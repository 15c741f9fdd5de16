"""Mark a write to a deleted key as an insert, so that no device takes it for an offline edit (protocol §5.10).

If a write follows another device's delete and sets only some columns, peers assume that it missed the delete. Signing a
delete of its own first shows that the writer means a new row.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import API_VIEW, LocalChange
from meshnode.engine.apply.local_writes import require_table
from meshnode.engine.core.context import Context
from meshnode.merge.heads import KEY_ONLY
from meshnode.merge.rows import RowState
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.whole_rows import needs_delete_first


def insert_over(context: Context, table: ReplicatedTable, state: RowState, change: LocalChange) -> list[LocalChange]:
    """Return `change`, preceded by a delete if peers would otherwise take it for an edit of the deleted row."""
    if _writes_every_column(table, change) or not needs_delete_first(state, context.site):
        return [change]
    return [LocalChange(change.schema, change.table, change.key, None, missing_ok=True), change]


def api_insert_over(
    context: Context, table: ReplicatedTable, state: RowState, change: LocalChange
) -> list[LocalChange]:
    """Do the same for a caller of the API, who cannot have seen the conflicts in columns that this device lacks."""
    *deletes, insert = insert_over(context, table, state, change)
    view = replace(API_VIEW, read={*table.columns, KEY_ONLY})
    return [*(replace(each, view=view) for each in deletes), insert]


def marking_inserts(context: Context, tx: Tx, changes: Sequence[LocalChange]) -> Iterator[LocalChange]:
    """Yield changes to one table, applying `api_insert_over` to the first write to each deleted row."""
    _, table = require_table(context, tx, changes[0].schema, changes[0].table)
    if all(_writes_every_column(table, each) for each in changes):
        yield from changes
        return
    # An invalid key matches no state here, and is reported when it is written.
    keys = [cbor.encode(dict(each.key)) if table.resolves(each.key) else b"" for each in changes]
    states = row_states.load(tx, table.no, keys)
    for key, change in zip(keys, changes, strict=True):
        state, _ = states.pop(key, (None, None))
        if state is None or state.exists or change.columns is None:  # a new or live row, a repeated key, or a delete
            yield change
        else:
            yield from api_insert_over(context, table, state, change)


def _writes_every_column(table: ReplicatedTable, change: LocalChange) -> bool:
    """Return whether the change leaves nothing of the old row, and so needs no delete first."""
    return table.columns.keys() <= (change.columns or {}).keys()
