"""Compare a row type with the table that another version of the application created."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from meshnode.api.views.common import TableView
from meshnode.errors import RegistrationError
from meshnode.features.tables.row_types import RowType
from meshnode.store.tables.affinity import affinity_of


def missing_columns(row_type: RowType[Any], key: Sequence[str], table: TableView) -> dict[str, str]:
    """Return the columns to add, with their types. Raises RegistrationError, naming the field, if more is needed."""
    name, table_key = row_type.python.__name__, [column.name for column in table.key]
    if set(key) != set(table_key):
        raise RegistrationError(
            f"table {table.table!r} has the key {table_key}, not {list(key)}; a key cannot change, so use a new table"
        )
    declared = {column.name: column.type for column in (*table.key, *table.columns)}
    renamed = {old: column.name for column in table.columns for old in column.former_names}
    missing = {}
    for field in row_type.fields:
        found, problem = declared.get(field.column), ""
        if found is None and field.column in renamed:
            problem = f"its column was renamed to {renamed[field.column]!r}"
        elif found is None and field.required:
            problem = "it is new, so existing rows have no value for it; give it a default or make it optional"
        elif found is None:
            missing[field.column] = field.kind.sql
        elif affinity_of(found, strict=False).value != field.kind.sql:
            problem = (
                f"{field.kind.name} needs a {field.kind.sql} column, but the column is {found or 'untyped'}; "
                "keep the field's type, or add a field with another name"
            )
        if problem:
            raise RegistrationError(f"field {field.name!r} of {name} does not fit table {table.table!r}: {problem}")
    return missing
