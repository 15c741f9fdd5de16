"""Blocking tables and queries. They read on the caller's own thread where they can."""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any, Self

from meshnode.api.views.common import Receipt
from meshnode.node.callbacks import Subscription
from meshnode.node.threaded import BlockingIterator, ErrorCallback, Threaded
from meshnode.store.sqlite.database import Tx
from meshnode.tables.typed.change import Change
from meshnode.tables.typed.live_query import live_rows, query_rows, rows_until
from meshnode.tables.typed.pydantic_models import copy_row
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_types import DICT, RowT
from meshnode.tables.typed.row_writes import RequestedWrite, check_one_base, no_row_to_edit
from meshnode.tables.typed.sql_query import Params, SqlQuery
from meshnode.tables.typed.table import Key, MismatchHandler, Table
from meshnode.tables.typed.table_access import AccessHost
from meshnode.tables.typed.where import Where
from meshnode.util.public_errors import BOUNDARY, public, public_methods


@public_methods
class BlockingTables[N: AccessHost](Threaded[N]):
    def table(self, name: str, row: type[RowT] = DICT) -> BlockingTable[RowT]:
        """Return a handle to a table. `row` is a dataclass, msgspec.Struct or pydantic model; the default is dict."""
        return BlockingTable(self, Table(self._node, name, row))

    def live(
        self, sql: str, params: Params = (), *, row: type[RowT] = DICT, misfit: MismatchHandler | None = None
    ) -> BlockingIterator[list[RowT]]:
        """Iterate over the results of a SELECT: the current one, then a new one whenever it changes."""
        return self.follow(lambda node: public(live_rows)(node, sql, params, row, misfit), endless=True)

    def query(
        self, sql: str, params: Params = (), *, row: type[RowT] = DICT, misfit: MismatchHandler | None = None
    ) -> list[RowT]:
        """Run a SELECT and return its rows."""
        if (page := _read_directly(self, SqlQuery(sql, params, row).run)) is not None:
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
        return self.subscribe(lambda node: public(live_rows)(node, sql, params, row, misfit), callback, failed)


