"""Blocking versions of the table and query methods in `features.tables.service`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic

from meshnode.features.tables.live_query import live_rows, query_rows, rows_until
from meshnode.features.tables.row_types import DICT, RowT
from meshnode.features.tables.sql_query import Params, SqlQuery
from meshnode.features.tables.table import MismatchHandler, Table
from meshnode.node.blocking_table import BlockingTable
from meshnode.node.callbacks import Subscription
from meshnode.node.direct_reads import read_directly
from meshnode.node.threaded import BlockingIterator, ErrorCallback, N, Threaded


class BlockingTables(Threaded[N], Generic[N]):
    def table(self, name: str, row: type[RowT] = DICT) -> BlockingTable[RowT]:
        """Return a handle to a table. `row` is a dataclass, msgspec.Struct or pydantic model; the default is dict."""
        return BlockingTable(self, Table(self._node, name, row))

    def live(
        self, sql: str, params: Params = (), *, row: type[RowT] = DICT, misfit: MismatchHandler | None = None
    ) -> BlockingIterator[list[RowT]]:
        """Iterate over the results of a SELECT: the current one, then a new one whenever it changes."""
        return self.follow(lambda node: live_rows(node, sql, params, row, misfit))

    def query(
        self, sql: str, params: Params = (), *, row: type[RowT] = DICT, misfit: MismatchHandler | None = None
    ) -> list[RowT]:
        """Run a SELECT and return its rows."""
        if (page := read_directly(self, SqlQuery(sql, params, row).run)) is not None:
            return list(page.rows(misfit))
        return self.run(lambda node: query_rows(node, sql, params, row, misfit))

    def until(
        self,
        sql: str,
        params: Params = (),
        *,
        row: type[RowT] = DICT,
        when: Callable[[list[RowT]], object] = bool,
        timeout_s: float | None = None,
    ) -> list[RowT]:
        """Wait until a SELECT returns rows, or until `when(rows)` is true, and return the rows.

        `when` runs on the node's thread. Raises BehindError after `timeout_s` seconds.
        """
        return self.run(lambda node: rows_until(node, sql, params, row, when, timeout_s))

    def on_live(
        self,
        callback: Callable[[list[RowT]], object],
        sql: str,
        params: Params = (),
        *,
        row: type[RowT] = DICT,
        misfit: MismatchHandler | None = None,
        failed: ErrorCallback | None = None,
    ) -> Subscription[list[RowT]]:
        """Call `callback` with the result of a SELECT, now and whenever it changes. Errors go to `failed`."""
        return self.subscribe(lambda node: live_rows(node, sql, params, row, misfit), callback, failed)
