"""Insert or look up many rows with one statement.

`executemany` releases and reacquires the GIL for every row; a multi-row VALUES list does so once. Only a few list
lengths are used, so prepared statements are reused. Use `insert` for appends only: SQLite journals every page that a
multi-row statement touches, which makes scattered inserts slower.
"""

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final

from meshnode.limits import KIB
from meshnode.store.sqlite.database import Tx

_ROWS: Final = (128, 16, 4, 1)  # rows per statement
_SMALL_BYTES: Final = 16 * KIB  # larger rows go one by one, since a cached statement keeps a copy of its parameters


def insert(tx: Tx, into: str, rows: Sequence[Sequence[Any]]) -> None:
    """Insert rows in order. `into` is the statement up to VALUES, and each row must end with its blob."""
    counts = _ROWS if all(len(row[-1]) <= _SMALL_BYTES for row in rows) else (1,)
    for values, parameters in values_lists(rows, counts):
        tx.execute(f"{into} {values}", parameters)


def values_lists(rows: Sequence[Sequence[Any]], counts: Sequence[int] = _ROWS) -> Iterator[tuple[str, Sequence[Any]]]:
    """Yield VALUES clauses with their parameters, which together hold the rows in order.

    `counts` lists the allowed rows per clause. It must descend, and end with 1.
    """
    start = 0
    for count in counts:
        while len(rows) - start >= count:
            values = ", ".join([f"({'?, ' * (len(rows[0]) - 1)}?)"] * count)
            yield f"VALUES {values}", tuple(chain.from_iterable(rows[start : start + count]))
            start += count
