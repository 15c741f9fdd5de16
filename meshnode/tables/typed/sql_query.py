"""Run an application's SELECT, with each replicated table replaced by its typed view where that would differ."""

import re
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from itertools import islice
from typing import Any, Final, NamedTuple

from meshnode.api.interface import values_size
from meshnode.errors import NotFoundError, UsageError
from meshnode.limits import MIB
from meshnode.model import sql_tokens
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.reader import select
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.queries import presentable
from meshnode.tables.typed.decimal_sql import (
    COLLATION,
    mark_expressions,
    mark_parameters,
    without_marks,
    without_schema,
)
from meshnode.tables.typed.field_types import to_column_value
from meshnode.tables.typed.indexes import decimal_columns
from meshnode.tables.typed.query_origin import origin_of
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_types import Page, RowType
from meshnode.tables.typed.seen_rows import Origin
from meshnode.tables.typed.time_comparisons import check_times
from meshnode.tables.typed.typed_sql import (
    STATES_TABLE,
    TypedView,
    column_names,
    define_functions,
    mentioned_tables,
    mentions,
)

LIVE_ROWS: Final = 100_000  # limit per result, which stays in memory while the query runs
RESULT_VALUES: Final = 5_000_000  # under a size limit, which counts only text and blobs
_SHOWN_CHARACTERS: Final = 80
_INTERRUPT_S: Final = 0.01  # between the interrupts of a query that is past its time limit
_GAP: Final = rf"(?:;|{sql_tokens.GAP})*+"
# The start of a SELECT, up to where a common table expression can be added.
_START: Final = re.compile(
    rf"({_GAP}(?:explain{_GAP}(?:query{_GAP}plan{_GAP})?)?)(?:(with\b{_GAP}(?:recursive\b)?)|(?=select|values))",
    sql_tokens.FLAGS | re.IGNORECASE,
)
_VIEW: Final = re.compile(
    rf"CREATE VIEW (.+?)\bAS\b({_GAP}(?:select|with|values)\b.*)", sql_tokens.FLAGS | re.IGNORECASE
)

type Params = Sequence[Any] | Mapping[str, Any]


class QueryLimits(NamedTuple):
    seconds: float
    bytes: int
    value_bytes: int | None = None  # for one value, if less than `bytes`
    denied_functions: frozenset[str] = frozenset()


class _Statement(NamedTuple):
    """A statement that SQLite's authorizer has accepted. Running it again needs no check, and so no compilation."""

    sql: str
    reads: frozenset[str]  # tables
    columns: list[str]
    fields: list[str]  # the same, with a renamed column under the name that the row type has for it
    origin: Origin | None


class _Plan:
    """The replicated tables that a query may read. It is valid until the schema changes."""

    def __init__(self, tx: Tx, cache: ReadCache, sql: str, row_type: RowType[Any]) -> None:
        self.key_names: Sequence[str] = ()  # of the table that the row type describes
        self.statement: _Statement | None = None
        sql = _with_decimal_views(tx, sql) if cache.entries else sql
        self._views: list[tuple[ReplicatedTable, TypedView]] = []
        self._aliases: set[str] = set()  # the former column names that the query uses
        for entry in cache.entries:
            if not mentions(sql, entry.text) or _defines(sql, entry.text):
                continue
            # Dict rows need a view only for former names, hidden rows and Decimals.
            may_differ = row_type.fields or entry.no in cache.renamed or entry.no in cache.adopted
            if not (may_differ or decimal_columns(tx, entry.text)):
                continue
            try:
                table = cache.table(tx, (entry.schema, entry.name))
            except NotFoundError:  # it is unusable for replication, but SQL may still read it
                continue
            self._views.append((table.definition, TypedView(tx, table, row_type, sql)))
            if row_type.fields and row_type.describes(table.definition):
                self.key_names = [column.name for column in table.definition.key]
        self._sql = self._with_marks(tx, sql)
        if COLLATION in self._sql:
            define_functions(tx)

    def _with_marks(self, tx: Tx, sql: str) -> str:
        """Mark the expressions whose values come from Decimal columns."""
        by_table = {table.text: view.decimals for table, view in self._views if view.decimals}
        if not by_table:
            return sql
        others: set[str] = set()
        for table in mentioned_tables(tx, sql):
            if not _defines(sql, table):
                others |= set(column_names(tx, table, sql)).difference(by_table.get(table, ()))
        return mark_expressions(without_schema(sql, by_table), set().union(*by_table.values()), others)

    def sql(self, tx: Tx) -> str:
        """Return the query for this snapshot, with each view as a common table expression of its table's name."""
        views = [
            f"{quote(table.text)} AS NOT MATERIALIZED ({text})"
            for table, view in self._views
            if (text := view.select(tx, self._aliases))
        ]
        return _with_tables(self._sql, views)

    def add_aliases(self, error_text: str) -> bool:
        """Expose the former column names that an SQLite error mentions. Return whether to retry the query.

        A query may use a column's name from before a rename. Exposing all such names could make a join ambiguous.
        """
        known = {name for table, _ in self._views for name in table.aliases}
        missed = {name for name in known - self._aliases if mentions(error_text, name)}
        self._aliases |= missed
        return bool(missed)

    def field_names(self, columns: Sequence[str], row_type: RowType[Any]) -> list[str]:
        fields = {field.column for field in row_type.fields}
        missing = fields.difference(columns)
        renamed = {table.aliases[name]: name for table, _ in self._views for name in missing & table.aliases.keys()}
        return [name if name in fields else renamed.get(name, name) for name in columns]


