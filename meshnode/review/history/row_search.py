"""Filter and sort a table's current or past rows, and split them into pages."""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from typing import Any, Final, NamedTuple

from meshnode.api.interface import PAGE_BYTES, ROWS_PER_PAGE, values_size
from meshnode.api.views.common import RowView, parse_table
from meshnode.api.views.history import RowPage
from meshnode.errors import NotFoundError
from meshnode.home.database_file import DatabaseFile
from meshnode.model.formatting import did_you_mean, pluralize, quoted
from meshnode.model.membership import Membership
from meshnode.review.history.table_history import Cutoff, TableHistory
from meshnode.review.history.unwritten import UnwrittenCells
from meshnode.runtime.row_queries import row_view
from meshnode.store.sqlite.connection import connect
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.sqlite.reader import Reader
from meshnode.store.tables import file_rows, queries
from meshnode.store.tables.conversion import convert
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_pages import RowPages, parse_order, reporting_invalid
from meshnode.tables.typed.sql_query import time_limit
from meshnode.tables.typed.where import Condition

_HIDDEN: Final = "left out {} that the adopted file hides; `meshnode conflicts` says why, and --hidden lists all"


class Search(NamedTuple):
    table: str
    condition: Condition
    order_by: Sequence[str]
    limit: int | None
    offset: int
    timeout_s: float
    hidden: bool = True  # include the rows that an adopted file leaves out
    counts: bool = False  # give each page the number of all matches

    def pages(self) -> RowPages:
        """Return the pager of current rows. Raises UsageError for an invalid order, limit or offset."""
        return RowPages(
            parse_table(self.table), self.condition, self.order_by, self.limit, self.offset, hidden=self.hidden
        )

    def order(self, table: ReplicatedTable) -> list[tuple[str, bool]]:
        """Return each sort column with whether it is descending. Raises NotFoundError for an unknown one."""
        order = parse_order(self.order_by, self.condition.row_type)
        names = (*table.key_names, *table.columns)
        for name, _ in order:
            if name not in names:
                raise NotFoundError(f"table {table.text!r} has no column {quoted(name)}{did_you_mean(name, names)}")
        return order


class RowSource(NamedTuple):
    """What a search needs from a node. A child process can supply it too."""

    file: DatabaseFile
    open_reader: Callable[[], Reader]
    membership: Callable[[Tx], Membership]


def matching_pages(source: RowSource, search: Search, at_ms: int | None) -> Generator[RowPage]:
    return _current_pages(source, search) if at_ms is None else _past_pages(source, search, at_ms)


def _current_pages(source: RowSource, search: Search) -> Generator[RowPage]:
    """Yield the matching rows. No snapshot stays open between pages."""
    warnings: list[str] = []

    def count() -> int:
        with reader.snapshot() as tx, time_limit(tx, search.timeout_s):
            return search.pages().count(tx, ReadCache.of(tx))

    def rows() -> Iterator[tuple[RowView, bool]]:
        pages = search.pages()
        while not pages.done:
            with reader.snapshot() as tx:
                cache = ReadCache.of(tx)
                table = cache.table(tx, parse_table(search.table)).definition
                search.order(table)  # raises for an unknown column
                hidden = 0 if search.hidden else file_rows.count_hidden(tx, table.no)
                warnings[:] = [_HIDDEN.format(pluralize(hidden, "row"))] if hidden else []
                with time_limit(tx, search.timeout_s):
                    page = list(map(row_view, pages.read_stored(tx, cache)))
            yield from ((row, True) for row in page)  # a current row is always certain

    with closing(source.open_reader()) as reader:
        yield from _paged(rows(), warnings, count() if search.counts else None)


def _past_pages(source: RowSource, search: Search, at_ms: int) -> Generator[RowPage]:
    """Yield the matching rows of a past time, from a temporary copy that has the table's column affinities."""
    search.pages()  # raises for invalid arguments
    with closing(connect(source.file.sqlite, "", source.file.key, isolation_level=None)) as connection:
        copy = Tx(connection, no_fault)
        with closing(source.open_reader()) as reader, reader.snapshot() as tx:
            history = TableHistory(tx, search.table, source.membership(tx))
            order = search.order(history.table)
            with reporting_invalid(search.condition):
                _create_copy(copy, history.table)
                # Reject an invalid condition before the copy is filled.
                _matching_numbers(copy, history.table, search, order)
            uncertain_rows = _fill_copy(copy, history, Cutoff(at_ms))
            warnings = history.warnings(at_ms)
        if uncertain_rows:
            warnings.append(f"{pluralize(uncertain_rows, 'row')} of the table may be wrong or missing")
        with reporting_invalid(search.condition), time_limit(copy, search.timeout_s):
            copy.execute("CREATE TEMP TABLE meshnode_order (no INTEGER)")
            copy.executemany(
                "INSERT INTO meshnode_order VALUES (?)", _matching_numbers(copy, history.table, search, order)
            )
            total = _count_matching(copy, history.table, search) if search.counts else None
        joined = f"meshnode_order CROSS JOIN {quote(history.table.text)} AS t ON meshnode_no = meshnode_order.no"
        found = copy.execute(f"SELECT t.* FROM {joined} ORDER BY meshnode_order.rowid")  # noqa: S608
        yield from _paged((_decode_copied_row(history.table, values) for values in found), warnings, total)


