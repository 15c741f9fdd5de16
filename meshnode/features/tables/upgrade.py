"""Compare a row type with the table that another version of the application created."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from meshnode.errors import RegistrationError, UsageError
from meshnode.features.tables.row_types import SHARED_COLUMN, RowType
from meshnode.model.tokens import is_internal
from meshnode.store.tables.affinity import affinity_of
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.renames import latest_names


def check_renamed(row_type: RowType[Any], renamed: Mapping[str, str]) -> None:
    """Raise UsageError unless each rename leads from a name that is no longer a field to one that is."""
    name, fields = row_type.python.__name__, {field.column for field in row_type.fields}
    # Chains are followed to their end, so with a -> b -> c only `c` must be a field.
    for old, new in latest_names(renamed).items():
        if old in fields:
            raise UsageError(f"`renamed` maps former names to new ones, but {old!r} is still a field of {name}")
        if new not in fields:
            raise UsageError(f"`renamed` maps {old!r} to {new!r}, which is not a field of {name}")


def missing_columns(
    row_type: RowType[Any], key: Sequence[str], table: ReplicatedTable, renamed: Mapping[str, str]
) -> dict[str, str]:
    """Return the columns to add, with their types. Raises RegistrationError, naming the field, if more is needed."""
    name = row_type.python.__name__
    table_key = [column.name for column in table.key if not is_internal(column.name)]
    if set(key) != set(table_key):
        raise RegistrationError(
            f"table {table.text!r} has the key {table_key}, not {list(key)}; a key cannot change, so use a new table"
        )
    declared = {column.name: column.declared for column in (*table.key, *table.columns.values())}
    latest = latest_names(renamed)
    missing = {}
    taken = set()  # the columns that earlier fields use
    for field in row_type.fields:
        former_names = [old for old, new in latest.items() if new == field.column]
        candidates = map(table.current_name, (field.column, *former_names))
        column = next((each for each in candidates if each in declared), None)
        problem = ""
        if column is None and field.required:
            problem = "it is new, so existing rows have no value for it; give it a default or make it optional"
        elif column is None:
            missing[field.column] = field.kind.sql
        elif column in taken:
            # One field has the column's former name, and another its current one.
            problem = SHARED_COLUMN
        elif affinity_of(declared_type := declared[column], strict=False).value != field.kind.sql:
            problem = (
                f"{field.kind.name} needs a {field.kind.sql} column, but the column is {declared_type or 'untyped'}; "
                "keep the field's type, or add a field with another name"
            )
        if problem:
            raise RegistrationError(f"field {field.name!r} of {name} does not fit table {table.text!r}: {problem}")
        taken.add(column)
    return missing
