"""Getting, counting, ordering and paging the rows of a table. One SELECT reads a page together with its row states."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from msgspec import UNSET

from meshnode.api.views.common import Key
from meshnode.errors import RowError, UsageError
from meshnode.features.tables.keys import named_key
from meshnode.features.tables.read_cache import CachedTable, ReadCache
from meshnode.features.tables.row_types import Page, RowType
from meshnode.features.tables.typed_sql import TypedView
from meshnode.features.tables.where import Condition
from meshnode.model.event import Scalar
from meshnode.model.tokens import is_internal
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.definition import ReplicatedTable, quote

_STATEMENT_ERRORS: Final = (1, 18, 21, 25)  # ERROR, TOOBIG, MISUSE and RANGE blame the statement, not the database
_PAGE: Final = 256  # rows read at a time


class _Layout:
    """The cells that a row type reads from a table. A *record* has those cells, and then the row's packed state."""

    def __init__(self, table: CachedTable, row_type: RowType[Any]) -> None:
        definition = table.definition
        row_type.check(definition)
        self.table = table
        self._row_type = row_type.for_table(definition)
        self._names = [field.column for field in row_type.fields] or [
            name for name in (*table.keys.names, *definition.columns) if not is_internal(name)
        ]
        self.columns = list(dict.fromkeys((*map(definition.current_name, self._names), *table.keys.names)))
        self._values = frozenset(self.columns) - definition.key_names
        self._key_names = [name for name in table.keys.names if not is_internal(name)]
        self._cells = [f"meshnode_{index}" for index in range(len(self.columns))]
        key = table.keys.encoded(lambda name: self._cells[self.columns.index(name)])
        self._state = f"SELECT state FROM main.meshnode_rows WHERE table_no = {definition.no} AND key = {key}"  # noqa: S608
        by_key = " AND ".join(f"{quote(column.name)} = ?" for column in definition.key)
        self.by_key = self.select(list(map(quote, self.columns)), f"FROM {definition.quoted} WHERE {by_key}")

    def select(self, cells: Sequence[str], rest: str) -> str:
        """Return a SELECT of records, given the SQL of the cells and the clauses that follow them.

        States are looked up outside those clauses, so that skipped and sorted rows do not pay for one.
        """
        named = ", ".join(f"{cell} AS {name}" for cell, name in zip(cells, self._cells, strict=True))
        return f"SELECT *, ({self._state} AND reason IS NULL) FROM (SELECT {named} {rest})"  # noqa: S608

    def key(self, record: Sequence[Any]) -> dict[str, Any]:
        return {name: record[self.columns.index(name)] for name in self.table.keys.names}

    def page(self, tx: Tx, records: list[Any]) -> Page:
        """Return the rows that the row type sees. A row without a state is withheld, or was inserted by plain SQL."""
        records = [each for each in records if each[-1] is not None]
        for index in reversed(row_states.irregular([each[-1] for each in records], self._values)):
            if (cells := self._irregular(tx, records[index])) is None:
                del records[index]
            else:
                records[index] = cells
        return Page(self._row_type, self._names, self._key_names, records)

    def _irregular(self, tx: Tx, record: Sequence[Any]) -> list[Any] | None:
        """Return a record without the cells that no event has written, or None if the row reads as absent."""
        state = row_states.unpack_state(record[-1])
        is_typed, is_cleared = bool(self._row_type.fields), bool(state.cleared(self.table.definition.columns))
        if not state.exists:
            return None
        if is_typed and is_cleared and self._row_type.hides(self.table.rows(tx).row_of(self.key(record), state, {})):
            return None
        missing = None if is_cleared and not is_typed else UNSET  # a dict shows a cleared cell as null
        unwritten = self._values - state.columns.keys()
        return [missing if name in unwritten else cell for name, cell in zip(self.columns, record, strict=False)]

    def stored_rows(self, tx: Tx, records: list[Any]) -> Iterator[queries.Row]:
        """Yield the live rows with the columns that were read, and their full keys."""
        table = self.table.rows(tx)
        for *cells, packed in records:
            if packed is not None and (state := row_states.unpack_state(packed)).exists:
                values = {name: cell for name, cell in zip(self.columns, cells, strict=True) if name in self._values}
                yield table.row_of(self.key(cells), state, values)


