"""Describe a local table as a definition, and compare definitions (profile §21)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshnode.model.schema_records import ColumnDefinition, TableDefinition, is_type_name
from meshnode.model.tokens import is_internal, plain_name, token_column
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.affinity import Affinity, affinity_of
from meshnode.store.tables.definition import Column, ReplicatedTable

_GENERATED_END: Final = '")) WITHOUT ROWID'  # how the node's own CREATE TABLE statements end


def are_compatible(definitions: Iterable[TableDefinition]) -> bool:
    """Return whether the definitions have one key, and give each column one spelling and one affinity."""
    keys: set[frozenset[str]] = set()
    columns: dict[str, tuple[str, Affinity]] = {}
    for definition in definitions:
        keys.add(frozenset(column.name for column in definition.key))
        for column in (*definition.key, *definition.columns):
            described = column.name, affinity(column)
            if columns.setdefault(column.name.lower(), described) != described:
                return False
    return len(keys) <= 1


def has_usable_key(definition: TableDefinition) -> bool:
    """Return whether a member's definition uses the reserved key columns correctly (profile §5.10).

    A table named `t:meshnode-token` must end its key with a token column, such as `id:meshnode-token`, which tells
    apart rows that got the same id. No other table may have an internal key column.
    """
    names, plain = [column.name for column in definition.key], plain_name(definition.table)
    if plain == definition.table:
        return not any(map(is_internal, names))
    has_token = len(names) > 1 and names[-1] == token_column(names[:-1])
    has_one_suffix = plain != "" and plain == plain_name(plain)
    return has_one_suffix and has_token and not any(map(is_internal, names[:-1]))


def affinity(column: ColumnDefinition) -> Affinity:
    """Return the affinity that a column's type gives it in an ordinary table."""
    return affinity_of(column.type, strict=False)


def definition_of(tx: Tx, entry: TableEntry, table: ReplicatedTable) -> TableDefinition:
    # A CREATE TABLE statement that does not end like the node's own was written by the application (`by_sql`).
    query = "SELECT substr(sql, -?) IS NOT ? FROM main.sqlite_master WHERE type = 'table' AND name = ?"
    (by_sql,) = tx.execute(query, (len(_GENERATED_END), _GENERATED_END, table.text)).fetchone()
    key, columns = tuple(map(_column, table.key)), tuple(map(_column, table.columns.values()))
    return TableDefinition(entry.schema, entry.name, key, columns, by_sql=bool(by_sql))


def _column(column: Column) -> ColumnDefinition:
    """Use the declared type if it gives an ordinary table the same affinity, and otherwise the affinity's name."""
    portable = is_type_name(column.declared) and affinity_of(column.declared, strict=False) is column.affinity
    return ColumnDefinition(column.name, column.declared if portable else column.affinity.value, column.former_names)