@public_methods
class BlockingTable[T]:
    """A replicated table for code without asyncio. See `Table` for arguments and errors."""

    def __init__(self, node: Threaded[Any], table: Table[T]) -> None:
        self._node = node
        self._table = table

    @property
    def name(self) -> str:
        """The table's name, as `name` or `schema.name`."""
        return self._table.name

    def create(
        self,
        *,
        key: str | Sequence[str],
        own_numbers: bool = False,
        table_class: str | None = None,
        renamed: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
        indexes: Sequence[str | Sequence[str]] | None = None,
        search: str | Sequence[str] | None = None,
        substrings: bool = False,
    ) -> Self:
        """Create the SQL table or add its missing columns, register it for replication, and return self."""
        self._node.run(
            lambda _: self._table.create(
                key=key,
                own_numbers=own_numbers,
                table_class=table_class,
                renamed=renamed,
                merge=merge,
                indexes=indexes,
                search=search,
                substrings=substrings,
            )
        )
        return self

    def upsert(self, *rows: T, base: T | None = None) -> Receipt:
        """Insert or update rows atomically, writing only the columns that differ from the row, and from `base`."""
        check_one_base(rows, base)
        return self._node.write([self._table.upserting(row, base) for row in rows])

    def patch(self, key: Key, /, **columns: Any) -> Receipt:
        """Set the given columns of a row. Raises NotFoundError if the row does not exist."""
        return self._node.write([self._table.patching(key, columns)])

    @contextmanager
    def edit(self, key: Key, /) -> Iterator[T]:
        """Read a row, and save the fields that the block changes. Raises NotFoundError if it does not exist."""
        if (base := self.get(key)) is None:
            raise no_row_to_edit(self.name, repr(key))
        yield (row := copy_row(base))
        self.upsert(row, base=base)

    def delete(self, key: Key, /) -> Receipt:
        """Delete a row. Raises NotFoundError if it does not exist."""
        return self._node.write([self._table.deleting(key)])

    def delete_where(self, where: Where | Mapping[str, Any], /) -> Receipt:
        """Delete all rows that match `where`. Pass `{}` to delete every row."""
        return self._node.write([self._table.deleting_where(where)])

    def get(self, key: Key, /) -> T | None:
        """Return the row with this key, or None."""
        row: T | None = self._read(self._table._getting(key)).first()
        return row

    def rows(
        self,
        where: Where | Mapping[str, Any] | None = None,
        *,
        order_by: str | Sequence[str] = (),
        limit: int | None = None,
        offset: int = 0,
        misfit: MismatchHandler | None = None,
    ) -> BlockingIterator[T]:
        """Iterate over the rows, or those that match `where`, sorted by `order_by` and then by key."""

        def pages() -> Iterator[Iterator[T]]:
            found = self._table._pages(where, order_by, limit, offset)
            while not found.done:
                yield self._read(found.read, slow=found.may_be_slow).rows(misfit)

        return BlockingRows(self._node, pages())

    def count(self, where: Where | Mapping[str, Any] | None = None) -> int:
        """Return the number of rows, or of those that match `where`."""
        return self._read(self._table._pages(where).count, slow=True)

    def _read[R](self, read: Callable[[Tx, ReadCache], R], *, slow: bool = False) -> R:
        table = self._table
        found = _read_directly(self._node, read, (table.schema, table.plain_name))
        return self._node.run(lambda _: table._read(read, slow=slow)) if found is None else found

    def changes(self, *, since: int | None = None) -> BlockingIterator[Change[T]]:
        """Iterate over the changes after `since`, or from now on, blocking until each arrives."""
        since = self._node.beginning(since)
        return self._node.follow(lambda _: self._table.changes(since=since), endless=True)

    def on_changes(
        self, callback: Callable[[Change[T]], object], *, since: int | None = None, failed: ErrorCallback | None = None
    ) -> Subscription[Change[T]]:
        """Call `callback` for each change, until the subscription is cancelled or the node closes."""
        since = self._node.beginning(since)
        return self._node.subscribe(lambda _: self._table.changes(since=since), callback, failed)

    # --- building writes for Transaction

    def upserting(self, row: T, base: T | None = None) -> RequestedWrite:
        """Build the write for `upsert` without applying it."""
        return self._table.upserting(row, base)

    def patching(self, key: Key, columns: Mapping[str, Any]) -> RequestedWrite:
        """Build the write for `patch` without applying it."""
        return self._table.patching(key, columns)

    def deleting(self, key: Key) -> RequestedWrite:
        """Build the write for `delete` without applying it."""
        return self._table.deleting(key)

    def deleting_where(self, where: Where | Mapping[str, Any]) -> RequestedWrite:
        """Build the write for `delete_where` without applying it."""
        return self._table.deleting_where(where)

    def __repr__(self) -> str:
        return f"Blocking{self._table!r}"


def _read_directly[T](
    node: Threaded[Any], read: Callable[[Tx, ReadCache], T], table: tuple[str, str] | None = None
) -> T | None:
    """Run a read of one table, or of any. Return None, without running it, if it must go through the node's thread.

    That thread first syncs adopted files, and applies schema changes that an application has made in SQL.
    """
    node._loop.check_open()
    if asyncio._get_running_loop() is not None:  # the storage refuses another loop, and its own must not block
        return None
    storage = node._node.storage

    def attempt(tx: Tx) -> T | None:
        cache = ReadCache.of(tx)
        needs_files = cache.has_files and table not in cache.only_in_store
        return None if needs_files or not storage.knows_schema(cache.schema_version) else read(tx, cache)

    result: T | None = storage.pool.run(attempt)
    return result


class BlockingRows[T](BlockingIterator[T]):
    """An iterator over pages of rows that the iterating thread reads. An error ends it."""

    def __init__(self, node: Threaded[Any], pages: Iterator[Iterator[T]]) -> None:
        node._loop.check_open()
        self._rows: Iterator[T] = chain.from_iterable(pages)

    def __next__(self) -> T:
        try:
            return next(self._rows)
        except BaseException:
            self.cancel()
            with BOUNDARY:
                raise

    def cancel(self) -> None:
        self._rows = iter(())