class SqlQuery:
    """A SELECT with its parameters and row type. Raises UsageError if one of them is invalid."""

    def __init__(self, sql: str, params: Params, row: type[Any], limits: QueryLimits | None = None) -> None:
        self.columns: list[str] = []  # of the last result
        self.reads: frozenset[str] = frozenset()  # the tables that the last run read
        self._sql = sql
        self._params = _convert_params(sql, params)
        self._given = params
        self._marked = mark_parameters(sql, params)
        self._row_type: RowType[Any] = RowType.of(_short(sql), row)
        self._limits = limits

    def run(self, tx: Tx, cache: ReadCache) -> Page:
        """Raises UsageError if SQLite rejects the query, or its result exceeds a limit."""
        plan = cache.plan((self._marked, self._row_type.python), lambda: _Plan(tx, cache, self._marked, self._row_type))
        while True:
            sql = plan.sql(tx)
            try:
                check_times(tx, cache, self._sql, self._given)
                statement, cursor = self._execute(tx, cache, plan, sql)
                with closing(cursor):
                    rows = self._fetch(cursor, statement.columns)
            except Exception as error:
                if not type(error).__module__.startswith(("sqlite3", "sqlcipher3")):
                    raise
                if not plan.add_aliases(str(error)):
                    is_refused = "not authorized" in str(error) or "readonly database" in str(error)
                    what = "only a SELECT can be run here" if is_refused else str(error)
                    raise UsageError(f"{short_sql(self._sql)}: {what}") from error
            else:
                self.columns, self.reads = statement.columns, statement.reads
                row_type = self._row_type if cache.entries else self._row_type.for_application_file()
                origin = None if self._limits else statement.origin  # such a result goes to another program
                return Page(row_type, statement.fields, plan.key_names, rows, origin)

    def _execute(self, tx: Tx, cache: ReadCache, plan: _Plan, sql: str) -> tuple[_Statement, Any]:
        """Start the SELECT, checking it unless it has run before, and return it with its cursor."""
        if plan.statement is not None and plan.statement.sql == sql:
            return plan.statement, tx.execute(sql, self._params)
        reads: set[str] = set()
        cursor = select(tx, sql, self._params, reads, self._limits.denied_functions if self._limits else ())
        if cursor.description is None:
            raise UsageError(f"{short_sql(self._sql)} is not a SELECT statement")
        names = [without_marks(column[0]) for column in cursor.description]
        if duplicates := {name for name in names if names.count(name) > 1}:
            cursor.close()
            raise UsageError(
                f"{short_sql(self._sql)} has several columns named {min(duplicates)!r}; rename them with AS"
            )
        # If only the typed views read this internal table, it must not make a live query rerun at every commit.
        if sql != self._sql and not mentions(self._sql, STATES_TABLE):
            reads.discard(STATES_TABLE)
        fields = plan.field_names(names, self._row_type)
        origin = origin_of(tx, cache, self._sql, reads, fields, self._row_type)
        plan.statement = _Statement(sql, frozenset(reads), names, fields, origin)
        return plan.statement, cursor

    def _fetch(self, cursor: Any, names: Sequence[str]) -> list[tuple[Any, ...]]:
        rows: list[tuple[Any, ...]] = []
        if self._limits is None:
            rows = cursor.fetchmany(LIVE_ROWS + 1)
        else:
            size = 0
            for values in islice(cursor, LIVE_ROWS + 1):  # singly, because each row may be as large as the limit
                rows.append(values)
                size += values_size(dict(zip(names, map(presentable, values), strict=True)))
                if size > self._limits.bytes:
                    raise UsageError(f"{short_sql(self._sql)} returns more than {self._limits.bytes // MIB} MiB")
                if len(rows) * len(names) > RESULT_VALUES:
                    raise UsageError(f"{short_sql(self._sql)} returns more than {RESULT_VALUES} values; add a LIMIT")
        if len(rows) > LIVE_ROWS:
            raise UsageError(f"{short_sql(self._sql)} returns more than {LIVE_ROWS} rows; add a LIMIT")
        return rows


