"""Let the first `table add` on a device succeed although the table has already arrived from a peer (profile §21)."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.schema import alter, registry
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import RegistrationError
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import origins
from meshnode.store.tables.affinity import affinity_of
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.table_writer import is_row_level


def claim(context: Context, tx: Tx, spec: TableSpec) -> None:
    """Give an automatically created table the spec's columns and types. Its other columns and its rows stay.

    It then no longer counts as automatic. Does nothing for any other table.
    A different key is left for `register` to refuse.
    """
    entry = context.tables.named(tx, spec.schema, spec.name)
    table_origins = origins.read(tx)
    if entry.no not in table_origins or not table_origins[entry.no].automatic:
        return
    origins.write(tx, table_origins | {entry.no: replace(table_origins[entry.no], automatic=False)})
    table = context.destination(tx, entry)
    if table is None or entry.no in context.adopted or not _has_key(table, spec.key):
        return
    registry.check_spec(spec)
    types = {**spec.key, **spec.columns}
    present = (*table.key, *table.columns.values())
    if any(types.get(each.name, each.declared).upper() != each.declared.upper() for each in present):
        _retype(context, tx, table, spec)
    for name, declared in spec.columns.items():
        if name not in table.columns and name not in table.aliases:
            alter.add_column(context, tx, entry, name, declared)


def _has_key(table: ReplicatedTable, key: Mapping[str, str]) -> bool:
    """Return whether the table's primary key has the names and affinities of `key`, which maps names to SQL types."""
    wanted = {name: affinity_of(declared, strict=False) for name, declared in key.items()}
    return wanted == {column.name: column.affinity for column in table.key}


def _retype(context: Context, tx: Tx, table: ReplicatedTable, spec: TableSpec) -> None:
    """Recreate the table with the spec's types. The retyped columns are then filled from the log again."""
    key = {column.name: spec.key[column.name] for column in table.key}
    columns = {name: spec.columns.get(name, column.declared) for name, column in table.columns.items()}
    # Dropping the table also drops its indexes and triggers, so they are created again.
    query = "SELECT sql FROM main.sqlite_master WHERE tbl_name = ? COLLATE NOCASE AND type <> 'table' AND sql NOT NULL"
    dependents = [sql for (sql,) in tx.execute(query, (table.text,)).fetchall()]
    names = ", ".join(map(quote, (*key, *columns)))
    statements = (
        f"CREATE TABLE main.meshnode_copy AS SELECT {names} FROM {table.quoted}",  # noqa: S608
        f"DROP TABLE {table.quoted}",
        registry.create_sql(TableSpec(spec.schema, spec.name, key, columns)),
        f"INSERT INTO {table.quoted} SELECT * FROM main.meshnode_copy",  # noqa: S608
        "DROP TABLE main.meshnode_copy",
    )
    try:
        for statement in (*statements, *dependents):
            tx.execute(statement)
    except context.env.sqlite.Error as error:
        if not is_row_level(error):  # a fault of the database, such as a full disk, and not of the statement
            raise
        raise RegistrationError(f"SQLite cannot change the column types of table {table.text!r}: {error}") from error
    # Drop the cached definitions, so that `refresh` sees the new types and refills those columns.
    context.schema.definitions.clear()
    registry.refresh(context, tx)
