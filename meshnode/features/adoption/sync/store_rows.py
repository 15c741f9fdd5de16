"""Read the store's version of a row, and its earlier versions from the log."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.features.adoption.file.tables import Values
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import quote

_ROWS_PER_SCAN: Final = 50_000


@dataclass(frozen=True, slots=True)
class StoreRow:
    """A row's merge state, with its key and the cells that events have written."""

    state: RowState
    values: Values
    whole: bool  # it exists, and is not what an edit left of a deleted row

    def newest(self, columns: Iterable[str]) -> Rank:
        """Return the rank of the latest write to any of these columns, or else of the row's earliest event."""
        ranks = self.state.columns
        written = [ranks[name] for name in columns if name in ranks]
        return max(written) if written else min(ranks.values(), default=self.latest)

    def with_earlier(self, columns: Collection[str], earlier: Values) -> StoreRow:
        """Return the row with these columns as they were in an earlier version of it."""
        values = {name: value for name, value in self.values.items() if name not in columns}
        return replace(self, values={**values, **{name: earlier[name] for name in columns if name in earlier}})

    @property
    def latest(self) -> Rank:
        """The rank of the row's latest event."""
        return self.state.upsert or self.state.tombstone or b""


def written_ms(rank: Rank) -> int:
    """Return the time of an event."""
    return hlc_of_rank(rank).physical


def load(tx: Tx, table: BoundTable, key_bytes: bytes) -> StoreRow | None:
    """Return a live or deleted row, or None if the store has no event for it."""
    state = row_states.get(tx, table.no, key_bytes)
    key: Any = None if state is None else cbor.load_untrusted(key_bytes)  # validated when it was stored
    if state is None or key.keys() != set(table.key_names):  # left from an earlier primary key
        return None
    names = tuple(filter(state.columns.__contains__, table.cells))
    row = tx.execute(_select(table.text, names, tuple(key)), tuple(key.values())).fetchone() if state.exists else None
    if row is None:
        return StoreRow(state, key, whole=False)
    return StoreRow(state, {**key, **dict(zip(names, row, strict=False))}, _is_whole(table, state))


def read_cell(tx: Tx, table: BoundTable, row: StoreRow, column: str) -> Any:
    """Return a live row's value in a column that the store has, even if the file no longer does."""
    key = [row.values[name] for name in table.key_names]
    return tx.execute(_select(table.text, (column,), table.key_names), key).fetchone()[0]


@lru_cache(maxsize=512)
def _select(table: str, names: tuple[str, ...], key_names: tuple[str, ...]) -> str:
    where = " AND ".join(f"{quote(name)} = ?" for name in key_names)
    return f"SELECT {', '.join(map(quote, names)) or 1} FROM main.{quote(table)} WHERE {where}"  # noqa: S608


def _is_whole(table: BoundTable, state: RowState) -> bool:
    """A write by the author of the delete is a new row. One by another site may be an edit that never saw it."""
    if state.tombstone is None or all(name in state.columns for name in table.app.columns):
        return True
    deleter = state.tombstone[SITE_OF_RANK]
    return any(rank is not None and rank[SITE_OF_RANK] == deleter for rank in (state.upsert, *state.columns.values()))


def histories(tx: Tx, table_no: int, keys: Collection[bytes]) -> dict[bytes, list[Event]]:
    """Return the logged events of these rows, oldest first. This scans the log."""
    events: dict[bytes, list[Event]] = {key: [] for key in keys}
    if keys:
        part = next(iter(keys)) if len(keys) == 1 else b"row_key"
        for (data,) in tx.execute(
            "SELECT event FROM meshnode_log WHERE table_no = ? AND instr(event, ?)", (table_no, part)
        ):
            event = event_log.parse(data)
            if event.key_bytes in events:
                events[event.key_bytes].append(event)
    return {key: sorted(found, key=lambda event: event.rank) for key, found in events.items()}


def paged_histories(tx: Tx, table_no: int, keys: Sequence[bytes]) -> Iterator[tuple[bytes, list[Event]]]:
    """Yield the `histories` of more rows than fit in memory."""
    for start in range(0, len(keys), _ROWS_PER_SCAN):
        yield from histories(tx, table_no, set(keys[start : start + _ROWS_PER_SCAN])).items()


def undeleted(events: Iterable[Event]) -> Values:
    """Return the cells that a row would have if its last delete had not happened."""
    values: Values = {}
    deleter = None
    for event in events:
        if event.columns is None:
            deleter = event.site
            continue
        if event.site == deleter:
            values, deleter = {}, None
        values.update(event.columns)
    return values
