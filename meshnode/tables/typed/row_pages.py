"""Getting, counting, ordering and paging the rows of a table. One SELECT reads a page together with its row states."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from operator import itemgetter
from typing import Any, Final

from msgspec import UNSET

from meshnode.api.views.common import Key
from meshnode.codec import cbor
from meshnode.errors import RowError, UsageError
from meshnode.model.event import Scalar
from meshnode.model.tokens import is_internal
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import file_rows, queries, row_states
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.tables.typed.decimal_sql import mark_expressions, without_marks
from meshnode.tables.typed.read_cache import CachedTable, ReadCache
from meshnode.tables.typed.row_types import Page, RowType
from meshnode.tables.typed.seen_rows import Origin
from meshnode.tables.typed.time_comparisons import check_times
from meshnode.tables.typed.typed_sql import TypedView
from meshnode.tables.typed.where import Condition, named_key

_STATEMENT_ERRORS: Final = (1, 18, 21, 25)  # ERROR, TOOBIG, MISUSE and RANGE blame the statement, not the database
_PAGE: Final = 256  # rows read at a time
_STATE: Final = itemgetter(-1)  # of a record


class _Layout:
    """The cells that a row type reads from a table. A *record* has those cells, and then the row's stored state.

    The state is null for a *stray*: a row that is in the SQL table without being live, as when plain SQL inserted it.
    """

    def __init__(self, tx: Tx, table: CachedTable, row_type: RowType[Any]) -> None:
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
        self._origin = Origin([table.cache.source(tx, definition.text, self._key_names)], is_verbatim=True)
        self._cells = [f"meshnode_{index}" for index in range(len(self.columns))]
        self._state = self.state(lambda name: self._cells[self.columns.index(name)])
        self.has_text_key = [column.affinity for column in definition.key] == [Affinity.TEXT]
        by_key = definition.key_condition
        self.by_key = self.select(list(map(quote, self.columns)), f"FROM {definition.quoted} WHERE {by_key}")

    def state(self, column: Callable[[str], str]) -> str:
        """Return the SQL of a row's state, given that of each key column."""
        row = f"table_no = {self.table.definition.no} AND key = {self.table.keys.encoded(column)}"
        return f"(SELECT state FROM main.meshnode_rows AS s WHERE {row} AND {row_states.is_live('s')})"  # noqa: S608

    def select(self, cells: Sequence[str], rest: str) -> str:
        """Return a SELECT of records, given the SQL of the cells and the clauses that follow them.

        States are looked up outside those clauses, so that skipped and sorted rows do not pay for one.
        """
        named = ", ".join(f"{cell} AS {name}" for cell, name in zip(cells, self._cells, strict=True))
        return f"SELECT *, {self._state} FROM (SELECT {named} {rest})"  # noqa: S608

    def key(self, record: Sequence[Any]) -> dict[str, Any]:
        return {name: record[self.columns.index(name)] for name in self.table.keys.names}

    def page(self, tx: Tx, records: list[Any]) -> Page:
        """Return the rows that the row type sees, given records that are not strays."""
        # Picking out the irregular rows in bulk is quicker only if there are several.
        singly = len(records) == 1 or self.table.last_valid_versions(tx)
        indexes = (
            range(len(records)) if singly else row_states.irregular(tx, [each[-1] for each in records], self._values)
        )
        for index in reversed(indexes):
            if (cells := self._shown_cells(tx, records[index])) is None:
                del records[index]
            else:
                records[index] = cells
        return Page(self._row_type, self._names, self._key_names, records, self._origin)

    def _shown_cells(self, tx: Tx, record: Sequence[Any]) -> Sequence[Any] | None:
        """Return a record with UNSET in the cells that no event has written, or None if the row reads as absent."""
        versions = self.table.last_valid_versions(tx)
        if versions and (values := versions.get(cbor.encode(key := self.key(record)))):
            return [key[name] if name in key else values.get(name, UNSET) for name in self.columns]
        state = row_states.read_state(tx, record[-1])
        if state.tombstone is None and state.columns.keys() >= self._values:
            return record
        is_typed, is_cleared = bool(self._row_type.fields), bool(state.cleared(self.table.definition.columns))
        if is_typed and is_cleared and self._row_type.hides(self.table.rows(tx).row_of(self.key(record), state, {})):
            return None
        missing = None if is_cleared and not is_typed else UNSET  # a dict shows a cleared cell as null
        unwritten = self._values - state.columns.keys()
        return [missing if name in unwritten else cell for name, cell in zip(self.columns, record, strict=False)]

    def stored_rows(self, tx: Tx, records: list[Any], *, hidden: bool) -> Iterator[queries.Row]:
        """Yield the rows with the columns that were read, and their full keys."""
        table, versions = self.table.rows(tx), {} if hidden else self.table.last_valid_versions(tx)
        for *cells, packed in records:
            values = {name: cell for name, cell in zip(self.columns, cells, strict=True) if name in self._values}
            yield table.row_of(self.key(cells), row_states.read_state(tx, packed), values).as_in_file(versions)


