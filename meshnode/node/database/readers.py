"""Run queries on connections that stay open for a moment, because opening one costs as much as many queries.

They do not stay open for longer, so that an application that has closed its own can move or replace the file.
"""

import asyncio
import re
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from meshnode.errors import UsageError
from meshnode.home.database_file import DatabaseFile
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.reader import Reader
from meshnode.tables.typed.decimal_sql import texts_before
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.sql_query import Params, SqlQuery
from meshnode.util.own_connections import STORABLE

_OPEN_S: Final = 0.5
_IN_DATE_FUNCTION: Final = re.compile(
    r"\b(date|time|datetime|julianday|unixepoch|strftime|timediff)\s*\([^()]*\Z", re.I
)


def checked_query(sql: str, params: Params, row: type[Any]) -> SqlQuery:
    """Refuse a datetime outside a date function. Compared with text in another form, it would select other rows."""
    query = SqlQuery(sql, _adapted(params), row)
    if not all(map(_IN_DATE_FUNCTION.search, texts_before(sql, params, datetime))):
        raise UsageError("a datetime must be the argument of a date function, as in `julianday(at) >= julianday(?)`")
    return query


def _adapted(params: Params) -> Params:
    """Apply the application's adapters to storable values, as its connections did when they stored such values."""

    def adapt(value: object) -> object:
        return sqlite3.adapt(value, sqlite3.PrepareProtocol, value) if isinstance(value, STORABLE) else value

    if isinstance(params, Mapping):
        return {name: adapt(value) for name, value in params.items()}
    return [*map(adapt, params)] if isinstance(params, list | tuple) else params


class Readers:
    """A pool of connections to one file. Create it on the node's event loop, and use it on any thread."""

    def __init__(self, runtime: Runtime, file: Callable[[], DatabaseFile], wait: Callable[[int | None], bool]) -> None:
        self._wait = wait  # given the schema version; returns whether the file may have new rows
        self._runtime, self._file, self._loop = runtime, file, asyncio.get_running_loop()
        self._idle: list[Reader] = []

    def query(self, sql: str, params: Params, row: type[Any], is_over: Callable[[], bool] = bool) -> list[Any]:
        """Run a SELECT, which is aborted once it `is_over`. This blocks."""
        self._runtime.check_open()
        query, idle = checked_query(sql, params, row), self._idle
        try:
            reader = idle.pop()
        except IndexError:
            reader = self._file().reader(mode="rw")
            asyncio.run_coroutine_threadsafe(self._close_soon(), self._loop)
        try:
            reader.abort_when(is_over)
            with reader.snapshot() as tx:
                cache = ReadCache.of(tx)
                page = query.run(tx, cache)
        finally:
            idle.append(reader)
            if idle is not self._idle:  # `close` has run meanwhile
                _close_all(idle)
        return self.query(sql, params, row, is_over) if self._wait(cache.schema_version) else list(page.rows(None))

    def close(self) -> None:
        """Close the idle connections now, and the others after their queries."""
        idle, self._idle = self._idle, []
        _close_all(idle)

    async def _close_soon(self) -> None:
        try:
            await asyncio.wait_for(self._runtime.closing.wait(), _OPEN_S)
            self.close()
        except TimeoutError:
            await asyncio.to_thread(self.close)  # the last connection to close runs a checkpoint


def _close_all(readers: list[Reader]) -> None:
    with suppress(IndexError):  # another thread may take the last one at any time
        while True:
            readers.pop().close()
