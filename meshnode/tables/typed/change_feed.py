"""Following the durable change feed of a node or an attached app, one read transaction per page.

A subscriber whose position is no longer retained, or whose next change refers to a damaged event, gets a snapshot of
all rows instead, then resumes the feed from where the snapshot began. Rows changed during the snapshot are reported
twice, which is harmless because each change is self-contained. Only one page is in memory at a time.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

import msgspec

from meshnode.api.interface import PAGE_BYTES, values_size
from meshnode.api.views.common import ChangeView, RowView, parse_table, table_text
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.formatting import quoted
from meshnode.model.tokens import is_internal, without_internal
from meshnode.runtime import row_queries
from meshnode.runtime.row_queries import row_view
from meshnode.runtime.storage import Storage
from meshnode.store.log import changes
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import file_rows, queries
from meshnode.store.tables.definition import ReplicatedTable

ROWS_AT_ONCE: Final = 16  # row states per read; each key may be up to a megabyte
_NEEDS_SNAPSHOT: Final = -1

type Wanted = Callable[[str], bool]
"""Selects the tables that a subscriber follows, by name."""

type ChangePage = list[tuple[ChangeView, RowView | None]]
"""Changes, each with its current row if requested."""

CHANGE_PAGE: Final = 256  # changes, or rows, read at a time for one subscriber


class RowPlace(NamedTuple):
    """A position within a snapshot of all rows."""

    seq: int  # where the feed resumes after the snapshot
    table_no: int  # with `key_bytes`, the last row delivered
    key_bytes: bytes


class ChangeCursor(NamedTuple):
    seq: int  # the last change delivered
    rows: RowPlace | None = None  # None outside a snapshot


def begin(tx: Tx, since: int | None) -> ChangeCursor:
    """Return a cursor just after `since`, or at the end of the feed if it is None."""
    newest = queries.last_change(tx)
    if since is None:
        return ChangeCursor(newest)
    # A position past the end comes from a newer copy of this node, so any row may differ.
    return ChangeCursor(since if since <= newest else _NEEDS_SNAPSHOT)


def snapshot_cursor() -> ChangeCursor:
    return ChangeCursor(_NEEDS_SNAPSHOT)


def read_next_page(tx: Tx, cursor: ChangeCursor, wanted: Wanted, limit: int) -> tuple[list[ChangeView], ChangeCursor]:
    """Return the next page and the cursor after it. The cursor is unchanged at the end of the feed."""
    if cursor.rows is None:
        page = queries.changes_since(tx, cursor.seq, limit, PAGE_BYTES)
        if page and (page[0].seq == cursor.seq + 1 or queries.oldest_change(tx) <= cursor.seq + 1):
            own_site = meta.read_bytes(tx, meta.SITE)
            page_views = [_change_view(each, own_site) for each in page if wanted(table_text(each.schema, each.table))]
            return page_views, ChangeCursor(page[-1].seq)
        if is_retained(tx, cursor.seq):  # the page is empty because the feed has ended, not because of damage
            return [], cursor
    # The changes that this reader needs were dropped, so it gets every row instead.
    return _next_snapshot_page(tx, cursor.seq, cursor.rows or RowPlace(queries.last_change(tx), 0, b""), wanted, limit)


def is_retained(tx: Tx, seq: int) -> bool:
    """Return whether the feed can continue after `seq`: it has not been trimmed, and its next change is readable."""
    if queries.oldest_change(tx) > seq + 1:
        return False
    # This reads at most one change, which is None if its event is damaged or lost.
    return all(change for _, _, _, change, _ in changes.read_after(tx, seq, 1))


def _next_snapshot_page(
    tx: Tx, seq: int, start: RowPlace, wanted: Wanted, limit: int
) -> tuple[list[ChangeView], ChangeCursor]:
    """Return the next rows as changes that carry the subscriber's old `seq`.

    Only the final row carries the new `seq`, so a subscriber that stops early restarts the snapshot.
    """
    page_views: list[ChangeView] = []
    room, place = PAGE_BYTES, start
    for row_place, view in _snapshot_rows(tx, seq, start, wanted):
        if len(page_views) >= limit or room <= 0:
            return page_views, ChangeCursor(seq, place)
        page_views.append(view)
        room -= len(row_place.key_bytes) + values_size(view.columns)
        place = row_place
    if page_views:
        page_views[-1] = msgspec.structs.replace(page_views[-1], seq=start.seq)
    return page_views, ChangeCursor(start.seq)


def _snapshot_rows(tx: Tx, seq: int, place: RowPlace, wanted: Wanted) -> Iterator[tuple[RowPlace, ChangeView]]:
    """Yield each row after `place`, even if deleted or withheld, as its position and a change numbered `seq`."""
    usable = {each.no: entry for entry, each in queries.registered_tables(tx) if isinstance(each, ReplicatedTable)}
    for number, entry in sorted(usable.items()):
        if number < place.table_no or not wanted(entry.text):
            continue
        after = place.key_bytes if number == place.table_no else b""
        has_hidden = file_rows.has_hidden(tx, number)
        for stored in queries.Table(tx, entry.schema, entry.name).every(after, ROWS_AT_ONCE):
            is_hidden = has_hidden and file_rows.is_hidden(tx, number, stored.key_bytes)
            change = _row_as_change(entry.text, stored, seq, is_hidden=is_hidden)
            yield place._replace(table_no=number, key_bytes=stored.key_bytes), change


def _row_as_change(table: str, stored: queries.StoredRow, seq: int, *, is_hidden: bool) -> ChangeView:
    """Describe a row's current state as a change. A row that exists but is not in its table or file is withheld."""
    row = stored.row and row_view(stored.row)
    if row is None or is_hidden:
        op = changes.WITHHOLD if stored.state.exists else changes.DELETE
        key = without_internal(queries.key_of(stored.key_bytes))
        return ChangeView(seq=seq, table=table, key=key, op=op, exists=False)
    return ChangeView(
        seq=seq,
        table=table,
        key=row.key,
        op=changes.UPSERT,
        exists=True,
        columns=row.columns,
        cleared=row.cleared,
        unmaterialized=row.unmaterialized,
    )


