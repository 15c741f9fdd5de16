"""Filtering, counting and paging the rows of a table."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from meshnode.api.views.common import RowView
from meshnode.errors import RowError, UsageError
from meshnode.features.tables.field_types import to_column_value
from meshnode.features.tables.row_types import RowType
from meshnode.model.event import Scalar
from meshnode.runtime.row_queries import row_view
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries
from meshnode.store.tables.definition import ReplicatedTable, quote

_ERROR, _RANGE, _MISUSE = 1, 25, 21  # SQLite result codes that blame the statement, not the database
_PAGE: Final = 256  # rows read at a time


class Where:
    """A SQL condition on a table's columns, such as `Where("due < ? AND NOT done", now)`.

    Pass values as parameters, which are converted like column values. The SQL runs as written, so never format
    untrusted text into it. A column that has never been written reads as null or as its SQL default.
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

    sql: str = ""
    parameters: Sequence[Scalar] = ()
    columns: Sequence[str] = ()  # must exist in the table


EVERY_ROW: Final = Condition()


class RowPage(NamedTuple):
    """Rows in key order, and the key to resume after (None on the last page)."""

    rows: list[RowView]
    after: tuple[Scalar, ...] | None


def condition_of(where: Where | Mapping[str, Any] | None, row_type: RowType[Any]) -> Condition:
    """Convert a `where` argument. Raises RowError for an invalid column value."""
    if where is None:
        return EVERY_ROW
    if isinstance(where, Where):
        return Condition(where.sql, where.parameters)
    if not isinstance(where, Mapping):
        raise UsageError(f"`where` must be a mapping of columns to values or a Where(…), not {where!r}")
    values = {name: None if value is None else row_type.value(name, value) for name, value in where.items()}
    return Condition(" AND ".join(f"{quote(name)} IS ?" for name in values), tuple(values.values()), tuple(values))


def check_columns(destination: ReplicatedTable, condition: Condition) -> None:
    """Raise RowError if the condition names an unknown column."""
    unknown = [each for each in condition.columns if each not in destination.columns.keys() | destination.key_names]
    if unknown:
        raise RowError(destination.text, unknown[0], "the table has no such column")


def matching_keys(tx: Tx, destination: ReplicatedTable, condition: Condition) -> list[dict[str, Any]]:
    """Return the keys of all matching SQL rows. Raises UsageError for an invalid condition."""
    check_columns(destination, condition)
    names = [column.name for column in destination.key]
    return [dict(zip(names, values, strict=True)) for values in _keys(tx, destination, condition, None, most=-1)]


def row_count(tx: Tx, row_type: RowType[Any], name: tuple[str, str], condition: Condition) -> int:
    """Count the matching SQL rows. Raises UsageError for an invalid condition."""
    destination = queries.Table(tx, *name).destination
    row_type.check(destination)
    check_columns(destination, condition)
    where = f" WHERE ({condition.sql}\n)" if condition.sql else ""  # the condition may end in a comment
    sql = f"SELECT count(*) FROM {destination.quoted}{where}"  # noqa: S608
    ((count,),) = _select(tx, destination, condition, sql, condition.parameters)
    return int(count)


def row_page(
    tx: Tx, row_type: RowType[Any], name: tuple[str, str], condition: Condition, after: tuple[Scalar, ...] | None
) -> RowPage:
    """Return the next page of matching live rows. Raises UsageError for an invalid condition."""
    table = queries.Table(tx, *name)
    destination = table.destination
    row_type.check(destination)
    check_columns(destination, condition)
    names = [column.name for column in destination.key]
    found = _keys(tx, destination, condition, after)
    rows = []
    for values in found:
        key: dict[str, Any] = dict(zip(names, values, strict=True))
        row = table.get(key) if destination.resolves(key) else None  # skips unreplicated rows inserted by plain SQL
        if row is not None:
            rows.append(row_view(row))
    return RowPage(rows, found[-1] if len(found) == _PAGE else None)


def _keys(
    tx: Tx, destination: ReplicatedTable, condition: Condition, after: tuple[Scalar, ...] | None, *, most: int = _PAGE
) -> list[tuple[Scalar, ...]]:
    key = ", ".join(quote(column.name) for column in destination.key)
    # The condition may end in a comment.
    terms = [f"({condition.sql}\n)"] if condition.sql else []
    if after is not None:
        terms.append(f"({key}) > ({', '.join('?' * len(after))})")
    where = f" WHERE {' AND '.join(terms)}" if terms else ""
    sql = f"SELECT {key} FROM {destination.quoted}{where} ORDER BY {key} LIMIT {most}"  # noqa: S608
    return _select(tx, destination, condition, sql, (*condition.parameters, *(after or ())))


def _select(
    tx: Tx, destination: ReplicatedTable, condition: Condition, sql: str, parameters: Sequence[Scalar]
) -> list[tuple[Any, ...]]:
    try:
        return list(tx.execute(sql, parameters).fetchall())
    except Exception as error:
        if not condition.sql or not _is_statement_error(error):
            raise
        raise UsageError(f"invalid condition {condition.sql!r} on table {destination.text!r}: {error}") from error


def _is_statement_error(error: Exception) -> bool:
    code = getattr(error, "sqlite_errorcode", None)
    return type(error).__name__ == "ProgrammingError" or (code is not None and code & 0xFF in (_ERROR, _RANGE, _MISUSE))