def _layout(tx: Tx, cache: ReadCache, name: tuple[str, str], row_type: RowType[Any]) -> _Layout:
    """Raises NotFoundError if the table is not registered, and RowError if the row type does not fit it."""
    return cache.plan((name, row_type.python), lambda: _Layout(tx, cache.table(tx, name), row_type))


def row_by_key(name: tuple[str, str], row_type: RowType[Any], key: Key, tx: Tx, cache: ReadCache) -> Page:
    """Return a page with the row that has this key, or an empty one. Raises UsageError for an invalid key."""
    layout = _layout(tx, cache, name, row_type)
    definition = layout.table.definition
    if type(key) is str and layout.has_text_key and not layout.table.is_adopted:  # the common case
        values: list[Any] = [key]
    else:
        full_key = queries.valid_key(tx, definition, named_key(definition, key))
        if layout.table.is_adopted and file_rows.is_hidden(tx, definition.no, cbor.encode(dict(full_key))):
            return layout.page(tx, [])
        values = [full_key[each.name] for each in definition.key]
    records = tx.fetch_all(layout.by_key, values)
    return layout.page(tx, records if records and records[0][-1] is not None else [])


class _Selection:
    """The SQL for the rows that match a condition, in an order."""

    def __init__(
        self, tx: Tx, layout: _Layout, condition: Condition, order: Sequence[tuple[str, bool]], *, hidden: bool
    ) -> None:
        definition = layout.table.definition
        _check_columns(definition, [*condition.columns, *(name for name, _ in order)])
        terms = [quote(name) + (" DESC" if descending else "") for name, descending in order]
        self.layout = layout
        self.saw_strays = False
        self._view = TypedView(tx, layout.table, condition.row_type, " ".join((condition.sql, *terms)), hidden=hidden)
        # Records and paging need the stored value of a column that the view replaces.
        stored = {name: f"meshnode_stored_{index}" for index, name in enumerate(self._view.fields)}
        self._extra = [f"{quote(name)} AS {alias}" for name, alias in stored.items()]
        self._cells = [stored.get(name, quote(name)) for name in layout.columns]
        key = [stored.get(column.name, quote(column.name)) for column in definition.key]
        self._after = f" AND ({', '.join(key)}) > ({', '.join('?' * len(key))})"
        state = layout.state(lambda name: f"{quote(definition.text)}.{stored.get(name, quote(name))}")
        self._no_strays = f" AND {state} IS NOT NULL"
        self._order = ", ".join((*terms, *key))
        where = mark_expressions(condition.sql, self._view.decimals)
        self._where = f"({where}\n)" if where else "1"  # the condition may end in a comment
        self._has_clauses = bool(condition.sql or order)
        self._page: tuple[object, str] | None = None

    def source(self, tx: Tx) -> str:
        """Return the FROM and WHERE clauses. The condition may use a renamed column's other names."""
        definition = self.layout.table.definition
        view = self._view.select(tx, definition.aliases, self._extra)
        return f"FROM {f'({view})' if view else definition.quoted} AS {quote(definition.text)} WHERE {self._where}"

    def is_whole_table(self, tx: Tx) -> bool:
        """Return whether the rows are those of the SQL table, in key order."""
        return not (self._has_clauses or self._view.select(tx, ()))

    def records(self, tx: Tx, parameters: Sequence[Scalar], after: list[Scalar], limit: int, offset: int) -> list[Any]:
        """Return the records that follow the key `after` and an offset. A limit of -1 is none.

        Strays must not count. They are rare, and slow to filter out, so that is done only once one has been noticed.
        """
        total = self.layout.table.count(tx) if offset > _PAGE else 0
        if total and offset > total // 2 and self.is_whole_table(tx):
            after, offset = self._key_from_end(tx, max(total - offset, 0)), 0
        if total is not None:
            read_anyway = offset if offset <= _PAGE else 0  # quicker than counting the table's rows
            size = limit if limit < 0 else limit + read_anyway
            records = self._fetch(tx, parameters, after, size, offset - read_anyway)
            if None not in map(_STATE, records):
                return records[read_anyway:]
        self.saw_strays = True
        return self._fetch(tx, parameters, after, limit, offset, self._no_strays)

    def _key_from_end(self, tx: Tx, offset: int) -> list[Scalar]:
        definition = self.layout.table.definition
        key = [quote(column.name) for column in definition.key]
        sql = f"SELECT {', '.join(key)} FROM {definition.quoted} ORDER BY {' DESC, '.join(key)} DESC LIMIT 1 OFFSET ?"  # noqa: S608
        return list(next(iter(tx.fetch_all(sql, (offset,))), ()))

    def _fetch(
        self, tx: Tx, parameters: Sequence[Scalar], after: list[Scalar], limit: int, offset: int, terms: str = ""
    ) -> list[Any]:
        terms += self._after if after else ""
        version = self._view.update(tx), terms
        if self._page is None or self._page[0] != version:
            rest = f"{self.source(tx)}{terms} ORDER BY {self._order} LIMIT ? OFFSET ?"
            self._page = version, self.layout.select(self._cells, rest)
        return tx.fetch_all(self._page[1], (*parameters, *after, limit, offset))


