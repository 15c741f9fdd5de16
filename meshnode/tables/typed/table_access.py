"""The table API that `Node` and `Attached` have in common."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from typing import Protocol

from meshnode.api.views.common import ChangeView, Receipt
from meshnode.home.database_file import DatabaseFile
from meshnode.store.tables import queries
from meshnode.tables.typed import live_query, table
from meshnode.tables.typed.change_feed import ChangeFeed, ChangePage
from meshnode.tables.typed.live_query import live_rows, query_rows, rows_until
from meshnode.tables.typed.row_types import DICT, RowT
from meshnode.tables.typed.row_writes import RequestedWrite
from meshnode.tables.typed.sql_query import Params
from meshnode.tables.typed.table import MismatchHandler, Table
from meshnode.tables.typed.transaction import Transaction
from meshnode.tables.typed.transaction_scope import TransactionScope
from meshnode.util.public_errors import public


class AccessHost(table.TableHost, live_query.QueryHost, Protocol):
    """The interface that tables and live queries need from a node or an attached app."""


class TableAccess(ABC):
    """Typed tables, queries and transactions. A subclass supplies the database and the write path."""

    def __init__(self, feed: ChangeFeed, transactions: TransactionScope) -> None:
        self._feed = feed
        self._transactions = transactions

    @abstractmethod
    async def write_rows(self, writes: Sequence[RequestedWrite]) -> Receipt:
        """Apply prepared writes atomically."""

    async def _capture_sql_writes(self, schema: str, table: str) -> None:  # noqa: B027  # only a node has adopted files
        """Bring the table up to date with the adopted file that shows it."""

    async def _query_files(self: AccessHost) -> list[DatabaseFile]:
        """Return the files in which a query may find its tables, in order of preference."""
        return [self.storage.file]

    def table(self: AccessHost, name: str, row: type[RowT] = DICT) -> Table[RowT]:
        """Return a handle to the table `name` or `schema.name`.

        `row` is a dataclass, `msgspec.Struct` or pydantic model whose fields are the columns. By default rows are
        dicts. Raises UsageError if a field has a type that no column can store (SSP/1 §2).

        Use the handle rather than `add_table`, `put`, `get`, `rows` and `remove`, which serve the command line and the
        control API.
        """
        return Table(self, name, row)

    @public
    def live(
        self: AccessHost,
        sql: str,
        params: Params = (),
        *,
        row: type[RowT] = DICT,
        misfit: MismatchHandler | None = None,
    ) -> AsyncIterator[list[RowT]]:
        """Yield the result of a SELECT now and whenever it changes, until the node closes.

        The query runs on its own thread and read-only connection, and can read both replicated and local tables. Each
        result is a complete list of at most 100,000 dicts or `row` objects. Writes in quick succession produce one
        result. Raises UsageError if the statement is not a valid SELECT.

        With `row`, the query sees a table as `Table.rows` does, and `misfit` skips rows in the same way. It is called
        on the query's thread. Without it, a row that lacks a required value is skipped and logged.

        Use this rather than `follow_query`, which yields the form that the control API sends.
        """
        return live_rows(self, sql, params, row, misfit)

    @public
    async def query(
        self: AccessHost,
        sql: str,
        params: Params = (),
        *,
        row: type[RowT] = DICT,
        misfit: MismatchHandler | None = None,
    ) -> list[RowT]:
        """Run a SELECT once, like `live`. Without `misfit`, any row that does not fit raises RowError.

        Use this rather than `run_query`, which returns the form that the control API sends.
        """
        return await query_rows(self, sql, params, row, misfit)

    @public
    async def until(
        self: AccessHost,
        sql: str,
        params: Params = (),
        *,
        row: type[RowT] = DICT,
        when: Callable[[list[RowT]], object] = bool,
        timeout_s: float | None = None,
    ) -> list[RowT]:
        """Wait until a SELECT returns rows, or until `when(rows)` is true, and return the rows.

        A query that always returns a row, such as `count(*)`, needs `when` or a HAVING clause. Raises BehindError after
        `timeout_s` seconds, and ClosedError if the node closes first.
        """
        return await rows_until(self, sql, params, row, when, timeout_s)

    @public
    async def seq(self: AccessHost) -> int:
        """Return the latest change's sequence number. Take it before a read, and pass it to `changes` to miss none."""
        return await self.storage.read(queries.last_change)

    @public
    def changes(self, *, since: int | None = None, table: str | None = None) -> AsyncIterator[ChangeView]:
        """Yield changes after `since`, or from now on. If `since` is no longer retained, yield every row first."""
        return self._feed.changes(since=since, table=table)

    @public
    def change_pages(
        self, *, since: int | None, table: str | None, with_rows: bool = False
    ) -> AsyncIterator[ChangePage]:
        """Yield `changes` in pages. `with_rows` adds each change's row, read from the same snapshot."""
        return self._feed.change_pages(since=since, table=table, with_rows=with_rows)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Transaction]:
        """Collect writes to any tables, and commit them atomically when the block ends.

        Nothing is written if the block raises or any write fails. Inside the block, the task must write through the
        transaction: a direct write or a nested transaction raises UsageError.

        Use this rather than `import_rows` and `write_schema`, which serve the control API.
        """
        with self.collecting():
            transaction = Transaction()
            try:
                yield transaction
            finally:
                # End it after an error too, so that it accepts no more writes.
                writes = transaction.end()
        transaction.wrote(await self.write_rows(writes))

    def collecting(self) -> AbstractContextManager[None]:
        """Reject direct writes by the current task for the duration of a block, as `transaction` does."""
        return self._transactions.enter()

    def refuse_in_transaction(self) -> None:
        """Raise UsageError if the current task is inside a transaction."""
        self._transactions.check_outside()
