"""Live queries and indexes for programs that use the control API, and so have no typed tables."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from meshnode.api.interface import QUERY_S, Operations
from meshnode.api.views.common import Value, parse_table
from meshnode.api.views.history import QueryResult
from meshnode.errors import UsageError
from meshnode.model.formatting import quoted
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, queries
from meshnode.tables.typed.indexes import Indexes, parse_indexes
from meshnode.tables.typed.live_query import LOOK_S, REST_S
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_types import RowType
from meshnode.tables.typed.typed_sql import mentioned_tables
from meshnode.util.file_watch import database_stamp


class AppQueries:
    def __init__(
        self, runtime: Runtime, node: Operations, set_indexes: Callable[[tuple[str, str], Indexes], Awaitable[None]]
    ) -> None:
        self._runtime = runtime
        self._node = node
        self._set_indexes = set_indexes

    async def follow_query(
        self, sql: str, params: Sequence[Value] = (), *, timeout_s: float = QUERY_S
    ) -> AsyncIterator[QueryResult]:
        """Repeat `run_query`, which enforces the limits for other processes, whenever any table may have changed."""
        runtime, last_version, last = self._runtime, None, None
        is_confirmed = True
        while not runtime.closed:
            notified, began = runtime.storage.changed.listen(), time.monotonic()
            version = _, file_stamps = await runtime.storage.read(lambda tx: self._version(tx, sql))
            if version != last_version or not is_confirmed:
                # A commit changes a file's stamp just before readers can see it, so the next poll runs the query too.
                is_confirmed = version == last_version or not file_stamps
                last_version, result = version, await self._node.run_query(sql, params, timeout_s=timeout_s)
                took_s = time.monotonic() - began
                if result != last:
                    yield (last := result)
                await asyncio.sleep(max(REST_S, took_s))  # coalesces a burst of writes
            # A write to a file's unsynced tables sends no notification.
            await runtime.storage.changed.wait(notified, LOOK_S if file_stamps else runtime.poll_s)

    async def set_indexes(
        self,
        table: str,
        *,
        indexes: Sequence[Sequence[str]] | None = None,
        search: Sequence[str] | None = None,
        substrings: bool = False,
    ) -> None:
        name = parse_table(table)
        known = await self._runtime.storage.read(lambda tx: queries.Table(tx, *name).destination)
        key = [column.name for column in known.key]
        parsed = parse_indexes(RowType.of(table, dict), key, indexes, search, substrings)
        named = {column for each in (*(parsed.ordinary or ()), parsed.search or ()) for column in each}
        if unknown := named.difference(key, known.columns, known.aliases):
            raise UsageError(f"table {quoted(table)} has no column {quoted(min(unknown))}")
        await self._set_indexes(name, parsed)

    def _version(self, tx: Tx, sql: str) -> tuple[object, list[object]]:
        """Return the store's counters, and the stamps of the files whose changes those do not cover."""
        cache, storage = ReadCache.of(tx), self._runtime.storage
        paths = [self._runtime.home.path / file.path for file in adopted_files.read_all(tx)]
        if not mentioned_tables(tx, sql) <= {each.text for each in cache.entries}:
            paths.append(storage.file.path)
        counters = storage.pool.generation, cache.schema_version, cache.last_change
        return counters, list(map(database_stamp, paths))
