"""An SQLite connection that lets the node capture the file between two write transactions.

The file records no commits, so the node takes all that it finds in one capture for one transaction, and the rows that
it finds in a new table for a migration's. Starting each transaction on a captured file keeps both true.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterable
from typing import Any, Final, Self

_COMMENTS: Final = r"(?:\s|--[^\n]*|/\*.*?\*/)*+"
_MAY_START_WRITING: Final = re.compile(
    rf"{_COMMENTS}(?:BEGIN|SAVEPOINT|INSERT|REPLACE|UPDATE|DELETE|WITH)\b", re.IGNORECASE | re.DOTALL
)
# A table rebuild fills its new table this way, and must not be captured before the old one is gone.
_COPIES_ROWS: Final = re.compile(
    rf"{_COMMENTS}INSERT\s+INTO\s+[^\s(]++\s*+(?:\([^)]*+\)\s*+)?SELECT\b", re.IGNORECASE | re.DOTALL
)


class Connection(sqlite3.Connection):
    """Calls `before_transaction` ahead of each statement that may start a write transaction.

    A script counts as one statement, so that it can create a table and seed it.
    """

    before_transaction: Callable[[], None]

    def cursor(self, factory: Any = None) -> Any:
        return super().cursor(factory or _Cursor)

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
        if not db.in_transaction and _MAY_START_WRITING.match(sql) and not _COPIES_ROWS.match(sql):
            db.before_transaction()
