"""Run queries on connections that stay open for a moment, because opening one costs as much as many queries.

They do not stay open for longer, so that an application that has closed its own can move or replace the file.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from meshnode.errors import UsageError
from meshnode.features.tables.read_cache import ReadCache
from meshnode.features.tables.sql_query import Params, SqlQuery
from meshnode.home.database_file import DatabaseFile
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.reader import Reader

_OPEN_S: Final = 0.5


def check_params(params: Params) -> None:
    """Refuse a datetime. Compared with a column that has another text form, it would select other rows."""
    for value in params.values() if isinstance(params, Mapping) else params if isinstance(params, Iterable) else ():
        if isinstance(value, datetime):
            raise UsageError('pass a datetime in the form that its column has, such as f"{when:%Y-%m-%d %H:%M:%S}"')


class Readers:
    """A pool of connections to one file. Create it on the node's event loop, and use it on any thread."""

    def __init__(self, runtime: Runtime, file: Callable[[], DatabaseFile]) -> None:
        self._runtime, self._file, self._loop = runtime, file, asyncio.get_running_loop()
        self._idle: list[Reader] = []

    def query(self, sql: str, params: Params, row: type[Any], is_over: Callable[[], bool] = bool) -> list[Any]:
        """Run a SELECT, which is aborted once it `is_over`. This blocks."""
        self._runtime.check_open()
        check_params(params)
        query, idle = SqlQuery(sql, params, row), self._idle
        try:
            reader = idle.pop()
        except IndexError:
            file = self._file()
            reader = Reader(file.path, sqlite=sqlite3, mode="rw", collations=file.collations)
            asyncio.run_coroutine_threadsafe(self._close_soon(), self._loop)
        try:
            reader.abort_when(is_over)
            with reader.snapshot() as tx:
                page = query.run(tx, ReadCache.of(tx))
        finally:
            idle.append(reader)
            if idle is not self._idle:  # `close` has run meanwhile
                _close_all(idle)
        return list(page.rows(None))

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
