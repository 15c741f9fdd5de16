"""Read a row's values before a write, for the change feed, which is the only place that keeps them (profile §5)."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any, Final

from meshnode.merge.rows import RowState
from meshnode.store.log.changes import OLD_BYTES
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.queries import presentable

NOTHING: Final[frozenset[str]] = frozenset()
_SIZED: Final = frozenset({str, bytes, UnreadableText})
_PLAIN_TYPES: Final = frozenset({str, int, type(None)})


def written_columns(state: RowState, destination: ReplicatedTable) -> Container[str]:
    """Return the row's columns that were written, or cleared by a delete."""
    if not state.exists:
        return NOTHING
    # In a row that came back after a delete, every column has been either cleared or written since.
    return destination.columns if state.tombstone is not None else state.columns


def old_values(shown: Iterable[tuple[str, Any]], written: Container[str]) -> dict[str, Any]:
    """Return the values of the columns in `written`, omitting those longer than OLD_BYTES.

    `shown` has the names and values that SQL returned. Infinities and invalid UTF-8 are made encodable.
    """
    values = {}
    for name, value in shown:
        kind = type(value)
        if name in written and not (kind in _SIZED and len(value) > OLD_BYTES):
            values[name] = value if kind in _PLAIN_TYPES else presentable(value)
    return values


def visible_rows(tx: Tx, destination: ReplicatedTable, keys: Iterable[Sequence[Any]]) -> Iterator[Sequence[Any]]:
    """Yield each key's values in column order, or an empty tuple if the row is not in the table.

    Keys are looked up one by one. A join would scan the whole table if ANALYZE last ran while it was small.
    """
    names = ", ".join(map(quote, destination.columns)) or "1"
    where = " AND ".join(f"{quote(column.name)} = ?" for column in destination.key)
    select = f"SELECT {names} FROM {destination.quoted} WHERE {where}"  # noqa: S608
    for key in keys:
        yield tx.execute(select, key).fetchone() or ()
