"""Conditions on the rows of a table."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from meshnode.errors import UsageError
from meshnode.features.tables.field_types import to_column_value
from meshnode.features.tables.row_types import RowType
from meshnode.model.event import Scalar
from meshnode.store.tables.definition import quote


class Where:
    """A SQL condition on a table's columns, such as `Where("due < ? AND NOT done", now)`.

    Pass values as parameters, which are converted like column values. The SQL runs as written, so never format
    untrusted text into it. Columns have the values that the row type reads: an unwritten one has its field's default,
    and a Decimal compares as a number.
    """

    __slots__ = ("parameters", "sql")

    def __init__(self, sql: str, *parameters: Any) -> None:
        if not isinstance(sql, str):
            raise UsageError(f'a condition must be a SQL string, as in Where("due < ?", now), not {sql!r}')
        try:
            self.parameters: tuple[Scalar, ...] = tuple(map(to_column_value, parameters))
        except ValueError as error:
            raise UsageError(f"invalid parameter for the condition {sql!r}: {error}") from error
        self.sql = sql

    def __repr__(self) -> str:
        return f"Where({', '.join(map(repr, (self.sql, *self.parameters)))})"


class Condition(NamedTuple):
    """A condition ready to run. An empty one matches every row."""

    row_type: RowType[Any]
    sql: str = ""
    parameters: Sequence[Scalar] = ()
    columns: Sequence[str] = ()  # must exist in the table


def condition_of(where: Where | Mapping[str, Any] | None, row_type: RowType[Any]) -> Condition:
    """Convert a `where` argument. Raises RowError for an invalid column value."""
    if where is None:
        return Condition(row_type)
    if isinstance(where, Where):
        return Condition(row_type, where.sql, where.parameters)
    if not isinstance(where, Mapping):
        raise UsageError(f"`where` must be a mapping of columns to values or a Where(…), not {where!r}")
    values = {name: None if value is None else row_type.value(name, value) for name, value in where.items()}
    sql = " AND ".join(f"{quote(name)} IS ?" for name in values)
    return Condition(row_type, sql, tuple(values.values()), tuple(values))
