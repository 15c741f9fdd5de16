"""Convert the keys that callers give to the values of a table's key columns."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from meshnode.api.views.common import Key
from meshnode.errors import RowError, UsageError
from meshnode.features.tables.field_types import format_value, to_column_value
from meshnode.model.event import Scalar
from meshnode.model.tokens import is_internal
from meshnode.store.tables.definition import ReplicatedTable


def stored_key(table: str, key: Key) -> Scalar | dict[str, Scalar]:
    """Convert a key's values, such as UUIDs, to column values. Raises RowError."""
    if type(key) is str and key.isascii():  # the common case
        return key
    if key is None:
        raise RowError(table, "", "a key cannot be None")
    try:
        if isinstance(key, Mapping):
            return {name: to_column_value(value) for name, value in key.items()}
        return to_column_value(key)
    except ValueError as error:
        raise RowError(table, "", f"invalid key {format_value(key)}: {error}") from error


def named_key(destination: ReplicatedTable, key: Key) -> dict[str, Any]:
    """Return the key as a mapping. Raises UsageError if a composite key is given as a single value."""
    if isinstance(key, Mapping):
        return dict(key)
    # Callers do not give the internal key columns, which the protocol adds.
    names = [column.name for column in destination.key if not is_internal(column.name)]
    if len(names) > 1:
        raise UsageError(
            f"table {destination.text!r} has a composite key ({', '.join(names)}); pass a mapping of its columns, such "
            f"as {{{', '.join(f'{name!r}: …' for name in names)}}}"
        )
    return {names[0]: key}
