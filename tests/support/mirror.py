"""A copy of a table maintained only from the change feed that `watch` prints."""

from collections.abc import Iterator
from typing import Any

from meshnode.api.views.common import ChangeView, RowView
from meshnode.tables.typed import change_feed
from meshnode.tables.typed.change_feed import ChangeCursor
from support.engines import Bench


class Mirror:
    """The values and cleared columns of each live row, by key."""

    def __init__(self) -> None:
        self.values: dict[Any, dict[str, Any]] = {}
        self.cleared: dict[Any, set[str]] = {}

    def take(self, change: ChangeView) -> None:
        """Apply one change."""
        key = tuple(change.key.items())
        if not change.exists:
            assert (change.columns, change.cleared, change.unmaterialized) == ({}, [], [])
            self.values.pop(key, None)
            self.cleared.pop(key, None)
            return
        assert all(change.columns[name] is None for name in change.cleared)
        assert change.columns.keys().isdisjoint(change.unmaterialized)
        values, cleared = self.values.setdefault(key, {}), self.cleared.setdefault(key, set())
        values |= change.columns
        cleared.difference_update(change.columns, change.unmaterialized)
        cleared.update(change.cleared)
        for name in change.unmaterialized:
            values.pop(name, None)

    def rows(self) -> dict[Any, tuple[dict[str, Any], set[str]]]:
        """Return the rows, for comparison with `as_rows`."""
        return {key: (values, self.cleared[key]) for key, values in self.values.items()}


def as_rows(rows: list[RowView]) -> dict[Any, tuple[dict[str, Any], set[str]]]:
    """Convert table rows to the format of `Mirror.rows`."""
    return {tuple(row.key.items()): (row.columns, set(row.cleared)) for row in rows}


def follow(bench: Bench, place: ChangeCursor, *, limit: int = 1000, table: str | None = None) -> Iterator[ChangeView]:
    """Yield the changes after `place` until caught up, reading each page in a separate snapshot."""
    while True:
        page, after = bench.read(change_feed.read_next_page, place, lambda text: table in (None, text), limit)
        assert len(page) <= limit
        yield from page
        if after == place:
            return
        place = after


def told(bench: Bench, since: int = 0) -> list[ChangeView]:
    """Return all changes after `since`."""
    return list(follow(bench, bench.read(change_feed.begin, since)))
