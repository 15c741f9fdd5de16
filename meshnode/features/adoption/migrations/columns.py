"""Find a new column's *filler*: the value that a migration put in every existing row."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any, Final

from meshnode.features.adoption.file.tables import AppTable
from meshnode.features.adoption.sync import limits
from meshnode.store.tables.definition import quote

SMALL_BYTES: Final = 256  # a larger filler or default is not published
_BLANK: Final = ("", 0, b"")


def find_filler(db: sqlite3.Connection, table: AppTable, name: str, known: Sequence[Any], *, is_fresh: bool) -> Any:
    """Return the value that a migration put in every row of a new column, or None if there is none.

    Unless the column `is_fresh`, users may have typed into some rows since. `known` has its fillers on other devices.
    """
    column = quote(name)
    for value in known:
        if db.execute(f"SELECT 1 FROM {table.quoted} WHERE {column} = ? LIMIT 1", (value,)).fetchall():  # noqa: S608
            return value
    counted = f"SELECT {column}, count(*) FROM {table.quoted} GROUP BY {column} COLLATE BINARY"  # noqa: S608
    found = db.execute(f"{counted} ORDER BY 2 DESC LIMIT 2").fetchall()
    if not found:
        return None
    value, count = found[0]
    runner_up = found[1][1] if len(found) > 1 else 0  # how many rows have the next commonest value
    required = table.columns[name].not_null and table.columns[name].default is None
    # The commonest value counts if it repeats. One row is enough if the migration had to supply a value.
    if count > max(runner_up, 1) or (is_fresh and required and not runner_up and not known):
        return value if is_small(value) else None
    return next((each for each, rows in found if each in _BLANK and rows == count), None)  # in a tie, a blank one


def is_small(value: Any) -> bool:
    """Return whether a value fits in a table definition."""
    return not limits.value_problem(value) and (not isinstance(value, str | bytes) or len(value) <= SMALL_BYTES)
