"""Write checked-out rows to the file, running only those trigger statements that maintain local data.

A trigger's writes to synced tables were captured on the author's device, and its checks passed there. Its writes to
other tables, such as a full-text index, must happen on every device.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshnode.features.adoption.file import sql_text
from meshnode.features.adoption.file.app_file import needs_application_code, placeholder
from meshnode.features.adoption.file.tables import AppTable, Values, differing
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.table_writer import is_row_level


class Edit(NamedTuple):
    """One row's change. None means that the file does not show the row."""

    row: RowId
    table: AppTable
    before: Values | None
    after: Values | None
    moves: bool = False  # delete and insert it, because it is remapped or takes another row's unique value
    deleted: bool = False  # the row is gone from the store, and not merely hidden
    successor: Values | None = None  # without `after`: the row that references to this one should lead to
    predecessor: Values | None = None  # without `before`: what references to this row have held while it was hidden
    is_remapped: bool = False  # sync has given it another key, which no application asked for
    may_have_moved: bool = False  # it is gone, and whether it was deleted or got another key is unknown


def limit_triggers(db: sqlite3.Connection, tables: Iterable[AppTable]) -> dict[str, str]:
    """Replace the file's triggers, on this connection only, by their local statements. Needs the write lock.

    Returns why some triggers cannot run here, by name. A rollback brings the original triggers back.
    """
    synced = {sql_text.fold(table.name) for table in tables}
    triggers = db.execute("SELECT name, tbl_name, sql FROM main.sqlite_master WHERE type = 'trigger'").fetchall()
    _forget_triggers(db)
    db.execute("PRAGMA ignore_check_constraints = ON")  # already evaluated, and may need the application's functions
    failed = {}
    for name, table, sql in triggers:
        if is_capture_trigger(name):
            continue
        if not isinstance(sql, str):
            failed[str(name)] = "its definition is not UTF-8"
            continue
        trigger = sql_text.split_trigger(sql)
        if steps := [step for written, step in trigger.steps if written is not None and written not in synced]:
            db.execute(f"CREATE TEMP TRIGGER {trigger.header} {'; '.join(steps)}; END")
            if problem := _compile_error(db, table):
                db.execute(f"DROP TRIGGER temp.{quote(name)}")
                failed[name] = problem
    return failed


def write_edits(db: sqlite3.Connection, edits: Sequence[Edit]) -> dict[RowId, str]:
    """Apply the edits, parents first, and return why the file rejected some. Commit only if it rejected none."""
    rejected = {}
    deletes = [(_delete, edit) for edit in reversed(edits) if edit.before and (edit.moves or not edit.after)]
    updates = [(_update, edit) for edit in edits if edit.before and edit.after and not edit.moves]
    inserts = [(_insert, edit) for edit in edits if edit.after and (edit.moves or not edit.before)]
    for write, edit in (*deletes, *updates, *inserts):
        try:
            write(db, edit)
        except sqlite3.Error as error:
            if write is _delete or not is_row_level(error):
                raise
            rejected[edit.row] = str(error)
            if not db.in_transaction:
                break
    return rejected


def _forget_triggers(db: sqlite3.Connection) -> None:
    """Make this connection load the schema without triggers. The file is unchanged, and other connections see nothing.

    Python 3.11 does not expose SQLITE_DBCONFIG_ENABLE_TRIGGER, which does the same.
    """
    db.execute("SAVEPOINT meshnode_triggers")
    db.execute("PRAGMA writable_schema = ON")
    db.execute("DELETE FROM main.sqlite_master WHERE type = 'trigger'")
    db.execute("PRAGMA writable_schema = RESET")
    db.execute("SELECT 1 FROM meshnode_position").fetchall()
    db.execute("ROLLBACK TO meshnode_triggers")
    db.execute("RELEASE meshnode_triggers")


def _compile_error(db: sqlite3.Connection, table: str) -> str:
    """Return which function, collation or module the triggers on a table lack, or an empty string."""
    columns = [quote(name) for (name,) in db.execute("SELECT name FROM pragma_table_info(?, 'main')", (table,))]
    for sql in (
        f"INSERT INTO main.{quote(table)} ({', '.join(columns)}) VALUES ({', '.join(['NULL'] * len(columns))})",  # noqa: S608
        f"UPDATE main.{quote(table)} SET {', '.join(f'{name} = NULL' for name in columns)}",  # noqa: S608
        f"DELETE FROM main.{quote(table)}",  # noqa: S608
    ):
        try:
            db.execute(f"EXPLAIN {sql}").fetchall()
        except sqlite3.OperationalError as error:
            if needs_application_code(error):
                return str(error)
    return ""


def _override(table: AppTable) -> str:
    """Disarm the table's ON CONFLICT clauses. This overrides those in triggers too, so it is used only if needed."""
    return "OR ABORT " if "CONFLICT" in table.sql.upper() else ""


def _delete(db: sqlite3.Connection, edit: Edit) -> None:
    table = edit.table
    db.execute(f"DELETE FROM {table.quoted} WHERE {table.key_condition}", table.key_of(edit.before or {}))  # noqa: S608


def _update(db: sqlite3.Connection, edit: Edit) -> None:
    table, before, after = edit.table, edit.before or {}, edit.after or {}
    names = differing(before, after, table.names)
    assignments = ", ".join(f"{quote(name)} = {placeholder(after.get(name))}" for name in names)
    sql = f"UPDATE {_override(table)}{table.quoted} SET {assignments} WHERE {table.key_condition}"  # noqa: S608
    if not db.execute(sql, (*map(after.get, names), *table.key_of(before))).rowcount:
        _insert(db, edit)  # REPLACE removed it through its rowid, which fires no trigger


def _insert(db: sqlite3.Connection, edit: Edit) -> None:
    table = edit.table
    values = [*map((edit.after or {}).get, table.names)]
    names, places = ", ".join(map(quote, table.names)), ", ".join(map(placeholder, values))
    db.execute(f"INSERT {_override(table)}INTO {table.quoted} ({names}) VALUES ({places})", values)  # noqa: S608
