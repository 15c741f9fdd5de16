"""Find out where the values of a table's new columns came from: another column, or one value for every row."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Sequence
from typing import Any, Final

from meshnode.features.adoption.file import app_file
from meshnode.features.adoption.file.tables import AppTable, Values, same_value
from meshnode.features.adoption.sync import limits
from meshnode.store.tables.definition import quote

SAMPLE_ROWS: Final = 64
SMALL_BYTES: Final = 256  # a larger filler or default is not published
_BLANK: Final = ("", 0, b"")


def find_renames(
    db: sqlite3.Connection, table: AppTable, added: Collection[str], dropped: Collection[str], sample: Sequence[Values]
) -> dict[str, str]:
    """Return the former name of each new column that has a dropped column's values. `sample` has some earlier rows."""
    rows = [(old, new) for old in sample if (new := app_file.read_row(db, table, table.key_of(old)))]
    renames: dict[str, str] = {}
    for name in added:
        for former in (each for each in dropped if each not in renames.values()):
            same = [same_value(old[former], new[name]) for old, new in rows if old.get(former) is not None]
            if any(same) and 2 * sum(same) >= len(same):
                renames[name] = former
                break
    return renames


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
    (value, count), (_, runner_up) = (*found, (None, 0))[:2]
    required = table.columns[name].not_null and table.columns[name].default is None
    if count > max(runner_up, 1) or (is_fresh and required and not runner_up and not known):
        return value if is_small(value) else None
    return next((each for each, rows in found if each in _BLANK and rows == count), None)


def is_small(value: Any) -> bool:
    """Return whether a value fits in a table definition."""
    return not limits.value_problem(value) and (not isinstance(value, str | bytes) or len(value) <= SMALL_BYTES)
