"""Read the store's version of a row."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

from meshnode.codec import cbor
from meshnode.features.adoption.file.tables import Values
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.merge.rows import RowState
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import quote
from meshnode.store.tables.whole_rows import is_whole, was_reinserted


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


def load(tx: Tx, table: BoundTable, key: bytes) -> StoreRow | None:
    """Return a live or deleted row, or None if the store has no event for it."""
    state = row_states.get(tx, table.no, key)
    return None if state is None else _with_cells(tx, table, key, state)


def load_all(tx: Tx, table: BoundTable, keys: Sequence[bytes]) -> dict[bytes, StoreRow]:
    """Return those of these rows for which the store has an event."""
    states = row_states.load(tx, table.no, keys)
    return {key: row for key, (state, _) in states.items() if (row := _with_cells(tx, table, key, state))}


def _with_cells(tx: Tx, table: BoundTable, key_bytes: bytes, state: RowState) -> StoreRow | None:
    key: Any = cbor.load_untrusted(key_bytes)  # validated when it was stored
    if key.keys() != set(table.key_names):  # left from an earlier primary key
        return None
    names = tuple(filter(state.columns.__contains__, table.cells))
    row = tx.execute(_select(table.text, names, tuple(key)), tuple(key.values())).fetchone() if state.exists else None
    if row is None:
        return StoreRow(state, key, whole=False)
    whole = is_whole(state, table.app.columns) or was_reinserted(tx, table.no, key_bytes, state)
    return StoreRow(state, {**key, **dict(zip(names, row, strict=False))}, whole)


def read_cell(tx: Tx, table: BoundTable, row: StoreRow, column: str) -> Any:
    """Return a live row's value in a column that the store has, even if the file no longer does."""
    key = [row.values[name] for name in table.key_names]
    return tx.execute(_select(table.text, (column,), table.key_names), key).fetchone()[0]


@lru_cache(maxsize=512)
def _select(table: str, names: tuple[str, ...], key_names: tuple[str, ...]) -> str:
    where = " AND ".join(f"{quote(name)} = ?" for name in key_names)
    return f"SELECT {', '.join(map(quote, names)) or 1} FROM main.{quote(table)} WHERE {where}"  # noqa: S608
