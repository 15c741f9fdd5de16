"""Live queries: a SELECT that is rerun when its result may have changed.

Each has its own thread and read-only connection. SQLite reports which tables it reads. If they are all replicated, the
change feed decides when to rerun it; otherwise any commit does.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing, nullcontext, suppress
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from meshnode.api.interface import values_size
from meshnode.api.views.common import RowView
from meshnode.errors import BehindError, ClosedError, NotFoundError, UsageError
from meshnode.features.tables import typed_sql
from meshnode.features.tables.field_types import to_column_value
from meshnode.features.tables.row_types import MismatchHandler, RowType
from meshnode.features.tables.time_limit import time_limit
from meshnode.home.database_file import DatabaseFile
from meshnode.limits import MIB
from meshnode.model.profiles import Access
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import adopted_files, queries, renames
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.queries import presentable
from meshnode.util.file_watch import database_stamp
from meshnode.util.notifier import ChangeNotifier

LIVE_ROWS: Final = 100_000  # limit per result, which stays in memory while the query runs
RESULT_VALUES: Final = 5_000_000  # under a size limit, which counts only text and blobs
LOOK_S: Final = 0.5  # poll interval for unreplicated tables, whose writers send no notification
REST_S: Final = 0.01  # minimum pause between runs; a slower query pauses as long as it took
_CHUNK: Final = 256  # rows read or compared at a time, so that other threads can run
_SHOWN_CHARACTERS: Final = 80

Params: TypeAlias = Sequence[Any] | Mapping[str, Any]


class QueryHost(Protocol):
    @property
    def storage(self) -> Storage: ...

    # Whether the node is closed. `refuse_ended` raises ClosedError in that case.
    def _ended(self) -> bool: ...

    def refuse_ended(self) -> None: ...

    async def _query_files(self) -> list[DatabaseFile]: ...


class QueryLimits(NamedTuple):
    seconds: float
    bytes: int
    value_bytes: int | None = None  # for one value, if less than `bytes`
    denied_functions: frozenset[str] = frozenset()


class _VersionCounters(NamedTuple):
    """Counters that reveal a change: SQLite's data and schema versions, and the end of the change feed."""

    commits: int
    schema: int
    change: int


async def query_rows(
    host: QueryHost, sql: str, params: Params, row: type[Any], misfit: MismatchHandler | None = None
) -> list[Any]:
    """Run a SELECT once. Cancelling the call interrupts the query."""
    host.refuse_ended()
    files = await host._query_files()
    _, rows = await run_once(lambda: LiveQuery(files, sql, params, row, misfit))
    return rows


async def run_once(prepare: Callable[[], LiveQuery]) -> tuple[LiveQuery, list[Any]]:
    """Run a query on a thread of its own, and return it, closed, with its rows. Cancelling interrupts it."""
    started: list[LiveQuery] = []
    cancelled = False

    def run() -> tuple[LiveQuery, list[Any]]:
        with closing(prepare()) as query:
            started.append(query)
            if cancelled:  # during `prepare`, when there was no query to interrupt
                query.interrupt()
            return query, query.poll() or []

    try:
        return await asyncio.to_thread(run)
    except asyncio.CancelledError:
        cancelled = True
        for query in started:
            query.interrupt()
        raise


