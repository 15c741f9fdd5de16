"""Counting, ordering and paging the rows of a table that match a condition."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import islice
from typing import Any, Final

from meshnode.api.views.common import RowView
from meshnode.errors import RowError, UsageError
from meshnode.features.tables import typed_sql
from meshnode.features.tables.row_types import RowType
from meshnode.features.tables.where import Condition
from meshnode.model.event import Scalar
from meshnode.runtime.row_queries import row_view
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries
from meshnode.store.tables.definition import ReplicatedTable, quote

_STATEMENT_ERRORS: Final = (1, 18, 21, 25)  # ERROR, TOOBIG, MISUSE and RANGE blame the statement, not the database
_PAGE: Final = 256  # rows read at a time


class RowPages:
    """The pages of one `rows` call. Each page may be read in another snapshot."""

    def __init__(
        self,
        name: tuple[str, str],
        condition: Condition,
        order_by: str | Sequence[str] = (),
        limit: int | None = None,
        offset: int = 0,
    ) -> None:
        for argument, value in (("limit", 0 if limit is None else limit), ("offset", offset)):
            if type(value) is not int or not 0 <= value < 2**62:
                raise UsageError(f"`{argument}` must be an integer from 0 to 2**62, not {value!r}")
        self.done = False
        self.row_type = condition.row_type  # with the column names of the last page
        self._name = name
        self._condition = condition
        self._order = parse_order(order_by, condition.row_type)
        self._remaining = limit
        self._skip = offset
        self._after: tuple[Scalar, ...] | None = None  # the key of the last row returned
        self._source: str | None = None  # the cached FROM clause
        self._columns: list[str] = []  # the table's columns when `_source` was built

    @property
    def may_be_slow(self) -> bool:
        """Whether a page may take a scan of the table."""
        return bool(self._condition.sql or self._order or self._skip)

    def read(self, tx: Tx, without: Container[bytes] = ()) -> list[RowView]:
        """Return the next page, `without` some encoded keys. A sorted result is one page, so it is sorted once."""
        table = queries.Table(tx, *self._name)
        _check_columns(table.destination, self._condition, [name for name, _ in self._order])
        if (columns := list(table.destination.columns)) != self._columns:  # one may be renamed between pages
            self._columns, self._source = columns, None
            self.row_type = self._condition.row_type.for_table(table.destination)
        size = self._remaining  # None for no limit
        if not self._order:
            size = _PAGE if size is None else min(size, _PAGE)
        with reporting_invalid(self._condition), closing(self._keys(tx, table.destination)) as keys:
            found = (row for row in _visible(table, keys, self.row_type) if row.key_bytes not in without)
            page = list(islice(found, self._skip, None if size is None else self._skip + size))
        self._skip = 0
        self._remaining = None if self._remaining is None else self._remaining - len(page)
        self.done = len(page) != size or self._remaining == 0
        if page:
            self._after = tuple(page[-1].key[column.name] for column in table.destination.key)
        return [row_view(row) for row in page]

    def _keys(self, tx: Tx, table: ReplicatedTable) -> Any:
        """Return a cursor over the matching keys after the previous page. The FROM clause, `_source`, is cached."""
        order = [quote(name) + (" DESC" if descending else "") for name, descending in self._order]
        if self._source is None:
            self._source = _source(tx, table, self._condition, " ".join(order))
        return _select_keys(tx, table, self._source, self._condition, order, self._after)


def matching_keys(tx: Tx, table: queries.Table, condition: Condition) -> list[dict[str, Any]]:
    """Return the keys of all matching rows. Raises UsageError for an invalid condition."""
    destination = table.destination
    _check_columns(destination, condition)
    with reporting_invalid(condition):
        keys = _select_keys(tx, destination, _source(tx, destination, condition), condition).fetchall()
    return [row.key for row in _visible(table, keys, condition.row_type.for_table(destination))]


def row_count(tx: Tx, name: tuple[str, str], condition: Condition) -> int:
    """Count the matching SQL rows that the row type does not hide. Raises UsageError for an invalid condition."""
    table = queries.Table(tx, *name)
    _check_columns(table.destination, condition)
    row_type = condition.row_type.for_table(table.destination)
    # An SQL condition that leaves out the hidden rows. Plain dicts have no `fields`, and hide none.
    complete = typed_sql.complete_rows(tx, table, row_type.hides) if row_type.fields else ""
    with reporting_invalid(condition):
        source = _source(tx, table.destination, condition, where=complete)
        sql = f"SELECT count(*) FROM {source} WHERE {_where_term(condition)}"  # noqa: S608
        return int(tx.execute(sql, condition.parameters).fetchall()[0][0])


def parse_order(order_by: str | Sequence[str], row_type: RowType[Any]) -> list[tuple[str, bool]]:
    """Return each column with whether it is descending. A leading sign is the direction, so `+-x` sorts by `-x`."""
    terms = [order_by] if isinstance(order_by, str) else order_by
    if not isinstance(terms, Sequence) or not all(isinstance(term, str) for term in terms):
        raise UsageError(f'`order_by` must be a column name or a list of them, as in ["-due", "id"], not {order_by!r}')
    order = [(term[1:] if term.startswith(("+", "-")) else term, term.startswith("-")) for term in terms]
    for name, _ in order:
        row_type.field(name)  # raises for an unknown field
    return order


def _check_columns(table: ReplicatedTable, condition: Condition, ordered: Sequence[str] = ()) -> None:
    """Raise RowError if the table does not fit the row type, or lacks a column that was named."""
    condition.row_type.check(table)
    for name in (*condition.columns, *ordered):
        if table.current_name(name) not in table.columns and name not in table.key_names:
            raise RowError(table.text, name, "the table has no such column")


def _source(tx: Tx, table: ReplicatedTable, condition: Condition, order: str = "", *, where: str = "") -> str:
    """Return a subquery that shows the table as the row type reads it, for the condition and order to run on.

    It adds the raw key under aliases, for paging: the typed form of a Decimal key sorts differently.
    """
    sql = f"{condition.sql} {order}"
    expressions = typed_sql.column_expressions(tx, table, condition.row_type.fields, sql)
    keys = [f"{quote(column.name)} AS {alias}" for column, alias in zip(table.key, _key_aliases(table), strict=True)]
    # The condition may still use a renamed column's other name.
    keys += typed_sql.alias_columns(table, expressions, table.aliases)
    typed_sql.prepare(tx)
    return f"({typed_sql.select(tx, table, expressions, sql, where=where, extra=keys)}) AS {quote(table.text)}"


def _key_aliases(table: ReplicatedTable) -> list[str]:
    return [f"meshnode_key_{number}" for number in range(len(table.key))]


def _where_term(condition: Condition) -> str:
    return f"({condition.sql}\n)" if condition.sql else "1"  # the condition may end in a comment


def _select_keys(
    tx: Tx,
    table: ReplicatedTable,
    source: str,
    condition: Condition,
    order: Sequence[str] = (),
    after: tuple[Scalar, ...] | None = None,
) -> Any:
    """Return a cursor over the matching keys above `after`. `source` is the FROM clause and `order` has SQL terms."""
    key = ", ".join(_key_aliases(table))
    where = _where_term(condition) + ("" if after is None else f" AND ({key}) > ({', '.join('?' * len(after))})")
    typed_sql.prepare(tx)  # defines the SQL functions; a later page may be on another connection
    sql = f"SELECT {key} FROM {source} WHERE {where} ORDER BY {', '.join((*order, key))}"  # noqa: S608
    return tx.execute(sql, (*condition.parameters, *(after or ())))


def _visible(table: queries.Table, keys: Any, row_type: RowType[Any]) -> Iterator[queries.Row]:
    """Load the rows with these keys, skipping hidden rows and unreplicated ones that plain SQL inserted."""
    names = [column.name for column in table.destination.key]
    for values in keys:
        key = dict(zip(names, values, strict=True))
        row = table.get(key) if table.destination.resolves(key) else None
        if row is not None and not row_type.hides(row):
            yield row


@contextmanager
def reporting_invalid(condition: Condition) -> Iterator[None]:
    """Turn SQLite's complaint about the caller's SQL into a UsageError."""
    try:
        yield
    except Exception as error:
        if not condition.sql or not _is_statement_error(error):
            raise
        table = condition.row_type.table
        raise UsageError(f"invalid condition {condition.sql!r} on table {table!r}: {error}") from error


def _is_statement_error(error: Exception) -> bool:
    """Return whether the SQL or its parameters are at fault. SQLCipher has its own classes with the same names."""
    code = getattr(error, "sqlite_errorcode", None)
    return type(error).__name__ == "ProgrammingError" or (code is not None and code & 0xFF in _STATEMENT_ERRORS)