def _layout(tx: Tx, cache: ReadCache, name: tuple[str, str], row_type: RowType[Any]) -> _Layout:
    """Raises NotFoundError if the table is not registered, and RowError if the row type does not fit it."""
    return cache.plan((name, row_type.python), lambda: _Layout(cache.table(tx, name), row_type))


def row_by_key(tx: Tx, cache: ReadCache, name: tuple[str, str], row_type: RowType[Any], key: Key) -> Page:
    """Return a page with the row that has this key, or an empty one. Raises UsageError for an invalid key."""
    layout = _layout(tx, cache, name, row_type)
    definition = layout.table.definition
    full_key = queries.valid_key(tx, definition, named_key(definition, key))
    if layout.table.is_adopted and layout.table.rows(tx).is_hidden(full_key):
        return layout.page(tx, [])
    return layout.page(tx, tx.fetch_all(layout.by_key, [full_key[each.name] for each in definition.key]))


class _Selection:
    """The SQL for the rows that match a condition, in an order."""

    def __init__(
        self, tx: Tx, layout: _Layout, condition: Condition, order: Sequence[tuple[str, bool]], *, hidden: bool
    ) -> None:
        definition = layout.table.definition
        _check_columns(definition, [*condition.columns, *(name for name, _ in order)])
        terms = [quote(name) + (" DESC" if descending else "") for name, descending in order]
        self.layout = layout
        self._view = TypedView(tx, layout.table, condition.row_type, " ".join((condition.sql, *terms)), hidden=hidden)
        # Records and paging need the stored value of a column that the view replaces.
        stored = {name: f"meshnode_stored_{index}" for index, name in enumerate(self._view.replacements)}
        self._extra = [f"{quote(name)} AS {alias}" for name, alias in stored.items()]
        self._cells = [stored.get(name, quote(name)) for name in layout.columns]
        key = [stored.get(column.name, quote(column.name)) for column in definition.key]
        self._after = f" AND ({', '.join(key)}) > ({', '.join('?' * len(key))})"
        self._order = ", ".join((*terms, *key))
        self._where = f"({condition.sql}\n)" if condition.sql else "1"  # the condition may end in a comment
        self._has_clauses = bool(condition.sql or order)
        self._page: tuple[object, str] | None = None

    def source(self, tx: Tx) -> str:
        """Return the FROM and WHERE clauses. The condition may use a renamed column's other names."""
        definition = self.layout.table.definition
        view = self._view.select(tx, definition.aliases, self._extra)
        return f"FROM {f'({view})' if view else definition.quoted} AS {quote(definition.text)} WHERE {self._where}"

    def key_before(self, tx: Tx, offset: int) -> list[Scalar]:
        """Return the key of the last row that an offset skips, if it is quicker to find from the end of the table."""
        definition = self.layout.table.definition
        if offset <= _PAGE or self._has_clauses or self._view.select(tx, ()):
            return []
        if offset <= (total := self.layout.table.count(tx)) // 2:
            return []
        key = [quote(column.name) for column in definition.key]
        sql = f"SELECT {', '.join(key)} FROM {definition.quoted} ORDER BY {' DESC, '.join(key)} DESC LIMIT 1 OFFSET ?"  # noqa: S608
        return list(next(iter(tx.fetch_all(sql, (max(total - offset, 0),))), ()))

    def page(self, tx: Tx, *, resumes: bool) -> str:
        """Return a page's SELECT. Its last parameters are the previous key if it `resumes`, limit and offset."""
        version = self.layout.table.cache.commit, resumes
        if self._page is None or self._page[0] != version:
            rest = f"{self.source(tx)}{self._after if resumes else ''} ORDER BY {self._order} LIMIT ? OFFSET ?"
            self._page = version, self.layout.select(self._cells, rest)
        return self._page[1]