def _change_view(change: queries.FeedEntry, own_site: bytes) -> ChangeView:
    """Convert a feed entry for subscribers: drop internal columns, and show those that a delete cleared as None."""
    row = change.change
    exists = row.exists
    cleared = [name for name in row.cleared if not is_internal(name)] if exists and row.cleared else []
    values = (dict.fromkeys(cleared) | row.values) if exists else {}
    return ChangeView(
        seq=change.seq,
        table=table_text(change.schema, change.table),
        key=without_internal(change.key),
        op=row.op,
        exists=exists,
        columns={name: queries.presentable(value) for name, value in values.items() if not is_internal(name)},
        old=row.old and without_internal(row.old),
        cleared=cleared,
        unmaterialized=list(row.unmaterialized),
        partial=row.partial,
        local=row.site == own_site,
        site=row.site.hex() or None,
        hlc=(row.physical, row.logical),
    )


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
        cursor = await self._storage().read(lambda tx: begin(tx, since))
        storage, prefetched = self._storage(), None
        read = partial(_read_page, table_name, with_rows)
        while not self._closed():
            if storage is not self._storage():  # the database was rebuilt, without its change feed
                storage, prefetched, cursor = self._storage(), None, snapshot_cursor()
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
            caught_up = cursor == previous_cursor or (latest_seq is not None and cursor == ChangeCursor(latest_seq))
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


def _read_page(table: str | None, with_rows: bool, cursor: ChangeCursor, tx: Tx) -> tuple[ChangePage, ChangeCursor]:
    found, next_cursor = read_next_page(tx, cursor, lambda text: table in (None, text), CHANGE_PAGE)
    rows = row_queries.rows_of(tx, found) if with_rows else [None] * len(found)
    return list(zip(found, rows, strict=True)), next_cursor
