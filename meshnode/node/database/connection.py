"""An SQLite connection that lets the node capture the file between two write transactions.

The file records no commits, so the node takes all that it finds in one capture for one transaction, and the rows that
it finds in a new table for a migration's. Starting each transaction on a captured file keeps both true.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from functools import lru_cache
from typing import Any, ClassVar, Final, Self

from meshnode.model.collations import define_collations
from meshnode.node.database.own_file import OwnFile
from meshnode.store.sqlite.connection import flush_fully

_COMMENTS: Final = r"(?:\s|--[^\n]*|/\*.*?\*/)*+"
_MAY_START_WRITING: Final = re.compile(
    rf"{_COMMENTS}(?:BEGIN|SAVEPOINT|INSERT|REPLACE|UPDATE|DELETE|WITH)\b", re.IGNORECASE | re.DOTALL
)
# A table rebuild fills its new table this way, and must not be captured before the old one is gone.
_COPIES_ROWS: Final = re.compile(
    rf"{_COMMENTS}INSERT\s+INTO\s+[^\s(]++\s*+(?:\([^)]*+\)\s*+)?SELECT\b", re.IGNORECASE | re.DOTALL
)


# Django may record a migration after committing it. Captured in between, its writes would pass for ordinary edits.
_RECORDS_MIGRATION: Final = 'INSERT INTO "django_migrations"'


class Connection(sqlite3.Connection):
    """Has the node capture `file`, which a subclass sets, ahead of each statement that may start a write transaction.

    A script counts as one statement, so that it can create a table and seed it.
    """

    file: ClassVar[OwnFile]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.execute("PRAGMA foreign_keys = ON")
        define_collations(flush_fully(self), self.file.for_reading().collations)

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        return super().cursor(_capturing(factory) if isinstance(factory, type) else factory)

    # The inherited shortcuts would bypass `cursor`.

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        return super().cursor(_Cursor).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> sqlite3.Cursor:
        return super().cursor(_Cursor).executemany(sql, parameters)

    def executescript(self, sql: str, /) -> sqlite3.Cursor:
        return super().cursor(_Cursor).executescript(sql)


class _Cursor(sqlite3.Cursor):
    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._prepare_for(sql)
        return super().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        self._prepare_for(sql)
        return super().executemany(sql, parameters)

    def executescript(self, sql: str, /) -> sqlite3.Cursor:
        self.connection.commit()  # as `executescript` itself does first
        self._prepare_for(sql)
        return super().executescript(sql)

    def _prepare_for(self, sql: str) -> None:
        db = self.connection
        assert isinstance(db, Connection)
        if db.in_transaction or not _MAY_START_WRITING.match(sql):
            return
        if not (_COPIES_ROWS.match(sql) or sql.startswith(_RECORDS_MIGRATION)):
            with closing(sqlite3.Cursor(db)) as plain:  # without the application's row factory
                db.file.capture(plain)


@lru_cache(maxsize=16)
def _capturing(cursor: type) -> type:
    """Return a cursor class, such as Django's, with `_Cursor` between it and `sqlite3.Cursor`."""
    return _Cursor if issubclass(_Cursor, cursor) else type(cursor.__name__, (cursor, _Cursor), {})
