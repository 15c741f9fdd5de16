"""Creating tables in an attached app's database to match the node's."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from meshnode.api.views.apps import ColumnShape, TableShape
from meshnode.errors import RegistrationError
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.tables import queries, renames, row_states, search_index
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.eligibility import open_replicated_table, table_exists
from meshnode.store.tables.renames import Rename

SCHEMA: Final = "main"  # regardless of the schema on the node


def entry_of(tx: Tx, name: str) -> TableEntry:
    return TableNumbers().entry(tx, SCHEMA, name)


def is_intact(tx: Tx, name: str) -> bool:
    """Return whether the table is still usable; the app may have altered or dropped it."""
    entry = entry_of(tx, name)
    return entry.registered and isinstance(open_replicated_table(tx, entry), ReplicatedTable)


def sync_tables(tx: Tx, known: Mapping[str, TableShape], shapes: Iterable[TableShape]) -> bool:
    """Create, extend or recreate tables to match. Return whether an existing table now needs a snapshot.

    `known` has the definitions that the app's database has now, and `shapes` the node's. Raises RegistrationError if
    the app has its own table of the same name.
    """
    needs_snapshot = False
    for shape in shapes:
        before = known.get(shape.name)
        if before == shape:
            continue
        needs_snapshot = needs_snapshot or before is not None
        aliases = [Rename(*pair) for pair in shape.aliases.items()]
        renames.write(tx, _number_of(tx, shape.name), aliases)
        if before is not None and _keeps_columns(before, shape):
            for old, new in zip(before.columns, shape.columns, strict=False):
                if old.name != new.name:
                    _rename_column(tx, shape.name, old.name, new.name)
            for column in shape.columns[len(before.columns) :]:
                tx.execute(f"ALTER TABLE main.{quote(shape.name)} ADD COLUMN {_declared(column)}")
        else:
            _recreate(tx, shape)
            # Dropping the table also dropped the triggers of its full-text index, if it has one.
            search_index.rebuild(tx, queries.Table(tx, SCHEMA, shape.name).destination)
    return needs_snapshot


def _number_of(tx: Tx, name: str) -> int:
    return TableNumbers().number(tx, entry_of(tx, name))


def _rename_column(tx: Tx, table: str, old: str, new: str) -> None:
    tx.execute(f"ALTER TABLE main.{quote(table)} RENAME COLUMN {quote(old)} TO {quote(new)}")
    row_states.rename_column(tx, _number_of(tx, table), old, new)


def _recreate(tx: Tx, shape: TableShape) -> None:
    """Create an empty table in place of any earlier copy. Raises RegistrationError if the app uses the name."""
    entry = entry_of(tx, shape.name)
    if entry.registered:
        tx.execute(f"DROP TABLE IF EXISTS main.{quote(shape.name)}")
        tx.execute("DELETE FROM meshnode_rows WHERE table_no = ?", (entry.no,))
    elif table_exists(tx, shape.name):
        raise RegistrationError(
            f"the app's database has a table {shape.name!r} of its own with the same name as a replicated table; "
            "rename it or attach another database"
        )
    parts = [*(f"{_declared(each)} NOT NULL" for each in shape.key), *map(_declared, shape.columns)]
    parts.append(f"PRIMARY KEY ({', '.join(quote(each.name) for each in shape.key)})")
    options = ["STRICT"] if shape.strict else []
    if len(shape.key) == 1 and shape.key[0].type == "INTEGER" and not shape.rowid_key:
        options.append("WITHOUT ROWID")  # a rowid key would accept only integers
    tx.execute(f"CREATE TABLE main.{quote(shape.name)} ({', '.join(parts)}) {', '.join(options)}")
    numbers = TableNumbers()
    # The keys come from the node, so SQLite never assigns one here.
    numbers.mark_registered(tx, numbers.entry(tx, SCHEMA, shape.name), own_numbers=True)


def _keeps_columns(before: TableShape, now: TableShape) -> bool:
    """Return whether columns were only renamed or appended, so that ALTER TABLE is enough."""
    same = (before.key, before.strict, before.rowid_key) == (now.key, now.strict, now.rowid_key)
    kept = [ColumnShape(name=now.aliases.get(each.name, each.name), type=each.type) for each in before.columns]
    return same and now.columns[: len(kept)] == kept


def _declared(column: ColumnShape) -> str:
    return f"{quote(column.name)} {column.type}"
