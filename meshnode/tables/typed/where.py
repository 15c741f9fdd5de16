"""The conditions and keys with which callers select the rows of a table."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from meshnode.api.views.common import Key
from meshnode.errors import RowError, UsageError
from meshnode.model.event import Scalar
from meshnode.model.tokens import is_internal
from meshnode.store.tables.conversion import convert
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.tables.typed.decimal_sql import mark_parameters
from meshnode.tables.typed.field_types import format_value, to_column_value
from meshnode.tables.typed.row_types import RowType


class Where:
    """A SQL condition on a table's columns, such as `Where("due < ? AND NOT done", now)`.

    Pass values as parameters, which are converted like column values. The SQL runs as written, so never format
    untrusted text into it. Columns have the values that the row type reads: an unwritten one has its field's default,
    and a Decimal compares as a number. Comparing a date with a time raises UsageError.
    """

    __slots__ = ("_given", "parameters", "sql")

    def __init__(self, sql: str, *parameters: Any) -> None:
        if not isinstance(sql, str):
            raise UsageError(f'a condition must be a SQL string, as in Where("due < ?", now), not {sql!r}')
        try:
            self.parameters: tuple[Scalar, ...] = tuple(map(to_column_value, parameters))
        except ValueError as error:
            raise UsageError(f"invalid parameter for the condition {sql!r}: {error}") from error
        self.sql = sql
        self._given = parameters

    def __repr__(self) -> str:
        return f"Where({', '.join(map(repr, (self.sql, *self.parameters)))})"


class Condition(NamedTuple):
    """A condition ready to run. An empty one matches every row."""

    row_type: RowType[Any]
    sql: str = ""
    parameters: Sequence[Scalar] = ()
    columns: Sequence[str] = ()  # must exist in the table; if there are any, each is compared with one parameter
    given: Sequence[Any] = ()  # the parameters before their conversion

    def parameters_for(self, table: ReplicatedTable) -> Sequence[Scalar]:
        """Return the parameters, converted as they would be if they were written to their columns."""
        if not self.columns:
            return self.parameters
        found = (table.columns.get(table.current_name(name)) for name in self.columns)
        pairs = zip(self.parameters, found, strict=True)
        return [convert(value, column.affinity) if column else value for value, column in pairs]


def condition_of(where: Where | Mapping[str, Any] | None, row_type: RowType[Any]) -> Condition:
    """Convert a `where` argument. Raises RowError for an invalid column value."""
    if where is None:
        return Condition(row_type)
    if isinstance(where, Where):
        return Condition(row_type, mark_parameters(where.sql, where._given), where.parameters, given=where._given)
    if not isinstance(where, Mapping):
        raise UsageError(f"`where` must be a mapping of columns to values or a Where(…), not {where!r}")
    values = {name: None if value is None else row_type.value(name, value) for name, value in where.items()}
    sql = " AND ".join(f"{quote(name)} IS ?" for name in values)
    return Condition(row_type, sql, tuple(values.values()), tuple(values), tuple(where.values()))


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
