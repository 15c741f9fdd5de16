"""Many rows in one statement.

`executemany` runs a statement for each row, and gives the GIL up and waits for it again with every one. A list of
VALUES does that once; it comes in few lengths, so that the prepared statements are used again. It is for rows that
are appended: to be able to undo such a statement SQLite copies each page that it touches, which costs scattered rows
more than is saved.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final

from meshnode.store.database import Tx

_ROWS: Final = (128, 16, 4, 1)  # in one statement


def values(rows: Sequence[Sequence[Any]]) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """`VALUES (?, …), …` with its parameters, as many as it takes for these rows of one width, in their order."""
    start = 0
    for count in _ROWS:
        while len(rows) - start >= count:
            one = f"({'?, ' * (len(rows[0]) - 1)}?)"
            yield f"VALUES {', '.join([one] * count)}", tuple(chain.from_iterable(rows[start : start + count]))
            start += count


def insert(tx: Tx, into: str, rows: Sequence[Sequence[Any]]) -> None:
    """Write rows; `into` is the statement up to its VALUES."""
    for sql, parameters in values(rows):
        tx.execute(f"{into} {sql}", parameters)