async def live_rows(
    host: QueryHost, sql: str, params: Params, row: type[Any], misfit: MismatchHandler | None = None
) -> AsyncGenerator[list[Any]]:
    """Yield the current result, then each different one, until the node closes.

    `row` is the row type. A row that does not fit it is skipped if there is a `misfit` handler to report it to.
    """
    if host._ended():
        return
    changed, loop = host.storage.changed, asyncio.get_running_loop()
    thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="meshnode-live")
    query: LiveQuery | None = None
    try:
        files = await host._query_files()
        query = await loop.run_in_executor(thread, LiveQuery, files, sql, params, row, misfit)
        while not host._ended():
            notified, began = changed.listen(), loop.time()
            # Some applications' files are synced only while closed, so the query must not keep one open between polls.
            adopted = await host.storage.read(adopted_files.primary) if len(files) > 1 else None
            must_close = adopted is not None and adopted.options.profile.access is Access.WHEN_CLOSED
            result = await loop.run_in_executor(thread, query.poll_and_close if must_close else query.poll)
            took = loop.time() - began
            if result is not None:
                yield result
            # The application's writes to unreplicated tables send no notification, so those are polled.
            await ChangeNotifier.wait(notified, LOOK_S if query.reads_local_tables else None)
            if not host._ended():
                await asyncio.sleep(max(REST_S, took))  # coalesces a burst of writes
    finally:
        if query is not None:
            query.interrupt()
            thread.submit(query.close)
        thread.shutdown(wait=False)


async def rows_until(
    host: QueryHost,
    sql: str,
    params: Params,
    row: type[Any],
    when: Callable[[list[Any]], object],
    timeout_s: float | None,
) -> list[Any]:
    """Return the first result that satisfies `when`. Raises BehindError on timeout, ClosedError on close."""
    try:
        async with asyncio.timeout(timeout_s):
            async with aclosing(live_rows(host, sql, params, row)) as results:
                async for rows in results:
                    if when(rows):
                        return rows
    except TimeoutError as error:
        raise BehindError(
            f"timed out after {timeout_s} s waiting for a matching result from {short_sql(sql)}"
        ) from error
    raise ClosedError("the node was closed while waiting for a query result")


