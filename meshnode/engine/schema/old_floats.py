"""Rewrite, once, the floats that releases up to 0.4.0 had SQLite 3.53 or later store as text with 17 digits."""

from contextlib import suppress
from typing import Final

from meshnode.codec import cbor
from meshnode.engine.apply.rematerialize import Rematerializer, RowUpdate
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.conversion import float_text, sqlite_may_store
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.value_lookup import lookup_values

_DONE: Final = "floats_converted"  # the meta key
_LONG_FLOAT: Final = "length({0}) BETWEEN 17 AND 24 AND {0} GLOB '*.*' AND {0} NOT GLOB '*[^0-9.e+-]*'"


def convert_once(context: Context, tx: Tx) -> None:
    """Convert the cells whose events are in the log. Adopted tables are left, since a file may have shown the text."""
    if meta.read(tx, _DONE) is not None:
        return
    for entry in context.tables.registered(tx):
        table = context.destination(tx, entry)
        if table is not None and table.no not in context.adopted:
            for name in (name for name, column in table.columns.items() if column.affinity is Affinity.TEXT):
                with suppress(CorruptStateError):  # `check` reports it
                    _convert_column(context, tx, entry, table, name)
    meta.write(tx, _DONE, 1)


def _convert_column(context: Context, tx: Tx, entry: TableEntry, table: ReplicatedTable, name: str) -> None:
    key_names = [column.name for column in table.key]
    selected = ", ".join(map(quote, (name, *key_names)))
    found = tx.execute(f"SELECT {selected} FROM {table.quoted} WHERE {_LONG_FLOAT.format(quote(name))}").fetchall()  # noqa: S608
    writer = Rematerializer(context, tx, entry, table, anew=True)
    for text, *values in found:
        if not all(type(value) in (int, str, bytes) for value in values):  # a row that plain SQL inserted
            continue
        key_bytes = cbor.encode(dict(zip(key_names, values, strict=True)))
        state, reason = row_states.load(tx, table.no, [key_bytes]).get(key_bytes, (None, None))
        if state is None or reason is not None or name not in state.columns:
            continue
        value = lookup_values(tx, context.sites, {name: state.columns[name]}).get(name)
        if type(value) is float and text != float_text(value) and sqlite_may_store(value, Affinity.TEXT, text):
            writer.write([RowUpdate(key_bytes, tuple(values), state, None, state, {name: value})])
