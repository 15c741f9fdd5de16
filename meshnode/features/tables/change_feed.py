"""The durable change sequence of a database, followed as it grows: of a node's own, and of an attached app's."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Final, Protocol, TypeAlias

from meshnode.api.views.common import ChangeView, RowView, parse_table, table_text
from meshnode.errors import NotFoundError
from meshnode.features.tables import change_cursor
from meshnode.model.formatting import quoted
from meshnode.runtime import row_queries
from meshnode.runtime.base import check_sequence_number
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx

ChangePage: TypeAlias = list[tuple[ChangeView, RowView | None]]
"""Changes, each with its row as it is now, where that was asked for."""

CHANGE_PAGE: Final = 256  # changes, or rows, read at a time for one subscriber


class Host(Protocol):
    """What is followed."""

    @property
    def storage(self) -> Storage: ...

    def _ended(self) -> bool: ...

    def _poll_s(self) -> float | None: ...

    def change_pages(
        self, *, since: int | None, table: str | None, with_rows: bool = False
    ) -> AsyncIterator[ChangePage]: ...


class ChangeFeed:
    """These operations over whatever has a storage."""

    async def changes(self: Host, *, since: int | None = None, table: str | None = None) -> AsyncIterator[ChangeView]:
        """Changes beyond `since` as they happen; a subscriber that was away too long gets every row first."""
        async for page in self.change_pages(since=since, table=table):
            for change, _ in page:
                yield change

    async def change_pages(
        self: Host, *, since: int | None, table: str | None, with_rows: bool = False
    ) -> AsyncIterator[ChangePage]:
        """The same, as they are read; `with_rows`, each with its row as it is in the same snapshot."""
        check_sequence_number(since)
        if self._ended():
            return
        named = None if table is None else table_text(*parse_table(table))
        if named is not None and named not in {view.table for view in await self.storage.read(row_queries.table_views)}:
            raise NotFoundError(f"table {quoted(named)} is not registered: add it first")
        place = await self.storage.read(lambda tx: change_cursor.begin(tx, since))
        storage, ahead = self.storage, None
        read = partial(_read_page, named, with_rows)
        while not self._ended():
            rung, before, known = storage.changed.listen(), place, storage.last_change()
            # What was read ahead is older than `known`: that it found nothing would not say that there is nothing.
            page, place = ahead if ahead and ahead[1] != place else await storage.read(partial(read, place))
            if page:
                yield page
            told = place == before or (known is not None and place == change_cursor.ChangeCursor(known))
            with storage.ahead.standing(partial(read, place)) as standing:
                while told and not self._ended():
                    await storage.changed.wait(rung, self._poll_s())
                    rung = storage.changed.listen()
                    if known is None or storage.last_change() != known:
                        break  # most rings are of the delivery to a peer, and tell no subscriber anything
            ahead = standing.found


def _read_page(
    table: str | None, with_rows: bool, at: change_cursor.ChangeCursor, tx: Tx
) -> tuple[ChangePage, change_cursor.ChangeCursor]:
    found, then = change_cursor.read_next_page(tx, at, lambda text: table in (None, text), CHANGE_PAGE)
    rows = row_queries.rows_of(tx, found) if with_rows else [None] * len(found)
    return list(zip(found, rows, strict=True)), then