class RowPages:
    """The rows that match a condition. Each page may be read in another snapshot.

    With `hidden`, they are the store's rows, not an adopted file's. Methods raise UsageError for an invalid condition.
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
        self._count = 0
        self._scan: tuple[_Selection, int | None] | None = None  # where a read without limit or offset began

    @property
    def may_be_slow(self) -> bool:
        """Whether a page may take a scan of the table."""
        return bool(self._condition.sql or self._order or self._skip)

    def count(self, tx: Tx, cache: ReadCache) -> int:
        selection = self._selection(tx, cache)
        sql = f"SELECT count(*) {selection.source(tx)}"
        parameters = self._condition.parameters_for(selection.layout.table.definition)
        with reporting_invalid(self._condition):
            return int(tx.execute(sql, parameters).fetchall()[0][0])

    def read(self, tx: Tx, cache: ReadCache) -> Page:
        """Return the next page for the row type. A sorted result is one page, so it is sorted once."""
        layout, records = self._records(tx, cache)
        return layout.page(tx, records)

    def read_stored(self, tx: Tx, cache: ReadCache) -> Iterator[queries.Row]:
        """Yield the rows of the next page as they are stored."""
        layout, records = self._records(tx, cache)
        return layout.stored_rows(tx, records, hidden=self._hidden)

    def _records(self, tx: Tx, cache: ReadCache) -> tuple[_Layout, list[Any]]:
        selection = self._selection(tx, cache)
        size = -1 if self._remaining is None else self._remaining  # SQLite takes -1 for no limit
        if not self._order and not 0 <= size <= _PAGE:
            size = _PAGE
        parameters = self._condition.parameters_for(selection.layout.table.definition)
        with reporting_invalid(self._condition):
            records = selection.records(tx, parameters, self._after, size, self._skip)
        if not (self._after or self._skip) and self._remaining is None:
            self._scan = selection, cache.commit
        self._count += len(records)
        self._skip = 0
        self._remaining = None if self._remaining is None else self._remaining - len(records)
        self.done = len(records) != size or self._remaining == 0
        if not self.done:
            last = selection.layout.key(records[-1])
            self._after = [last[column.name] for column in selection.layout.table.definition.key]
        elif self._scan == (selection, cache.commit) and not selection.saw_strays and selection.is_whole_table(tx):
            selection.layout.table.note_count(self._count)  # saves counting them for a later offset
        return selection.layout, records

    def _selection(self, tx: Tx, cache: ReadCache) -> _Selection:
        condition, order, hidden = self._condition, self._order, self._hidden
        selection = cache.plan(
            (self._name, condition.row_type.python, condition.sql, tuple(condition.columns), order, hidden),
            lambda: _Selection(tx, _layout(tx, cache, self._name, condition.row_type), condition, order, hidden=hidden),
        )
        table = selection.layout.table.definition.text
        check_times(tx, cache, condition.sql, condition.given, table, condition.row_type.fields)
        return selection


def matching_keys(tx: Tx, table: queries.Table, condition: Condition) -> list[dict[str, Any]]:
    """Return the keys of the matching rows, without those that an adopted file hides."""
    pages = RowPages((table.entry.schema, table.entry.name), condition)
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
        raise UsageError(f"invalid condition {without_marks(condition.sql)!r} on table {table!r}: {error}") from error


def _is_statement_error(error: Exception) -> bool:
    """Return whether the SQL or its parameters are at fault. SQLCipher has its own classes with the same names."""
    code = getattr(error, "sqlite_errorcode", None)
    return type(error).__name__ == "ProgrammingError" or (code is not None and code & 0xFF in _STATEMENT_ERRORS)
