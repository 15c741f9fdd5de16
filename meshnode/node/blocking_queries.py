"""Blocking versions of the table and query methods in `features.tables.service`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar, overload

from meshnode.features.tables.live_query import live_rows, query_rows, rows_until
from meshnode.features.tables.sql_query import Params, SqlQuery
from meshnode.features.tables.table import MismatchHandler, Table
from meshnode.node.blocking_table import BlockingTable
from meshnode.node.callbacks import Subscription
from meshnode.node.direct_reads import read_directly
from meshnode.node.threaded import BlockingIterator, ErrorCallback, N, Threaded

T = TypeVar("T")


class BlockingTables(Threaded[N], Generic[N]):
    @overload
    def table(self, name: str) -> BlockingTable[dict[str, Any]]: ...

    @overload
    def table(self, name: str, row: type[T]) -> BlockingTable[T]: ...

    def table(self, name: str, row: type[Any] = dict) -> BlockingTable[Any]:
        """Return a handle to a table. `row` is a dataclass, msgspec.Struct or pydantic model; the default is dict."""
        return BlockingTable(self, Table(self._node, name, row))

    @overload
    def live(self, sql: str, params: Params = ...) -> BlockingIterator[list[dict[str, Any]]]: ...

    @overload
    def live(
        self, sql: str, params: Params = ..., *, row: type[T], misfit: MismatchHandler | None = ...
    ) -> BlockingIterator[list[T]]: ...

    def live(
        self, sql: str, params: Params = (), *, row: type[Any] = dict, misfit: MismatchHandler | None = None
    ) -> BlockingIterator[list[Any]]:
        """Iterate over the results of a SELECT: the current one, then a new one whenever it changes."""
        return self.follow(lambda node: live_rows(node, sql, params, row, misfit))

    @overload
    def query(self, sql: str, params: Params = ...) -> list[dict[str, Any]]: ...

    @overload
    def query(
        self, sql: str, params: Params = ..., *, row: type[T], misfit: MismatchHandler | None = ...
    ) -> list[T]: ...

    def query(
        self, sql: str, params: Params = (), *, row: type[Any] = dict, misfit: MismatchHandler | None = None
    ) -> list[Any]:
        """Run a SELECT and return its rows."""
        page = read_directly(self, SqlQuery(sql, params, row).run)
        return (
            self.run(lambda node: query_rows(node, sql, params, row, misfit))
            if page is None
            else list(page.rows(misfit))
        )

    @overload
    def until(
        self,
        sql: str,
        params: Params = ...,
        *,
        when: Callable[[list[dict[str, Any]]], object] = ...,
        timeout_s: float | None = ...,
    ) -> list[dict[str, Any]]: ...

    @overload
    def until(
        self,
        sql: str,
        params: Params = ...,
        *,
        row: type[T],
        when: Callable[[list[T]], object] = ...,
        timeout_s: float | None = ...,
    ) -> list[T]: ...

    def until(
        self,
        sql: str,
        params: Params = (),
        *,
        row: type[Any] = dict,
        when: Callable[[list[Any]], object] = bool,
        timeout_s: float | None = None,
    ) -> list[Any]:
        """Wait until a SELECT returns rows, or until `when(rows)` is true, and return the rows.

        `when` runs on the node's thread. Raises BehindError after `timeout_s` seconds.
        """
        return self.run(lambda node: rows_until(node, sql, params, row, when, timeout_s))

    @overload
    def on_live(
        self,
        callback: Callable[[list[dict[str, Any]]], object],
        sql: str,
        params: Params = ...,
        *,
        failed: ErrorCallback | None = ...,
    ) -> Subscription[list[dict[str, Any]]]: ...

    @overload
    def on_live(
        self,
        callback: Callable[[list[T]], object],
        sql: str,
        params: Params = ...,
        *,
        row: type[T],
        misfit: MismatchHandler | None = ...,
        failed: ErrorCallback | None = ...,
    ) -> Subscription[list[T]]: ...

    def on_live(
        self,
        callback: Callable[[list[Any]], object],
        sql: str,
        params: Params = (),
        *,
        row: type[Any] = dict,
        misfit: MismatchHandler | None = None,
        failed: ErrorCallback | None = None,
    ) -> Subscription[list[Any]]:
        """Call `callback` with the result of a SELECT, now and whenever it changes. Errors go to `failed`."""
        return self.subscribe(lambda node: live_rows(node, sql, params, row, misfit), callback, failed)
