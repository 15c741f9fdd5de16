"""A node's change feed, which reports a change to an adopted table only once the file has it."""

from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Final

from meshnode.api.views.common import ChangeView, parse_table
from meshnode.codec import cbor
from meshnode.errors import NotFoundError
from meshnode.model.tokens import token_column
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, file_rows, queries
from meshnode.store.tables.adopted_files import Wait
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.token_keys import complete_key
from meshnode.tables.typed.change_feed import ChangeFeed, ChangePage

# A row waits for a checkout, or is in one that the file has not committed.
_IS_QUEUED: Final = (
    "SELECT file_no FROM meshnode_file_tables WHERE table_no = ? AND EXISTS ("
    "SELECT 1 FROM meshnode_pending WHERE table_no = ? AND key BETWEEN ? AND ? UNION ALL "
    "SELECT 1 FROM meshnode_undo WHERE table_no = ? AND key BETWEEN ? AND ?)"
)


class ShownChanges(ChangeFeed):
    """Holds back each page until the files have its rows.

    A feed of all tables does not wait for a file that is paused or must be closed, which would hold up every table.
    """

    def __init__(self, runtime: Runtime) -> None:
        super().__init__(lambda: runtime.storage, lambda: runtime.closed, runtime.poll_s)
        self._runtime = runtime

    async def change_pages(
        self, *, since: int | None, table: str | None, with_rows: bool = False
    ) -> AsyncIterator[ChangePage]:
        runtime = self._runtime
        async for page in super().change_pages(since=since, table=table, with_rows=with_rows):
            # Only a running node writes to the files in the background.
            while page and runtime.running and runtime.storage.engine.context.adopted:
                if runtime.closed:
                    return
                notified = runtime.storage.changed.listen()
                shown, page = await runtime.storage.read(partial(_split, page, skips_stuck=table is None))
                if shown:
                    yield shown
                elif page:
                    await notified.wait()
            if page:
                yield page


def _split(page: ChangePage, tx: Tx, *, skips_stuck: bool) -> tuple[ChangePage, ChangePage]:
    """Return the changes to report now, and those from the first on that waits for a checkout.

    Writes to a hidden row are left out. The feed has a `withhold` for it, and later a `show` with all its values.
    """
    files = adopted_files.read_all(tx) if skips_stuck else []
    stuck = {file.no for file in files if file.state.problem and file.state.wait not in (Wait.LOCK, Wait.CHANGESET)}
    tables = {}
    for name in {change.table for change, _ in page}:
        with suppress(NotFoundError):  # it has been removed since
            tables[name] = queries.Table(tx, *parse_table(name))
    hiding = {name for name, each in tables.items() if file_rows.has_hidden(tx, each.destination.no)}
    shown: ChangePage = []
    for at, (change, row) in enumerate(page):
        if (table := tables.get(change.table)) is not None and change.key:
            if not _queued_for(tx, table.destination, change) <= stuck:
                return shown, page[at:]
            if change.exists and change.table in hiding:
                key = cbor.encode(dict(complete_key(tx, table.destination, change.key)))
                if file_rows.is_hidden(tx, table.destination.no, key):
                    continue
        shown.append((change, row))
    return shown, []


def _queued_for(tx: Tx, table: ReplicatedTable, change: ChangeView) -> set[int]:
    """Return the files that have yet to get a changed row."""
    low = high = cbor.encode(change.key)
    if table.has_token:  # a change has the plain key; the token is encoded last, as an integer
        low = cbor.encode({**change.key, token_column(change.key): 0})[:-1]
        high = low + b"\x40"
    rows = (table.no, low, high)
    return {file_no for (file_no,) in tx.execute(_IS_QUEUED, (table.no, *rows, *rows))}
