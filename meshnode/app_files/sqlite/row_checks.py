"""Evaluate a table's constraints for one row without touching the file, in an empty copy of the table."""

import re
import sqlite3
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from meshnode.app_files.sqlite import newer_sqlite
from meshnode.app_files.sqlite.app_file import placeholder
from meshnode.app_files.sqlite.tables import AppTable, Values, blank
from meshnode.model.collations import Collation, define_collations
from meshnode.store.sqlite.database import read_text
from meshnode.store.sqlite.oversized import OVERSIZED
from meshnode.store.tables.conversion import convert
from meshnode.store.tables.definition import Column, quote
from meshnode.util import own_connections

_MISSING: Final = re.compile(r"no such (function|collation sequence): (.+)")


class RowChecks:
    """The checks of one table. Use it on one thread at a time."""

    def __init__(self, table: AppTable) -> None:
        self._table = table
        self._stubbed: set[str] = set()
        self._required = [name for name, column in table.columns.items() if column.not_null]
        names = (*table.names, *table.blanks)
        self._insert = (
            f"INSERT OR ABORT INTO {table.quoted} ({', '.join(map(quote, names))})"  # noqa: S608
            f" VALUES ({', '.join('?' * len(names))})"
        )

    @cached_property
    def defaults(self) -> Values:
        """The default of each column that has one. A default that needs the application's code counts as none."""
        found = {name: self._default(column) for name, column in self._table.columns.items() if column.default}
        return {name: value for name, value in found.items() if value is not None}

    def arrival_value(self, column: Column) -> Any:
        """Return what another device's row gets in an unsynced column: its default, or a blank if NOT NULL."""
        default = self._default(column) if column.default else None
        return blank(column) if default is None and column.not_null else default

    @property
    def missing_code(self) -> set[str]:
        """The functions and collations in the table's definition that only the application has."""
        _ = self._scratch  # creating the copy fills `_stubbed`
        return self._stubbed

    def problem(self, row: Mapping[str, Any]) -> str:
        """Return why NOT NULL, CHECK or STRICT rejects the row, or an empty string."""
        for name in self._required:
            if row.get(name) is None:
                return f"NOT NULL constraint failed: {self._table.name}.{name}"
        if self._table.needs_evaluation:
            try:
                self._load(row, checked=True)
            except sqlite3.IntegrityError as error:
                return str(error)
            except sqlite3.OperationalError:
                pass  # a check that needs the application's code or a newer SQLite never hides a row
        return ""

    def claims(self, row: Mapping[str, Any]) -> list[bytes]:
        """Return the row's encoded value in each unique index, its key first. Two rows that share one clash."""
        claims, paths = self._claims(row), self._table.paths
        # An absolute path and its `<root>/...` form are one value in the file, so they must clash.
        if paths and (read := paths.as_read({**row})) != row:
            claims += [claim for claim in self._claims(read) if claim not in claims]
        return claims

    def _claims(self, row: Mapping[str, Any]) -> list[bytes]:
        claims, loaded = [], False
        for unique in self._table.uniques:
            values: Any = None
            if unique.columns is not None:  # plain columns, which need no evaluation
                values = [row.get(name) for name in unique.columns] if unique.covers(row) else None
            else:
                # A row that cannot be evaluated here, as with an application's own function, claims nothing.
                with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):
                    loaded = loaded or self._load(row, checked=False)
                    query = f"SELECT {', '.join(unique.terms)} FROM {self._table.quoted} WHERE {unique.condition or 1}"  # noqa: S608
                    values = self._scratch.execute(query).fetchone()
            if values is not None and (claim := unique.claim(values)) is not None:
                claims.append(claim)
        return claims

    def _load(self, row: Mapping[str, Any], *, checked: bool) -> bool:
        """Make a row the only one in the copy, and return True. Without `checked`, ignore CHECK constraints."""
        db = self._scratch
        db.execute(f"DELETE FROM {self._table.quoted}")  # noqa: S608
        unread = {name: blank(column) for name, column in self._table.columns.items() if row.get(name) is OVERSIZED}
        cells = self._table.paths.in_file({**row, **unread})
        values = [*map(cells.get, self._table.names), *self._table.blanks.values()]
        try:
            db.execute(self._insert, values)
        except sqlite3.IntegrityError, sqlite3.OperationalError:
            if checked:
                raise
            db.execute("PRAGMA ignore_check_constraints = ON")
            try:
                db.execute(self._insert, values)
            finally:
                db.execute("PRAGMA ignore_check_constraints = OFF")
        return True

    def _default(self, column: Column) -> Any:
        """Evaluate a column's default by inserting a row into a temporary table. Return None if SQLite cannot."""
        # SQLite reports a default without its parentheses, and reads a bare name as a string.
        for default in (f"({column.default})", column.default):
            with suppress(sqlite3.OperationalError):
                self._scratch.execute("DROP TABLE IF EXISTS temp.meshnode_default")
                self._scratch.execute(f"CREATE TABLE temp.meshnode_default (x DEFAULT {default}, y {column.affinity})")
                self._scratch.execute("INSERT INTO temp.meshnode_default DEFAULT VALUES")
                ((value,),) = self._scratch.execute("SELECT x FROM temp.meshnode_default").fetchall()
                update = f"UPDATE temp.meshnode_default SET y = {placeholder(value)}"  # noqa: S608
                self._scratch.execute(update, (convert(value, column.affinity),))
                return self._scratch.execute("SELECT y FROM temp.meshnode_default").fetchall()[0][0]
        return None

    @cached_property
    def _scratch(self) -> sqlite3.Connection:
        """An empty copy of the table in memory, with stubs for the functions and collations that this SQLite lacks."""
        db: sqlite3.Connection = own_connections.connect(
            ":memory:", sqlite3, isolation_level=None, check_same_thread=False
        )
        db.text_factory = read_text
        define_collations(db, self._table.stand_ins)
        for name in newer_sqlite.misread_functions(db, self._table.sql):
            db.create_function(name, -1, _unavailable, deterministic=True)
        for define in self._table.definitions:
            define(db)
        while True:
            try:
                db.execute(self._table.sql)
                return db
            except sqlite3.OperationalError as error:
                missing = _MISSING.fullmatch(str(error))
                if missing is None or missing[2] in self._stubbed:
                    raise
                self._stubbed.add(missing[2])
                if missing[1] == "function":
                    db.create_function(missing[2], -1, _unavailable, deterministic=True)
                else:
                    db.create_collation(missing[2], Collation.BINARY.compare)


def _unavailable(*_arguments: Any) -> None:
    """Replace a missing SQL function, so that only the expressions which call it fail."""
    raise NotImplementedError
