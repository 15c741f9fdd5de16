"""Give the connection that writes a checkout its own version of the file's schema.

A checkout repeats what an application has already done on another device. There, the triggers' writes to synced tables
were captured, their checks passed, and the tables' ON CONFLICT clauses had their effect. None of that may happen again.
The triggers' writes to local columns and to other tables, such as a full-text index, must happen on every device.
If one of those needs code that only the application has, the write fails, and the checkout waits.

So `sqlite_master` is edited inside a savepoint, SQLite loads the result, and the edit is rolled back. The file is
unchanged and other connections see nothing. The triggers keep their order, which temporary copies would not.

SQLite carries out ON UPDATE CASCADE between the write of a parent and its AFTER triggers. To write the children at that
moment too, a table with triggers gets one more, which runs first and calls `Cascades`.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from meshnode.app_files.sqlite import app_file, missing_code, newer_sqlite, sql_text
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.errors import StoreError
from meshnode.model import sql_tokens
from meshnode.model.collations import define_collations, fold_case
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.definition import quote
from meshnode.store.tables.table_writer import is_row_level

# RAISE(IGNORE) and RAISE(FAIL) end the triggers of a row and keep what was written. FAIL also reports an error.
_STOP: Final = dict.fromkeys(("IGNORE", "FAIL"), "RAISE(IGNORE)")
_CONTINUE: Final = dict.fromkeys(_STOP, "NULL")
_PASS: Final = dict.fromkeys(("ABORT", "ROLLBACK"), "NULL")
_CASCADE: Final = "meshnode_cascade"


class _Copy(NamedTuple):
    rowid: int | None  # None makes it the newest
    name: str
    table: str
    sql: str
    writes: bool  # otherwise it can only end the triggers that follow it
    database: str = "main"  # or "temp", for one that the application's `setup` has created


class Cascades:
    """Runs code inside an UPDATE, once the row is written and before the application's AFTER triggers run."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._due: Callable[[], None] | None = None
        self._error: BaseException | None = None
        db.create_function(_CASCADE, 0, self._run)

    @contextmanager
    def before_triggers(self, cascade: Callable[[], None]) -> Iterator[None]:
        """Call `cascade` during the block's update, or after it if no trigger could tell the difference."""
        self._due, self._error = cascade, None
        try:
            yield
            self._run()
        except sqlite3.Error as error:
            raise self._error or error from None  # SQLite only reports that a function has failed
        finally:
            self._due = None

    def _run(self) -> None:
        cascade, self._due = self._due, None
        try:
            if cascade:
                cascade()
        except BaseException as error:
            self._error = error
            raise


def load(db: sqlite3.Connection, tables: Iterable[AppTable]) -> None:
    """Load the schema for a checkout. Needs the write lock.

    It lasts until the connection is closed or reads the schema again.
    """
    synced = {fold_case(table.name): table for table in tables}
    table_sql = {
        each.name: sql for each in synced.values() if (sql := sql_text.without_on_conflict(each.sql)) != each.sql
    }
    copies = _copy_triggers(db, synced)
    hooks = _cascade_hooks(db, [table for name, table in synced.items() if any(each.table == name for each in copies)])
    _load(db, table_sql, [*copies, *hooks])


def load_for_replay(db: sqlite3.Connection) -> None:
    """Load a schema with the capture triggers, and all that the application's triggers write, but not their checks."""
    capturing = [
        _Copy(rowid, name, sql_text.split_trigger(sql).table, sql, writes=True, database=database)
        for database, rowid, name, sql in sql_text.stored_triggers(db)
        if is_capture_trigger(name) and isinstance(sql, str)
    ]
    _load(db, {}, [*_copy_triggers(db, {}), *capturing])


def lacking_code(db: sqlite3.Connection, path: Path, tables: Collection[AppTable]) -> dict[str, str]:
    """Return what the triggers of each synced table lack here, if anything. Other devices' changes to it must wait.

    This leaves the connection as it is, and takes the write lock only if code is missing.
    """
    copies = _copy_triggers(db, {fold_case(table.name): table for table in tables})
    suspects = [table for table in tables if _missing_code(db, table.name, copies)]
    if not suspects:
        return {}
    # Only the steps that write synced tables may need it, and a checkout leaves those out.
    with app_file.open_file(path) as other, app_file.transaction(other, write=True):
        for table in tables:
            define_collations(other, table.stand_ins)
        load(other, tables)
        return {table.name: why for table in suspects if (why := _missing_code(other, table.name, copies))}


def _cascade_hooks(db: sqlite3.Connection, tables: Iterable[AppTable]) -> list[_Copy]:
    """Return a trigger for each table that calls `Cascades` when a value which children may refer to is updated."""
    if db.execute("PRAGMA trusted_schema").fetchall() == [(0,)]:  # this build lets no trigger call our functions
        return []
    Cascades(db)  # defines the function
    hooks = []
    for table in tables:
        name = f"{_CASCADE}_{table.number}"
        columns = ", ".join(quote(each) for each in table.names if each in table.claimed or each in table.key_names)
        sql = f"CREATE TRIGGER {name} AFTER UPDATE OF {columns} ON {quote(table.name)} BEGIN SELECT {_CASCADE}(); END"
        hooks.append(_Copy(None, name, table.name, sql, writes=False))
    return hooks


