"""An SQLite connection that lets the node capture the file between two write transactions.

The file records no commits, so the node takes all that it finds in one capture for one transaction, and the rows that
it finds in a new table for a migration's. Starting each transaction on a captured file keeps both true.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from functools import lru_cache, partial
from typing import Any, ClassVar, Final, Self

from meshnode.features.adoption.file.sql_text import split_script
from meshnode.model.collations import define_collations
from meshnode.node.database.drops import MAY_DROP, run_drop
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
        self._block: object | None = None  # the migration block that was running at the last statement
        self._had_foreign_keys = True  # before that block
        sqlite3.Cursor(self).execute("PRAGMA foreign_keys = ON")
        self.file.add_connection(self)
        define_collations(flush_fully(self), self.file.for_reading().collations)

    def _follow_block(self) -> None:
        """Turn foreign keys off in a migration block, and restore them after it. No transaction may be open.

        Each connection does this at its next statement, because the block's thread may not be allowed to use it.
        """
        block = self.file.shared.block
        if block is self._block:
            return
        with closing(sqlite3.Cursor(self)) as plain:
            if self._block is None:
                self._had_foreign_keys = plain.execute("PRAGMA foreign_keys").fetchall() == [(1,)]
            plain.execute(f"PRAGMA foreign_keys = {block is None and self._had_foreign_keys:d}")
        self._block = block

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
        if MAY_DROP.search(sql):
            return run_drop(self.connection, sql, partial(super().execute, sql, parameters))
        return super().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        self._prepare_for(sql)
        return super().executemany(sql, parameters)

    def executescript(self, sql: str, /) -> sqlite3.Cursor:
        self.connection.commit()  # as `executescript` itself does first
        self._prepare_for(sql)
        return self._run_guarded(sql) if MAY_DROP.search(sql) else super().executescript(sql)

    def _run_guarded(self, script: str) -> Self:
        """Run a script one statement at a time, so that `run_drop` sees each."""
        db, level = self.connection, self.connection.isolation_level
        db.isolation_level = None  # a script opens no implicit transaction
        try:
            for statement in split_script(script):
                run_drop(db, statement, partial(super().execute, statement)).fetchall()
        finally:
            if level is not None:  # setting None again would commit
                db.isolation_level = level
        return self

    def _prepare_for(self, sql: str) -> None:
        db = self.connection
        assert isinstance(db, Connection)
        if db.in_transaction:
            return
        db._follow_block()
        if _MAY_START_WRITING.match(sql) and not (_COPIES_ROWS.match(sql) or sql.startswith(_RECORDS_MIGRATION)):
            with closing(sqlite3.Cursor(db)) as plain:  # without the application's row factory
                db.file.capture(plain)


@lru_cache(maxsize=16)
def _capturing(cursor: type) -> type:
    """Return a cursor class, such as Django's, with `_Cursor` between it and `sqlite3.Cursor`."""
    return _Cursor if issubclass(_Cursor, cursor) else type(cursor.__name__, (cursor, _Cursor), {})
