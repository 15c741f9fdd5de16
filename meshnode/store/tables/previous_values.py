"""What a row held before it is written: told with its change, and kept no longer than that (profile §5)."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any, Final

from meshnode.merge.rows import RowState
from meshnode.store.log.changes import OLD_BYTES
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.queries import presentable

NOTHING: Final[frozenset[str]] = frozenset()
_SIZED: Final = (str, bytes)
_AS_THEY_ARE: Final = frozenset({str, int, type(None)})


def written_columns(state: RowState, destination: ReplicatedTable) -> Container[str]:
    """The columns of a row that hold something: a value that was written, or the null of a delete."""
    if not state.exists:
        return NOTHING
    return destination.columns if state.tombstone is not None else state.columns


def old_values(shown: Iterable[tuple[str, Any]], held: Container[str]) -> dict[str, Any]:
    """Of what SQL shows of a row, the columns that hold something, but for what is too long to be kept twice."""
    values = {}
    for name, value in shown:
        if name in held and not (isinstance(value, _SIZED) and len(value) > OLD_BYTES):
            values[name] = value if type(value) in _AS_THEY_ARE else presentable(value)
    return values


def visible_rows(tx: Tx, destination: ReplicatedTable, keys: Iterable[Sequence[Any]]) -> Iterator[Sequence[Any]]:
    """Of each row its values in the order of the columns, none where SQL does not have it.

    Key by key: for a join SQLite reads the whole table each time, if that was small when somebody ran ANALYZE.
    """
    names = ", ".join(map(quote, destination.columns)) or "1"
    where = " AND ".join(f"{quote(column.name)} = ?" for column in destination.key)
    select = f"SELECT {names} FROM {destination.quoted} WHERE {where}"  # noqa: S608
    for key in keys:
        yield tx.execute(select, key).fetchone() or ()