class RowPages:
    """The rows that match a condition. Each page may be read in another snapshot.

    With `hidden`, they include the rows that an adopted file hides. Methods raise UsageError for an invalid condition.
    """

    def __init__(
        self,
        name: tuple[str, str],
        condition: Condition,
        order_by: str | Sequence[str] = (),
        limit: int | None = None,
        offset: int = 0,
        *,
        hidden: bool = False,
    ) -> None:
        for argument, value in (("limit", 0 if limit is None else limit), ("offset", offset)):
            if type(value) is not int or not 0 <= value < 2**62:
                raise UsageError(f"`{argument}` must be an integer from 0 to 2**62, not {value!r}")
        self.done = False
        self._name = name
        self._condition = condition
        self._order = tuple(parse_order(order_by, condition.row_type))
        self._hidden = hidden
        self._remaining = limit
        self._skip = offset
        self._after: list[Scalar] = []  # the key of the last row returned

    @property
    def may_be_slow(self) -> bool:
        """Whether a page may take a scan of the table."""
        return bool(self._condition.sql or self._order or self._skip)

    def count(self, tx: Tx, cache: ReadCache) -> int:
        sql = f"SELECT count(*) {self._selection(tx, cache).source(tx)}"
        with reporting_invalid(self._condition):
            return int(tx.execute(sql, self._condition.parameters).fetchall()[0][0])

    def read(self, tx: Tx, cache: ReadCache) -> Page:
        """Return the next page for the row type. A sorted result is one page, so it is sorted once."""
        layout, records = self._records(tx, cache)
        return layout.page(tx, records)

    def read_stored(self, tx: Tx, cache: ReadCache) -> Iterator[queries.Row]:
        """Yield the rows of the next page as they are stored."""
        layout, records = self._records(tx, cache)
        return layout.stored_rows(tx, records)

    def _records(self, tx: Tx, cache: ReadCache) -> tuple[_Layout, list[Any]]:
        selection = self._selection(tx, cache)
        size = -1 if self._remaining is None else self._remaining  # SQLite takes -1 for no limit
        if not self._order and not 0 <= size <= _PAGE:
            size = _PAGE
        if key := selection.key_before(tx, self._skip):
            self._after, self._skip = key, 0
        sql = selection.page(tx, resumes=bool(self._after))
        with reporting_invalid(self._condition):
            records = tx.fetch_all(sql, (*self._condition.parameters, *self._after, size, self._skip))
        self._skip = 0
        self._remaining = None if self._remaining is None else self._remaining - len(records)
        self.done = len(records) != size or self._remaining == 0
        if not self.done:
            last = selection.layout.key(records[-1])
            self._after = [last[column.name] for column in selection.layout.table.definition.key]
        return selection.layout, records

    def _selection(self, tx: Tx, cache: ReadCache) -> _Selection:
        condition, order, hidden = self._condition, self._order, self._hidden
        return cache.plan(
            (self._name, condition.row_type.python, condition.sql, tuple(condition.columns), order, hidden),
            lambda: _Selection(tx, _layout(tx, cache, self._name, condition.row_type), condition, order, hidden=hidden),
        )


def matching_keys(tx: Tx, table: queries.Table, condition: Condition) -> list[dict[str, Any]]:
    """Return the keys of all matching rows, including those that an adopted file would show in their place."""
    pages = RowPages((table.entry.schema, table.entry.name), condition, hidden=True)
    cache, keys = ReadCache().update(tx), list[dict[str, Any]]()
    while not pages.done:
        keys += (row.key for row in pages.read_stored(tx, cache))
    return keys


def parse_order(order_by: str | Sequence[str], row_type: RowType[Any]) -> list[tuple[str, bool]]:
    """Return each column with whether it is descending. A leading sign is the direction, so `+-x` sorts by `-x`."""
    terms = [order_by] if isinstance(order_by, str) else order_by
    if not isinstance(terms, Sequence) or not all(isinstance(term, str) for term in terms):
        raise UsageError(f'`order_by` must be a column name or a list of them, as in ["-due", "id"], not {order_by!r}')
    order = [(term[1:] if term.startswith(("+", "-")) else term, term.startswith("-")) for term in terms]
    for name, _ in order:
        row_type.field(name)  # raises for an unknown field
    return order


def _check_columns(table: ReplicatedTable, names: Sequence[str]) -> None:
    for name in names:
        if table.current_name(name) not in table.columns and name not in table.key_names:
            raise RowError(table.text, name, "the table has no such column")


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