def _copy_triggers(db: sqlite3.Connection, synced: Mapping[str, AppTable]) -> list[_Copy]:
    """Return the triggers that have an effect on local data.

    In the copies, RAISE(IGNORE) and RAISE(FAIL) still stop later triggers, but never the write of a synced row. Steps
    that only validate are dropped, since they passed on the other device.
    """
    copies = []
    for database, rowid, name, sql in sql_text.stored_triggers(db):
        if is_capture_trigger(name):
            continue
        if not isinstance(sql, str):
            raise StoreError(f"the definition of trigger {name!r} is not UTF-8: create it again")
        trigger = sql_text.split_trigger(sql)
        can_stop = trigger.is_after or trigger.table not in synced  # stopping earlier would skip the row itself
        steps, writes = [], False
        for written_table, step in trigger.steps:
            if written_table is not None and (local := _local_part(step, synced.get(written_table))):
                steps.append(sql_text.replace_raises(local, _STOP if can_stop else _CONTINUE))
                writes = True
            elif written_table is None and can_stop and sql_text.raises(step) & _STOP.keys():
                steps.append(sql_text.replace_raises(step, _STOP | _PASS))
        if not steps and sql_tokens.has_keyword(trigger.header, "INSTEAD"):
            steps.append("SELECT NULL")  # without its trigger, another trigger's write to the view would fail
        if steps:
            sql = f"CREATE TRIGGER {trigger.header} {'; '.join(steps)}; END"
            copies.append(_Copy(rowid, name, trigger.table, sql, writes, database))
    # On a synced table, a trigger that only stops others is needless unless one of those writes.
    tables_to_keep = {each.table for each in copies if each.writes or each.table not in synced}
    return [each for each in copies if each.table in tables_to_keep]


def _local_part(step: str, synced: AppTable | None) -> str | None:
    """Return the part of a write that replication does not repeat. `synced` is its table, unless that is local."""
    return step if synced is None else sql_text.only_assigning(step, [*map(fold_case, synced.local)])


def _load(db: sqlite3.Connection, definitions: Mapping[str, str], triggers: Iterable[_Copy]) -> None:
    db.execute("SAVEPOINT meshnode_schema")
    try:
        db.execute("PRAGMA writable_schema = ON")
        for _, name, _ in db.execute("PRAGMA database_list").fetchall():  # a companion may be attached
            rows = f"FROM {quote(name)}.sqlite_master WHERE type = 'trigger'"
            if db.execute(f"SELECT 1 {rows} LIMIT 1").fetchall():  # `setup` may have attached a file as read-only
                db.execute(f"DELETE {rows}")
        for each in triggers:
            db.execute(
                f"INSERT INTO {each.database}.sqlite_master (rowid, type, name, tbl_name, rootpage, sql)"  # noqa: S608
                " VALUES (?, 'trigger', ?, ?, 0, ?)",
                (each.rowid, each.name, each.table, each.sql),
            )
        for name, sql in definitions.items():
            db.execute("UPDATE main.sqlite_master SET sql = ? WHERE type = 'table' AND name = ?", (sql, name))
        db.execute("PRAGMA writable_schema = RESET")
        db.execute("SELECT 1 FROM meshnode_position").fetchall()  # makes SQLite parse the edited schema
    finally:
        if db.in_transaction:  # an error may have rolled back already
            db.execute("ROLLBACK TO meshnode_schema")
            db.execute("RELEASE meshnode_schema")
    db.execute("PRAGMA ignore_check_constraints = ON")  # already evaluated, and may need the application's functions


def _missing_tokenizer(db: sqlite3.Connection, table: str) -> str:
    """Return which tokenizer a full-text index lacks, if any. A newer SQLite notices that only when it runs."""
    try:
        db.execute(f"SELECT 1 FROM main.{quote(table)} WHERE {quote(table)} MATCH 'meshnode' LIMIT 1").fetchall()  # noqa: S608
    except sqlite3.DatabaseError as error:
        if not is_row_level(error):  # the database has failed
            raise
        missing = missing_code.named_in(error)
        return str(error) if missing and missing.kind is missing_code.Kind.TOKENIZER else ""
    return ""


def _missing_code(db: sqlite3.Connection, table: str, copies: Iterable[_Copy]) -> str:
    """Return which function, collation, module or tokenizer the triggers on a table lack, or an empty string."""
    triggers = [sql_text.split_trigger(each.sql) for each in copies if each.table == fold_case(table)]
    steps = [step for trigger in triggers for step in trigger.steps]
    if not steps:
        return ""
    for written, _ in steps:
        if written and (why := _missing_tokenizer(db, written)):
            return why
    columns = [quote(name) for (name,) in db.execute("SELECT name FROM pragma_table_info(?, 'main')", (table,))]
    for sql in (
        f"INSERT INTO main.{quote(table)} ({', '.join(columns)}) VALUES ({', '.join(['NULL'] * len(columns))})",  # noqa: S608
        f"UPDATE main.{quote(table)} SET {', '.join(f'{name} = NULL' for name in columns)}",  # noqa: S608
        f"DELETE FROM main.{quote(table)}",  # noqa: S608
    ):
        try:
            db.execute(f"EXPLAIN {sql}").fetchall()
        except sqlite3.OperationalError as error:
            if missing_code.is_cause_of(error):
                return newer_sqlite.explain(error)
    return ""
