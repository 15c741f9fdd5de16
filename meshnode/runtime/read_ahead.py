"""What a subscriber waits to read is read by the writer, right after a small commit.

That spares a live write the way from the writer over the event loop to the reading thread and back. Nothing depends on
it: whoever finds nothing read ahead reads as usual, and meets there whatever error there is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from meshnode.store.sqlite.database import Database, Tx

T = TypeVar("T")

FEW_CHANGES: Final = 8  # of one commit; against readers that take the writer's time where much comes in
FEW_READERS: Final = 4  # served after one commit; likewise


@dataclass(slots=True, eq=False)
class Standing(Generic[T]):
    """One query that waits for the next change, and what it found."""

    query: Callable[[Tx], T]
    found: T | None = None


class ReadAhead:
    """The event loop says who waits, the writer thread serves them."""

    def __init__(self) -> None:
        self._standing: tuple[Standing[Any], ...] = ()  # replaced whole, so that the other thread needs no lock

    @contextmanager
    def standing(self, query: Callable[[Tx], T]) -> Iterator[Standing[T]]:
        """Within this the query may be run, once."""
        standing = Standing(query)
        self._standing += (standing,)
        try:
            yield standing
        finally:
            self._standing = tuple(each for each in self._standing if each is not standing)

    def serve(self, database: Database, changes: int) -> None:
        """So many changes were committed just now. Never raises: the job that wrote them has succeeded."""
        if not 0 < changes <= FEW_CHANGES:
            return
        for each in self._standing[:FEW_READERS]:
            if each.found is None:
                with suppress(Exception), database.snapshot() as tx:
                    each.found = each.query(tx)