def _with_tables(sql: str, tables: Sequence[str]) -> str:
    """Add common table expressions to a query."""
    if not tables or not (start := _START.match(sql)):
        return sql
    return f"{start[1]}WITH {', '.join(tables)}{',' if start[2] else ''} {sql[start.end() :]}"


def _with_decimal_views(tx: Tx, sql: str) -> str:
    """Copy the application's views into a query if they read Decimals, since a stored view bypasses typed ones."""
    views = dict(tx.execute("SELECT name, sql FROM sqlite_master WHERE type = 'view'").fetchall())
    copies: list[str] = []
    while name := next((each for each in views if mentions(" ".join((sql, *copies)), each)), None):
        if found := _VIEW.fullmatch(views.pop(name)):
            copies.append(f"{found[1]} AS NOT MATERIALIZED ({found[2]}\n)")
    tables = mentioned_tables(tx, " ".join(copies)) if copies else ()
    is_shadowed = any(_defines(sql, table) for table in tables)  # a copy would read the query's own table
    return _with_tables(sql, copies) if not is_shadowed and any(decimal_columns(tx, each) for each in tables) else sql


def _defines(sql: str, name: str) -> bool:
    """Return whether a query has its own common table expression of this name."""
    after_name = r"""["'`\]\s]*(\([^()]*\)\s*)?AS\s*(NOT\s+)?(MATERIALIZED\s*)?\("""
    return re.search(rf"(?<!\w){re.escape(name)}{after_name}", sql, re.IGNORECASE) is not None


def _convert_params(sql: str, params: Params) -> Any:
    if not isinstance(sql, str):
        raise UsageError(f"the query must be a string containing a SELECT, got {sql!r}")
    try:
        if isinstance(params, Mapping):
            return {name: to_column_value(value) for name, value in params.items()}
        if isinstance(params, str | bytes) or not isinstance(params, Sequence):
            raise UsageError(f"the parameters of {short_sql(sql)} must be a sequence or a mapping")
        return tuple(map(to_column_value, params))
    except ValueError as error:
        raise UsageError(f"invalid parameter for {short_sql(sql)}: {error}") from error


def short_sql(sql: str) -> str:
    return repr(_short(sql))


def _short(sql: str) -> str:
    text = " ".join(sql.split())
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}…"


@contextmanager
def time_limit(tx: Tx, seconds: float) -> Iterator[None]:
    """Abort the enclosed statements with UsageError once they have run for this long."""
    end, late = time.monotonic() + seconds, False

    def is_late() -> bool:
        nonlocal late
        late = late or time.monotonic() > end
        return late

    def stop() -> None:
        nonlocal late
        late = True
        tx.interrupt()
        while not timer.finished.wait(_INTERRUPT_S):  # SQLite ignores an interrupt that comes between two statements
            tx.interrupt()

    # SQLite asks `is_late` after many steps, and a step can be slow. The timer alone could miss short statements.
    timer = threading.Timer(seconds, stop)
    timer.start()
    try:
        with tx.interrupting(is_late):
            yield
    except Exception as error:
        if late:
            raise UsageError(f"the query was stopped at its time limit of {seconds:g} s") from error
        raise
    finally:
        timer.cancel()
        timer.join()
