"""Running a waiting subscriber's query on the writer thread, right after a small commit.

This saves a live write the round trip through the event loop and the reader thread. It is only an optimization: a
subscriber that finds no result runs the query itself, and sees any error then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, Generic, TypeVar

import msgspec

from meshnode.store.sqlite.database import Database, Tx

T = TypeVar("T")

FEW_CHANGES: Final = 8  # larger commits are skipped, so that readers do not slow a busy writer
FEW_READERS: Final = 4  # queries run per commit, for the same reason


class WaitingQuery(msgspec.Struct, Generic[T], eq=False):
    query: Callable[[Tx], T]
    found: T | None = None


class ReadAhead:
    """Queries registered by the event loop and run by the writer thread."""

    def __init__(self) -> None:
        self._waiting: tuple[WaitingQuery[Any], ...] = ()  # replaced, never mutated, so no lock is needed

    @contextmanager
    def register(self, query: Callable[[Tx], T]) -> Iterator[WaitingQuery[T]]:
        """Register a query that the writer may run once while the block is active."""
        waiting = WaitingQuery(query)
        self._waiting += (waiting,)
        try:
            yield waiting
        finally:
            self._waiting = tuple(each for each in self._waiting if each is not waiting)

    def serve(self, database: Database, changes: int) -> None:
        """Run waiting queries after a commit of `changes` changes. Never raises, because the write succeeded."""
        if not 0 < changes <= FEW_CHANGES:  # reading a large commit would hold up the writer
            return
        for waiting in self._waiting[:FEW_READERS]:
            if waiting.found is None:  # otherwise its subscriber has yet to take an earlier result
                with suppress(Exception), database.snapshot() as tx:
                    waiting.found = waiting.query(tx)
