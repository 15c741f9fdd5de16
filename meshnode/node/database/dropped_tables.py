"""Keep DROP TABLE from cascading.

With foreign keys on, SQLite first deletes the table's rows, and so their children. Migration tools rebuild a table by
dropping it, and expect a plain connection, where foreign keys are off.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final

from meshnode.features.adoption.file import sql_text
from meshnode.store.tables.definition import quote

MAY_DROP: Final = re.compile(r"\bDROP\b", re.IGNORECASE)
_REFERENCES: Final = (
    'SELECT t.name, k."from"'
    " FROM main.sqlite_master AS t, pragma_foreign_key_list(t.name, 'main') AS k"
    " WHERE t.type = 'table' AND lower(k.\"table\") = :parent AND lower(t.name) <> :parent"
    " AND k.on_delete NOT IN ('NO ACTION', 'RESTRICT')"
)


@contextmanager
def keeping_children(db: sqlite3.Connection, statement: str) -> Iterator[None]:
    """Turn foreign keys off around a DROP TABLE that would change the rows of another table.

    SQLite cannot do that inside a transaction, so there this raises sqlite3.IntegrityError.
    """
    table = sql_text.dropped_table(statement)
    with closing(sqlite3.Cursor(db)) as plain:
        child = table and _affected_child(plain, table)
        if not child:
            yield
            return
        if db.in_transaction:
            raise sqlite3.IntegrityError(
                f"dropping table {table!r} would delete or change rows of {child!r}: migrate inside "
                "`with db.migration()` and leave foreign keys off there, or delete the table's rows first"
            )
        plain.execute("PRAGMA foreign_keys = OFF")
        try:
            yield
        finally:
            plain.execute("PRAGMA foreign_keys = ON")


def _affected_child(db: sqlite3.Cursor, parent: str) -> str | None:
    """Return a table with rows that deleting all of `parent` would delete or change, or None."""
    if db.execute("PRAGMA foreign_keys").fetchall() == [(0,)]:
        return None
    for names in db.execute(_REFERENCES, {"parent": parent}).fetchall():
        table, column = (each if isinstance(each, str) else each.decode() for each in names)  # by `text_factory`
        if db.execute(f"SELECT 1 FROM main.{quote(table)} WHERE {quote(column)} NOT NULL LIMIT 1").fetchall():  # noqa: S608
            return str(table)
    return None