class LiveQuery:
    """A SELECT and its last result. Only `interrupt` may be called from another thread.

    It runs in the first of `files` that has its tables: an adopted file, or else the store.
    """

    def __init__(
        self,
        files: Sequence[DatabaseFile],
        sql: str,
        params: Params,
        row: type[Any],
        misfit: MismatchHandler | None = None,
        limits: QueryLimits | None = None,
    ) -> None:
        self.columns: list[str] = []  # of the last result
        self._limits = limits
        self.reads_local_tables = False  # whether it reads an unreplicated table
        self._sql = sql
        self._params = _convert_params(sql, params)
        self._row_type: RowType[Any] = RowType.of(_short(sql), row)
        self._misfit = misfit
        self._key_names: Sequence[str] = ()  # of the table that the row type describes
        self._aliases: set[str] = set()  # the former column names that the query uses
        self._tables: list[ReplicatedTable] = []  # the replicated tables that it may read
        self._file, *self._other_files = files
        self._reader = self._file.reader()
        self._reads: set[str] = set()  # the tables that the last run read
        self._last: list[tuple[Any, ...]] | None = None
        self._version: _VersionCounters | None = None
        self._ended = False
        self._stamp_when_closed: object = None  # the file's stamp at the last poll, while the connection is closed

    def poll_and_close(self) -> list[Any] | None:
        """Run `poll`, then close an adopted file, because some files are synced only while nothing has them open."""
        # The stamp has the inode, size and modification time of the database, and those of its WAL or None.
        stamp = database_stamp(self._file.path)
        has_wal = stamp[1] is not None  # a commit in a WAL can become visible without changing the stamp
        if stamp == self._stamp_when_closed and not has_wal:
            return None
        rows = self.poll()
        if self._other_files:  # the last of the files is the store, which may stay open
            self._reader.close()
            self._stamp_when_closed = stamp
        return rows

    def poll(self) -> list[Any] | None:
        """Return the rows, or None if they are unchanged. Raises UsageError if SQLite rejects the query."""
        if self._stamp_when_closed is not None:  # `poll_and_close` closed the file
            self._reader = self._file.reader()
            self._version = self._stamp_when_closed = None
        try:
            return self._poll_once()
        except UsageError as error:
            if self._add_aliases(str(error.__cause__ or "")):  # the query uses a column's former name
                return self.poll()
            if not (self._other_files and "no such table" in str(error)):
                raise
        # This file lacks one of the query's tables, so try the next.
        self._reader.close()
        self._file, *self._other_files = self._other_files
        self._reader, self._version = self._file.reader(), None
        return self.poll()

    def _add_aliases(self, error_text: str) -> bool:
        """Expose the former column names that an SQLite error mentions. Return whether to retry the query.

        A query may use a column's name from before a rename. Exposing all such names could make a join ambiguous.
        """
        known = {name for table in self._tables for name in table.aliases}
        missed = {name for name in known - self._aliases if typed_sql.mentions(error_text, name)}
        self._aliases |= missed
        return bool(missed)

    def _poll_once(self) -> list[Any] | None:
        """Run the query if its tables may have changed. Return the rows, or None if they are the same as last time."""
        with self._reader.snapshot() as tx:
            version = _version(tx)
            if self._version is not None and not self._may_differ(tx, self._version, version):
                self._version = version
                return None
            shadowed = self._shadow_tables(tx)  # whether temporary typed views stand in for tables
            with time_limit(tx, self._limits.seconds) if self._limits else nullcontext():
                self.columns, rows = self._run(tx)
            # Only the typed views read this internal table, which must not make the query rerun at every commit.
            if shadowed and not typed_sql.mentions(self._sql, typed_sql.STATES_TABLE):
                self._reads.discard(typed_sql.STATES_TABLE)
            self.reads_local_tables = not self._reads <= _mesh_tables(tx).keys()
            self._version = version
        if self._last is not None and _rows_equal(self._last, rows):
            return None
        self._last = rows
        names = self._field_names()
        return list(self._row_type.rows((self._view(names, values) for values in rows), self._misfit))

    def _field_names(self) -> list[str]:
        """Return the result's column names, with a renamed column under the name that the row type has for it."""
        fields = {field.column for field in self._row_type.fields}
        missing = fields.difference(self.columns)
        field_of_column = {
            table.aliases[name]: name for table in self._tables for name in missing & table.aliases.keys()
        }
        return [name if name in fields else field_of_column.get(name, name) for name in self.columns]

    def interrupt(self) -> None:
        self._ended = True
        with suppress(self._file.sqlite.ProgrammingError):  # it is closed between polls
            self._reader.interrupt()

    def close(self) -> None:
        self._reader.close()

    def _may_differ(self, tx: Tx, before: _VersionCounters, now: _VersionCounters) -> bool:
        """Return whether a table that the query reads may have changed.

        The change feed covers only replicated tables. For any other, or if the feed was trimmed, every commit counts.
        """
        if self.reads_local_tables or before.schema != now.schema:
            return before != now
        if before.change == now.change:
            return False
        tables = _mesh_tables(tx)
        numbers = [tables[name] for name in self._reads if name in tables]
        marks = ", ".join("?" * len(numbers))
        newest = tx.execute(
            f"SELECT max(seq) FROM meshnode_changes WHERE seq > ? AND table_no IN ({marks})",  # noqa: S608
            (before.change, *numbers),
        ).fetchone()[0]
        return newest is not None or queries.oldest_change(tx) > before.change + 1

    def _run(self, tx: Tx) -> tuple[list[str], list[tuple[Any, ...]]]:
        """Execute the SELECT within its limits, noting the tables that it reads. Return its column names and rows."""
        self._reads.clear()
        if self._limits:
            self._reader.limit_values(self._limits.value_bytes or self._limits.bytes)
        denied = self._limits.denied_functions if self._limits else ()
        if self._ended:  # SQLite ignores an interrupt that comes before the statement starts
            return [], []
        try:
            cursor = self._reader.select(tx, self._sql, self._params, self._reads, denied)
            if cursor.description is None:
                raise UsageError(f"{short_sql(self._sql)} is not a SELECT statement")
            names = [column[0] for column in cursor.description]
            if duplicates := {name for name in names if names.count(name) > 1}:
                cursor.close()
                raise UsageError(
                    f"{short_sql(self._sql)} has several columns named {min(duplicates)!r}; rename them with AS"
                )
            rows: list[tuple[Any, ...]] = []
            size = 0
            # Under a size limit, fetch rows singly, because each may be as large as the limit.
            while not self._ended and (chunk := cursor.fetchmany(1 if self._limits else _CHUNK)):
                rows += [tuple(map(presentable, values)) for values in chunk]
                if self._limits:
                    size += values_size(dict(zip(names, rows[-1], strict=True)))
                if self._limits and size > self._limits.bytes:
                    raise UsageError(f"{short_sql(self._sql)} returns more than {self._limits.bytes // MIB} MiB")
                if self._limits and len(rows) * len(names) > RESULT_VALUES:
                    raise UsageError(f"{short_sql(self._sql)} returns more than {RESULT_VALUES} values; add a LIMIT")
                if len(rows) > LIVE_ROWS:
                    raise UsageError(f"{short_sql(self._sql)} returns more than {LIVE_ROWS} rows; add a LIMIT")
        except (self._file.sqlite.Error, self._file.sqlite.Warning) as error:
            if self._ended:  # `interrupt` caused the error, not the caller's SQL
                raise
            what = "only a SELECT can be run here" if "not authorized" in str(error) else str(error)
            raise UsageError(f"{short_sql(self._sql)}: {what}") from error
        return names, rows

    def _view(self, names: Sequence[str], values: Sequence[Any]) -> RowView:
        """Wrap one result row. Its key has only those key columns that the query selects."""
        columns = dict(zip(names, values, strict=True))
        return RowView(key={name: columns[name] for name in self._key_names if name in columns}, columns=columns)

    def _shadow_tables(self, tx: Tx) -> bool:
        """Cover the query's tables with temporary views of the same name. Return whether any needed one.

        A view fills in the row type's defaults, leaves out partly deleted rows, and adds former column names.

        Also record these tables in `_tables`, and the row type's key in `_key_names`.
        """
        shadowed, self._tables = False, []
        if not migrations.is_present(tx):  # an adopted file has no table registry
            return shadowed
        for entry in TableNumbers().registered(tx):
            if not typed_sql.mentions(self._sql, entry.text):
                continue
            if not (self._row_type.fields or renames.read(tx, entry.no)):  # dict rows need only former names
                continue
            try:
                table = queries.Table(tx, entry.schema, entry.name)
            except NotFoundError:  # it is unusable for replication, but SQL may still read it
                continue
            self._tables.append(table.destination)
            if self._row_type.fields and self._row_type.describes(table.destination):
                self._key_names = [column.name for column in table.destination.key]
            if view := typed_sql.view_for_query(tx, table, self._row_type, self._sql, self._aliases):
                self._reader.shadow(tx, quote(entry.text), view)
                shadowed = True
        return shadowed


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


def _version(tx: Tx) -> _VersionCounters:
    """Read the counters that show whether the database has changed. An adopted file has no change feed, hence 0."""
    commits = tx.execute("PRAGMA data_version").fetchone()[0]
    schema = tx.execute("PRAGMA schema_version").fetchone()[0]
    return _VersionCounters(commits, schema, queries.last_change(tx) if migrations.is_present(tx) else 0)


def _mesh_tables(tx: Tx) -> dict[str, int]:
    """Map the SQL name of each registered table to its number. Empty in an adopted file, which has no registry."""
    found = TableNumbers().registered(tx) if migrations.is_present(tx) else []
    return {each.text: each.no for each in found if each.no is not None}


def _rows_equal(before: list[tuple[Any, ...]], now: list[tuple[Any, ...]]) -> bool:
    """Compare in chunks, because one long comparison would hold the GIL."""
    starts = range(0, len(now), _CHUNK)
    return len(before) == len(now) and all(before[at : at + _CHUNK] == now[at : at + _CHUNK] for at in starts)


def short_sql(sql: str) -> str:
    return repr(_short(sql))


def _short(sql: str) -> str:
    text = " ".join(sql.split())
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}…"
