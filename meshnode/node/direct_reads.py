"""Blocking reads that run on the caller's own thread, with a connection from the storage's pool."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, TypeVar

from meshnode.features.tables.read_cache import ReadCache
from meshnode.node.threaded import BlockingIterator, Threaded
from meshnode.store.sqlite.database import Tx

T = TypeVar("T")


def read_directly(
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


class BlockingRows(BlockingIterator[T]):
    """An iterator over pages of rows that the iterating thread reads. An error ends it."""

    def __init__(self, node: Threaded[Any], pages: Iterator[Iterator[T]]) -> None:
        node._loop.check_open()
        self._rows: Iterator[T] = chain.from_iterable(pages)

    def __next__(self) -> T:
        try:
            return next(self._rows)
        except BaseException:
            self.cancel()
            raise

    def cancel(self) -> None:
        self._rows = iter(())
