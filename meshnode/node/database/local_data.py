"""Find out whether a transaction changes local tables or columns. No event has their values, so it cannot be undone.

SQLite's authorizer lists what a statement may write, with its triggers and foreign keys, and `total_changes` shows
whether it did. A trigger's write to local data does not count if an undo runs the triggers again, as for a full-text
index. But no trigger brings back the rows that one has deleted from an ordinary table.
"""

import re
import sqlite3
from collections.abc import Iterable
from typing import Final, NamedTuple

from meshnode.app_files.sqlite.tables import AppTable
from meshnode.model.collations import fold_case
from meshnode.node.database.change_count import total_reader
from meshnode.node.database.statements import REMEMBERED, Statement, Statements, Write, without_values

_REPLACE: Final = re.compile(r"\bREPLACE\b(?!\s*\()", re.IGNORECASE)  # the conflict clause, and not the function
_RETURNING: Final = re.compile(r"\bRETURNING\b", re.IGNORECASE)
_ROW_AND_NOTE: Final = 2  # the changes of a statement that has written one synced row, and nothing else


class _Risk(NamedTuple):
    """What a statement may do to local data."""

    harmless_changes: int | None = None  # with more, it may have changed some; None if it cannot
    inserts_values: bool = False  # it may fill a new row's local columns, which a redo would leave out


class LocalData:
    """The local tables and columns of one schema."""

    def __init__(self, synced: Iterable[AppTable], tables: Iterable[str], virtual: Iterable[str]) -> None:
        self._synced = {fold_case(table.name): table for table in synced}
        self._virtual = set(map(fold_case, virtual))
        self._tables = set(map(fold_case, tables)).difference(self._synced) | self._virtual
        self.exists = bool(self._tables) or any(table.local for table in self._synced.values())

    def has_cell(self, table: str, column: str) -> bool:
        if (synced := self._synced.get(fold_case(table))) is None:
            return fold_case(table) in self._tables
        return fold_case(column) in map(fold_case, synced.local)

    def risk(self, sql: str, writes: list[Write]) -> _Risk:
        """Judge a statement by its writes, of which the first is to the table that it names."""
        target = writes[0]
        reruns_triggers = target.schema == "main" and fold_case(target.table) in self._synced
        in_file = [each for each in writes if each.schema == "main"]
        local = [each for each in in_file if self._changes_local_data(each, sql)]
        if reruns_triggers:
            local = [each for each in local if not self._is_derived(each)]
        inserts_values = any(
            each.action == sqlite3.SQLITE_INSERT and self._with_local_columns(each) for each in in_file
        )
        if not local:
            return _Risk(None, inserts_values)
        if _RETURNING.search(sql):  # SQLite counts its rows only once the last has been fetched
            return _Risk(-1)
        is_direct = not reruns_triggers or any(each.table == target.table for each in local)
        return _Risk(0 if is_direct else _ROW_AND_NOTE, inserts_values)

    def _changes_local_data(self, write: Write, sql: str) -> bool:
        if self.has_cell(write.table, write.column):
            return True
        if (table := self._with_local_columns(write)) is None:
            return False
        return write.action == sqlite3.SQLITE_DELETE or any(map(_REPLACE.search, (sql, table.sql)))

    def _is_derived(self, write: Write) -> bool:
        is_lost = write.action == sqlite3.SQLITE_DELETE and fold_case(write.table) not in self._virtual
        return write.is_by_trigger and not is_lost

    def _with_local_columns(self, write: Write) -> AppTable | None:
        table = self._synced.get(fold_case(write.table))
        return table if table and table.local else None


class LocalWrites:
    """Follows the transactions of one connection. It does not keep the connection from being collected."""

    def __init__(self, db: sqlite3.Connection, statements: Statements) -> None:
        self._sqlite_total = total_reader(db)
        self._statements = statements
        self._data: LocalData | None = None
        self._risks: dict[str, _Risk] = {}
        self._risk = _Risk()  # of the last statement
        self._total_before = 0  # that statement, or the transaction if `executemany` has begun another
        self._has_changed = self._inserts_values = False  # by the earlier statements

    def begin(self, db: sqlite3.Connection) -> None:
        """Start on a new transaction."""
        self._has_changed = self._inserts_values = False
        self._total_before = self._sqlite_total(db)

    def add_statement(self, db: sqlite3.Connection, data: LocalData, statement: Statement, sql: str) -> None:
        """Note a statement other than a read that is about to run."""
        if not data.exists:
            return
        if statement.verb in ("PRAGMA", "CREATE", "DROP"):  # as of `foreign_keys`, or of a temporary trigger
            self._risks.clear()
        self._has_changed, self._inserts_values = self.has_changed(db), self.inserts_values(db)
        self._risk = self._risk_of(db, data, sql) if statement.writes_rows else _Risk()
        self._total_before = self._sqlite_total(db)

    def add_blob(self, data: LocalData, table: str, column: str) -> None:
        """Note that a cell has been opened for writing."""
        self._has_changed |= data.has_cell(table, column)

    def has_changed(self, db: sqlite3.Connection) -> bool:
        """Return whether the transaction may have changed local data so far."""
        harmless = self._risk.harmless_changes
        return self._has_changed or (harmless is not None and self._sqlite_total(db) - self._total_before > harmless)

    def inserts_values(self, db: sqlite3.Connection) -> bool:
        """Return whether the transaction may have filled a new row's local columns so far."""
        return self._inserts_values or (self._risk.inserts_values and self._sqlite_total(db) > self._total_before)

    def _risk_of(self, db: sqlite3.Connection, data: LocalData, sql: str) -> _Risk:
        if data is not self._data or len(self._risks) >= REMEMBERED:
            self._data, self._risks = data, {}
        if (key := without_values(sql)) not in self._risks:
            if not (writes := self._statements.writes(db, sql)):
                return _Risk(0)  # it does not compile, unless another connection changes the schema first
            self._risks[key] = data.risk(sql, writes)
        return self._risks[key]
