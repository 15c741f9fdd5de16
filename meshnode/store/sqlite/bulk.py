"""Many rows in one statement.

`executemany` runs a statement for each row, and gives the GIL up and waits for it again with every one. A list of
VALUES does that once; it comes in few lengths, so that the prepared statements are used again. It is for rows that
are appended: to be able to undo such a statement SQLite copies each page that it touches, which costs scattered rows
more than is saved.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Any, Final

from meshnode.limits import KIB
from meshnode.store.sqlite.database import Tx

_ROWS: Final = (128, 16, 4, 1)  # in one statement
_SMALL_BYTES: Final = 16 * KIB  # of a row among them: a prepared statement keeps a copy of all that it was last given


def insert(tx: Tx, into: str, rows: Sequence[Sequence[Any]]) -> None:
    """Write rows of one width in their order, each with its bytes last; `into` is the statement up to its VALUES."""
    start = 0
    for count in _ROWS if all(len(row[-1]) <= _SMALL_BYTES for row in rows) else (1,):
        while len(rows) - start >= count:
            values = ", ".join([f"({'?, ' * (len(rows[0]) - 1)}?)"] * count)
            tx.execute(f"{into} VALUES {values}", tuple(chain.from_iterable(rows[start : start + count])))
            start += count
