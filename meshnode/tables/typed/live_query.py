"""Live queries: a SELECT that is rerun when its result may have changed.

Each has its own thread and read-only connection. If every table that it reads or names is replicated, the change feed
decides when to rerun it. Otherwise, as for a view, any commit does.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, closing, nullcontext, suppress
from typing import Any, Final, NamedTuple, Protocol

from meshnode.errors import BehindError, ClosedError, UsageError
from meshnode.home.database_file import DatabaseFile
from meshnode.model.profiles import Access
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, queries
from meshnode.tables.typed.partial_rows import PartialRows
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_types import MismatchHandler, Page
from meshnode.tables.typed.sql_query import Params as Params
from meshnode.tables.typed.sql_query import QueryLimits, SqlQuery, short_sql, time_limit
from meshnode.tables.typed.typed_sql import mentioned_tables
from meshnode.util.file_watch import database_stamp
from meshnode.util.paths import inode
from meshnode.util.tasks import ChangeNotifier
from meshnode.util.workers import Workers

LOOK_S: Final = 0.5  # poll interval for unreplicated tables, whose writers send no notification
REST_S: Final = 0.01  # minimum pause between runs; a slower query pauses as long as it took
_CHUNK: Final = 256  # rows compared at a time, so that other threads can run


class QueryHost(Protocol):
    @property
    def storage(self) -> Storage: ...

    # Whether the node is closed. `refuse_ended` raises ClosedError in that case.
    def _ended(self) -> bool: ...

    def refuse_ended(self) -> None: ...

    async def _query_files(self) -> list[DatabaseFile]: ...


class _VersionCounters(NamedTuple):
    """Counters that reveal a change: SQLite's data and schema versions, and the end of the change feed."""

    commits: int | None
    schema: int | None
    change: int


async def query_rows(
    host: QueryHost, sql: str, params: Params, row: type[Any], misfit: MismatchHandler | None = None
) -> list[Any]:
    """Run a SELECT once. Cancelling the call interrupts the query."""
    host.refuse_ended()
    files = await host._query_files()
    if files == [host.storage.file]:  # the store, whose connections stay open
        query = SqlQuery(sql, params, row)
        return await host.storage.read(lambda tx: list(query.run(tx, ReadCache.of(tx)).rows(misfit)), slow=True)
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
    """Yield the current result, then each different one, until the node closes."""
    if host._ended():
        return
    changed, loop = host.storage.changed, asyncio.get_running_loop()
    opened = host.storage, host.storage.pool.generation
    thread = Workers("meshnode-live", 1)
    query: LiveQuery | None = None
    try:
        files = await host._query_files()
        query = await loop.run_in_executor(thread, LiveQuery, files, sql, params, row, misfit or PartialRows().skip)
        while not host._ended():
            notified, began = changed.listen(), loop.time()
            if opened != (opened := (host.storage, host.storage.pool.generation)):  # as after a join or a rebuild
                await loop.run_in_executor(thread, query.reconnect)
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
        self.reads_local_tables = False  # whether it reads an unreplicated table
        self._query = SqlQuery(sql, params, row, limits)
        self._sql = sql
        self._reads: frozenset[str] = frozenset()  # the tables and views on which the last result may depend
        self._limits = limits
        self._misfit = misfit
        self._file, *self._other_files = files
        self._inode = inode(self._file.path)
        self._reader = self._file.reader()
        self._last: Page | None = None
        self._version: _VersionCounters | None = None
        self._ended = False
        self._stamp_when_closed: object = None  # the file's stamp at the last poll, while the connection is closed

    @property
    def columns(self) -> list[str]:
        return self._query.columns

    def poll_and_close(self) -> list[Any] | None:
        """Run `poll`, then close an adopted file, because some files are synced only while nothing has them open."""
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
        is_replaced = inode(self._file.path) not in (self._inode, 0)
        if is_replaced or self._stamp_when_closed is not None:  # the latter if `poll_and_close` closed the file
            self.reconnect()
        try:
            return self._poll_once()
        except UsageError as error:
            if not (self._other_files and "no such table" in str(error)):
                raise
        # This file lacks one of the query's tables, so try the next.
        self._file, *self._other_files = self._other_files
        self.reconnect()
        return self.poll()

    def reconnect(self) -> None:
        """Open the file again, and let the next poll run the query."""
        self._reader.close()
        self._inode = inode(self._file.path)
        self._reader = self._file.reader()
        self._version = self._stamp_when_closed = None

    def _poll_once(self) -> list[Any] | None:
        """Run the query if its tables may have changed. Return the rows, or None if they are the same as last time."""
        with self._reader.snapshot() as tx:
            cache = ReadCache.of(tx)
            version = _VersionCounters(cache.commit, cache.schema_version, cache.last_change)
            numbers = {each.text: each.no for each in cache.entries if each.no not in cache.adopted}
            if self._version is not None and not self._may_differ(tx, numbers, self._version, version):
                self._version = version
                return None
            if self._ended:  # SQLite ignores an interrupt that comes before the statement starts
                return None
            page = self._run(tx)
            # SQLite does not report a table whose only use is in a USING or NATURAL join.
            self._reads = self._query.reads | cache.plan(self._sql, lambda: mentioned_tables(tx, self._sql))
            self.reads_local_tables = not self._reads <= {each.text for each in cache.entries}
            self._version = version
        if self._last is not None and self._last.names == page.names and _rows_equal(self._last.cells, page.cells):
            return None
        self._last = page
        return list(page.rows(self._misfit))

    def _run(self, tx: Tx) -> Page:
        if self._limits:
            self._reader.limit_values(self._limits.value_bytes or self._limits.bytes)
        else:
            self._reader.abort_when(lambda: self._ended)
        with time_limit(tx, self._limits.seconds) if self._limits else nullcontext():
            return self._query.run(tx, ReadCache.of(tx))

    def interrupt(self) -> None:
        self._ended = True
        with suppress(self._file.sqlite.ProgrammingError):  # it is closed between polls
            self._reader.interrupt()

    def close(self) -> None:
        self._reader.close()

    def _may_differ(
        self, tx: Tx, tables: dict[str, int | None], before: _VersionCounters, now: _VersionCounters
    ) -> bool:
        """Return whether a table that the query reads may have changed.

        The change feed does not cover unreplicated tables, or what an adopted file hides. For those, or if the feed was
        trimmed, every commit counts.
        """
        if not self._reads <= tables.keys() or before.schema != now.schema:
            return before != now
        if before.change == now.change:
            return False
        numbers = [tables[name] for name in self._reads]
        marks = ", ".join("?" * len(numbers))
        newest = tx.execute(
            f"SELECT max(seq) FROM meshnode_changes WHERE seq > ? AND table_no IN ({marks})",  # noqa: S608
            (before.change, *numbers),
        ).fetchone()[0]
        return newest is not None or queries.oldest_change(tx) > before.change + 1


def _rows_equal(before: Sequence[object], now: Sequence[object]) -> bool:
    """Compare in chunks, because one long comparison would hold the GIL."""
    starts = range(0, len(now), _CHUNK)
    return len(before) == len(now) and all(before[at : at + _CHUNK] == now[at : at + _CHUNK] for at in starts)
