"""Insert many rows with one statement.

`executemany` releases and reacquires the GIL for every row; a multi-row VALUES list does so once. Only a few list
lengths are used, so prepared statements are reused. Use this for appends only: SQLite journals every page that a
multi-row statement touches, which makes scattered inserts slower.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Any, Final

from meshnode.limits import KIB
from meshnode.store.sqlite.database import Tx

_ROWS: Final = (128, 16, 4, 1)  # rows per statement
_SMALL_BYTES: Final = 16 * KIB  # larger rows go one by one, since a cached statement keeps a copy of its parameters


def insert(tx: Tx, into: str, rows: Sequence[Sequence[Any]]) -> None:
    """Insert rows in order. `into` is the statement up to VALUES, and each row must end with its blob."""
    start = 0
    for count in _ROWS if all(len(row[-1]) <= _SMALL_BYTES for row in rows) else (1,):
        while len(rows) - start >= count:
            values = ", ".join([f"({'?, ' * (len(rows[0]) - 1)}?)"] * count)
            tx.execute(f"{into} VALUES {values}", tuple(chain.from_iterable(rows[start : start + count])))
            start += count
