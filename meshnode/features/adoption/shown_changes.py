"""A node's change feed, which reports a change to an adopted table only once the file has it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from meshnode.api.views.common import ChangeView, parse_table
from meshnode.codec import cbor
from meshnode.errors import NotFoundError
from meshnode.features.tables.change_feed import ChangeFeed, ChangePage
from meshnode.model.tokens import token_column
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, queries
from meshnode.store.tables.adopted_files import Wait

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
                notified, changes = runtime.storage.changed.listen(), [change for change, _ in page]
                if shown := await runtime.storage.read(partial(_count_shown, changes, skips_stuck=table is None)):
                    yield page[:shown]
                    page = page[shown:]
                else:
                    await notified.wait()
            if page:
                yield page


def _count_shown(changes: Sequence[ChangeView], tx: Tx, *, skips_stuck: bool) -> int:
    """Return how many of the changes, from the first on, wait for no checkout."""
    files = adopted_files.read_all(tx) if skips_stuck else []
    stuck = {file.no for file in files if file.state.problem and file.state.wait not in (Wait.LOCK, Wait.CHANGESET)}
    tables = {}
    for name in {change.table for change in changes}:
        with suppress(NotFoundError):  # it has been removed since
            tables[name] = queries.Table(tx, *parse_table(name)).destination
    for at, change in enumerate(changes):
        if (table := tables.get(change.table)) is None or not change.key:
            continue
        low = high = cbor.encode(change.key)
        if table.has_token:  # a change has the plain key; the token is encoded last, as an integer
            low = cbor.encode({**change.key, token_column(change.key): 0})[:-1]
            high = low + b"\x40"
        rows = (table.no, low, high)
        queued_for = tx.execute(_IS_QUEUED, (table.no, *rows, *rows)).fetchall()
        if any(file_no not in stuck for (file_no,) in queued_for):
            return at
    return len(changes)
