"""Describe a local table as a definition (profile §21)."""

from __future__ import annotations

from typing import Final

from meshnode.model.schema_records import ColumnDefinition, TableDefinition, is_type_name
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.affinity import affinity_of
from meshnode.store.tables.definition import Column, ReplicatedTable

_GENERATED_END: Final = '")) WITHOUT ROWID'  # how the node's own CREATE TABLE statements end


def definition_of(tx: Tx, entry: TableEntry, table: ReplicatedTable) -> TableDefinition:
    """Return the definition of a registered table that is not adopted."""
    query = "SELECT substr(sql, -?) IS NOT ? FROM main.sqlite_master WHERE type = 'table' AND name = ?"
    (by_sql,) = tx.execute(query, (len(_GENERATED_END), _GENERATED_END, table.text)).fetchone()
    key, columns = tuple(map(_column, table.key)), tuple(map(_column, table.columns.values()))
    return TableDefinition(entry.schema, entry.name, key, columns, by_sql=bool(by_sql))


def _column(column: Column) -> ColumnDefinition:
    """Use the declared type if it gives an ordinary table the same affinity, and otherwise the affinity's name."""
    portable = is_type_name(column.declared) and affinity_of(column.declared, strict=False) is column.affinity
    return ColumnDefinition(column.name, column.declared if portable else column.affinity.value, column.former_names)
