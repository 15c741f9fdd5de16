"""Refuse a write through the node that would leave out an application's trigger.

Such a write goes to the store, and a checkout runs no trigger step that writes synced rows. If a trigger adds each
entry to a balance, the balance would miss this one. The members publish which writes fire such triggers, so that a
device without the file refuses them too.
"""

from collections.abc import Collection, Iterable

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.errors import CorruptStateError, UsageError
from meshnode.model.conflict import same_value
from meshnode.model.formatting import quoted
from meshnode.model.schema_records import Firing
from meshnode.model.tokens import plain_name
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries


class _Firings(Cache):
    def __init__(self) -> None:
        self.generation = -1
        self.by_table: dict[tuple[str, str], list[Firing]] = {}


def firings_of(tx: Tx, schema: str, table: str) -> list[Firing]:
    """Return what fires a table's triggers in each member's file, if those write synced rows."""
    try:
        definitions = schema_records.definitions_of(tx, schema, table)
    except CorruptStateError:
        if tx.adopted:
            raise
        return []  # `check` reports it; it must not stop the writes of a node that has only its own tables
    files = (each.file for each in definitions if not each.removed)
    return [file.firing for file in files if file and file.firing]


def refusal(table: str, firing: Firing) -> UsageError:
    written = ", ".join(map(quoted, firing.tables))
    return UsageError(
        f"this change to table {quoted(plain_name(table))} needs the application's triggers that write to {written}, "
        "and the node does not run those: make it in the application, or with SQL on its file"
    )


def check(context: Context, tx: Tx, changes: Iterable[LocalChange], *, besides: Collection[str] = ()) -> None:
    """Raise UsageError if a change would fire a trigger that writes synced rows, in other tables than `besides`."""
    known, generation = context.cache(_Firings), schema_records.generation(tx)
    if known.generation != generation:
        known.generation, known.by_table = generation, {}
    tables: dict[tuple[str, str], queries.Table] = {}
    for change in changes:
        name = change.schema, change.table
        if name not in known.by_table:
            known.by_table[name] = firings_of(tx, *name)
        for firing in known.by_table[name]:
            if name not in tables:
                tables[name] = queries.Table(tx, *name)
            if set(firing.tables).difference(besides) and _fires(tables[name], change, firing):
                raise refusal(change.table, firing)


def _fires(table: queries.Table, change: LocalChange, firing: Firing) -> bool:
    stored = table.find(change.key)
    row = stored.row if stored and stored.row and not stored.row.incomplete else None
    if change.columns is None:
        return row is not None and firing.on_delete
    # An edit of a row that has been deleted since it was read inserts nothing. It becomes a conflict.
    if row is None and not (change.view and change.view.stale):
        return firing.on_insert
    current = row.columns if row else {}
    changed = (name for name, value in change.columns.items() if not same_value(current.get(name), value))
    return firing.is_fired_by_update(changed)
