"""Find the *totals*: the columns of synced tables that triggers write.

A trigger runs only on the device that made the change. If two devices' triggers arrive at one number, each has missed
the other's change, so that is a conflict even in a new row, or with only 0 and 1 (`merge/counts.py`).

SQLite tells its authorizer of each write as it compiles a statement, with the trigger that makes it, however nested.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from meshnode.features.app_files import schema, sql_text
from meshnode.features.app_files.sql_text import Trigger
from meshnode.features.app_files.tables import AppTable
from meshnode.model import sql_tokens
from meshnode.model.collations import fold_case
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.definition import quote

_TRIGGERS: Final = (
    "SELECT name, sql FROM main.sqlite_master WHERE type = 'trigger'"
    " UNION ALL SELECT name, sql FROM temp.sqlite_master WHERE type = 'trigger'"
)

_Written = tuple[str, str | None]  # a table's folded name, and a column's or None for all


def with_totals(db: sqlite3.Connection, tables: Sequence[AppTable]) -> list[AppTable]:
    """Return the tables with their `totals`."""
    found = db.execute(_TRIGGERS).fetchall()
    triggers = [
        sql_text.split_trigger(sql) for name, sql in found if isinstance(sql, str) and not is_capture_trigger(name)
    ]
    written = set[_Written]()
    for table, statement in dict.fromkeys(each for trigger in triggers for each in _firing(db, trigger)):
        try:
            written |= _trigger_writes(db, statement)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_ERROR:
                raise
            # A trigger needs the application's own code, so any column that it can reach may be a total.
            written.update((name, None) for name in _reached_tables(triggers, table))
    return [replace(each, totals=_written_columns(each, written)) for each in tables]


def _firing(db: sqlite3.Connection, trigger: Trigger) -> Iterator[tuple[str, str]]:
    """Yield a trigger's table or view, with the statement that fires the trigger."""
    table = quote(trigger.table)
    if sql_tokens.has_keyword(trigger.header, "INSERT"):
        yield trigger.table, f"INSERT INTO {table} DEFAULT VALUES"
    elif sql_tokens.has_keyword(trigger.header, "DELETE"):
        yield trigger.table, f"DELETE FROM {table}"  # noqa: S608
    else:
        assignments = ", ".join(f"{quote(name)} = NULL" for name in schema.column_names(db, trigger.table))
        yield trigger.table, f"UPDATE {table} SET {assignments}"  # noqa: S608


def _trigger_writes(db: sqlite3.Connection, statement: str) -> set[_Written]:
    """Compile a statement without running it, and return what its triggers would write."""
    written = set[_Written]()

    def note(action: int, table: str | None, column: str | None, _database: str | None, trigger: str | None) -> int:
        if trigger and table and action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE):
            written.add((fold_case(table), column and fold_case(column)))
        return sqlite3.SQLITE_OK

    db.set_authorizer(note)
    try:
        db.execute(f"EXPLAIN {statement}").close()
    finally:
        db.set_authorizer(None)
    return written


def _reached_tables(triggers: Sequence[Trigger], table: str) -> set[str]:
    """Return the tables that a table's triggers name as their targets, and those that their triggers name in turn."""
    reached, todo = set[str](), [table]
    while todo:
        source = todo.pop()
        steps = (step for each in triggers if each.table == source for step in each.steps)
        targets = {name for name, sql in steps if name and sql_text.verb(sql) != "DELETE"}
        todo += targets - reached
        reached |= targets
    return reached


def _written_columns(table: AppTable, written: set[_Written]) -> frozenset[str]:
    name = fold_case(table.name)
    return frozenset(each for each in table.columns if written & {(name, None), (name, fold_case(each))})
