"""Following the durable change sequence of a node or an attached app."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final, TypeAlias

from meshnode.api.views.common import ChangeView, RowView, parse_table, table_text
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.tables import change_cursor
from meshnode.model.formatting import quoted
from meshnode.runtime import row_queries
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx

ChangePage: TypeAlias = list[tuple[ChangeView, RowView | None]]
"""Changes, each with its current row if requested."""

CHANGE_PAGE: Final = 256  # changes, or rows, read at a time for one subscriber


class ChangeFeed:
    def __init__(self, storage: Callable[[], Storage], closed: Callable[[], bool], poll_s: float | None) -> None:
        self._storage = storage
        self._closed = closed
        self._poll_s = poll_s  # set if another process writes the database, and so sends no notification

    async def changes(self, *, since: int | None = None, table: str | None = None) -> AsyncIterator[ChangeView]:
        async for page in self.change_pages(since=since, table=table):
            for change, _ in page:
                yield change

    async def change_pages(
        self, *, since: int | None, table: str | None, with_rows: bool = False
    ) -> AsyncIterator[ChangePage]:
        """Yield changes in pages. `with_rows` adds each change's row, read from the same snapshot."""
        check_sequence_number(since)
        if self._closed():
            return
        table_name = None if table is None else table_text(*parse_table(table))
        if table_name is not None and table_name not in {
            view.table for view in await self._storage().read(row_queries.table_views)
        }:
            raise NotFoundError(f"table {quoted(table_name)} is not registered: add it first")
        cursor = await self._storage().read(lambda tx: change_cursor.begin(tx, since))
        storage, prefetched = self._storage(), None
        read = partial(_read_page, table_name, with_rows)
        while not self._closed():
            if storage is not self._storage():  # the database was rebuilt, without its change feed
                storage, prefetched, cursor = self._storage(), None, change_cursor.snapshot_cursor()
            changed = storage.changed.listen()
            previous_cursor = cursor
            latest_seq = storage.last_change()  # None if this process is not the writer
            # The read-ahead predates `latest_seq`, so an empty one does not prove that there are no changes.
            if prefetched and prefetched[1] != cursor:
                page, cursor = prefetched
            else:
                page, cursor = await storage.read(partial(read, cursor))
            if page:
                yield page
            caught_up = cursor == previous_cursor or (
                latest_seq is not None and cursor == change_cursor.ChangeCursor(latest_seq)
            )
            # Let the writer read the next page right after its commit, which saves a hand-over between threads.
            with storage.ahead.register(partial(read, cursor)) as prefetch:
                while caught_up and not self._closed():
                    await storage.changed.wait(changed, self._poll_s)
                    changed = storage.changed.listen()
                    if latest_seq is None or storage.last_change() != latest_seq or storage is not self._storage():
                        break  # most notifications concern delivery to peers and add no change
            prefetched = prefetch.found  # the page and the cursor after it, if the writer has read them


def check_sequence_number(since: int | None) -> None:
    if since is not None and not isinstance(since, int):
        raise UsageError(f"`since` must be a sequence number such as `change.seq`, not {since!r}")


def _read_page(
    table: str | None, with_rows: bool, cursor: change_cursor.ChangeCursor, tx: Tx
) -> tuple[ChangePage, change_cursor.ChangeCursor]:
    found, next_cursor = change_cursor.read_next_page(tx, cursor, lambda text: table in (None, text), CHANGE_PAGE)
    rows = row_queries.rows_of(tx, found) if with_rows else [None] * len(found)
    return list(zip(found, rows, strict=True)), next_cursor