def _create_copy(copy: Tx, table: ReplicatedTable) -> None:
    columns = ", ".join(f"{quote(each.name)} {each.affinity}" for each in (*table.key, *table.columns.values()))
    own = "meshnode_no INTEGER PRIMARY KEY, meshnode_flags TEXT"
    copy.execute("BEGIN")
    copy.execute(f"CREATE TABLE {quote(table.text)} ({own}, {columns})")


def _fill_copy(copy: Tx, history: TableHistory, cutoff: Cutoff) -> int:
    """Copy the rows of a past time. Return the number of rows whose past is uncertain, including absent ones."""
    table = history.table
    unwritten = UnwrittenCells(history)
    uncertain_rows = 0
    insert = f"INSERT INTO {quote(table.text)} VALUES (NULL, ?{', ?' * (len(table.key) + len(table.columns))})"  # noqa: S608
    for key_bytes, state in history.states():
        key, certain = queries.key_of(key_bytes), True
        if not table.resolves(key):  # left over from an earlier primary key
            continue
        # Replay the row if it has changed since, or if the table lacks events that wait for a large value.
        if cutoff.affects(state) or key_bytes in history.waiting:
            state, values, certain, *_ = history.past(key_bytes, state, history.current(key, state), cutoff)
        elif (row := history.rows.get(key)) is not None:  # unchanged since then
            values = row.columns
        else:
            continue
        uncertain_rows += not certain
        if state.exists:
            # A renamed column that no event has written shows the value under its former name.
            from_former_names = {
                name: value for name, value in unwritten.renamed(values).items() if name not in state.columns
            }
            values, written = {**values, **from_former_names}, {*state.columns, *from_former_names}
            flags = "ny"[certain] + "ny"[history.whole_rows.is_incomplete(key_bytes, state)]
            flags += "".join("w" if name in written else "c" if state.tombstone else "u" for name in table.columns)
            cells = (convert(values.get(name), column.affinity) for name, column in table.columns.items())
            copy.execute(insert, (flags, *(key[each.name] for each in table.key), *cells))
    return uncertain_rows


def _matching_numbers(copy: Tx, table: ReplicatedTable, search: Search, order: Sequence[tuple[str, bool]]) -> Any:
    """Return the numbers of the copy's matching rows, in order."""
    terms = [quote(name) + (" DESC" if descending else "") for name, descending in order]
    terms += [quote(each.name) for each in table.key]
    return copy.execute(
        f"SELECT meshnode_no {_matching(table, search)}"
        f" ORDER BY {', '.join(terms)} LIMIT {-1 if search.limit is None else search.limit} OFFSET {search.offset}",
        search.condition.parameters,
    ).fetchall()


def _count_matching(copy: Tx, table: ReplicatedTable, search: Search) -> int:
    return int(copy.execute(f"SELECT count(*) {_matching(table, search)}", search.condition.parameters).fetchone()[0])


def _matching(table: ReplicatedTable, search: Search) -> str:
    """Return the FROM and WHERE clauses. The newline ends a comment in the condition."""
    return f"FROM {quote(table.text)} WHERE ({search.condition.sql or 1}\n)"


def _decode_copied_row(table: ReplicatedTable, values: Sequence[Any]) -> tuple[RowView, bool]:
    """Decode a result row, and return it with whether its history is certain.

    `meshnode_flags` has "y" if it is certain, "y" if it is incomplete, and then for each column "w" if it is written,
    "c" if it is cleared by a delete, or "u" if it was never written.
    """
    _, (certain, incomplete, *kinds), *cells = values
    key = {each.name: value for each, value in zip(table.key, cells, strict=False)}
    found = list(zip(table.columns, kinds, cells[len(key) :], strict=True))
    row = queries.Row(
        key,
        {name: queries.presentable(value) for name, kind, value in found if kind != "u"},
        b"",
        [name for name, kind, _ in found if kind == "c"],
        [name for name, kind, _ in found if kind == "u"],
        incomplete == "y",
    )
    return row_view(row), certain == "y"


def _paged(rows: Iterable[tuple[RowView, bool]], warnings: list[str], total: int | None) -> Iterator[RowPage]:
    """Split rows, each paired with whether its history is certain, into pages of bounded count and size."""
    page, room = RowPage(rows=[], warnings=warnings, total=total), PAGE_BYTES
    for row, certain in rows:
        if len(page.rows) == ROWS_PER_PAGE or room <= 0:
            yield page
            page, room = RowPage(rows=[], warnings=warnings, total=total), PAGE_BYTES
        if not certain:
            page.uncertain.append(len(page.rows))
        page.rows.append(row)
        room -= values_size(row.flat())
    yield page
