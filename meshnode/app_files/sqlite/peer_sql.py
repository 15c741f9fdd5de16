"""Read the statements that made a run-time table, and run another member's. Nowhere else does a peer's SQL run.

An authorizer holds each statement to the one object that it names. SQLite does not authorize the body of a trigger or
a view until it runs, and it runs in the application, so bodies are checked by their words.
"""

import re
import sqlite3
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from typing import Final

from meshnode.app_files.sqlite import sql_text
from meshnode.app_files.sqlite.setup import AUTOINCREMENT
from meshnode.model.collations import fold_case
from meshnode.model.profiles import match
from meshnode.model.schema_records import SchemaObject
from meshnode.store.tables.definition import quote

_START: Final = re.compile("CREATE (TABLE|INDEX|UNIQUE INDEX|TRIGGER|VIEW) ")  # as SQLite stores every statement
_RESERVED: Final = ("sqlite_", "meshnode_", "pragma_")


class RefusedError(Exception):
    """A statement does more than this device's user has accepted, or SQLite rejects it."""


def matches(patterns: Iterable[str], name: str) -> bool:
    return any(match(pattern, name) is not None for pattern in patterns)


def read_objects(db: sqlite3.Connection, tables: Collection[str]) -> dict[str, tuple[SchemaObject, ...]]:
    """Return each table, followed by its indexes and triggers and the views that name it."""
    found: dict[str, list[SchemaObject]] = {fold_case(name): [] for name in tables}
    for kind, name, table, sql in _schema(db):
        owners = sql_text.names_in(sql) if kind == "view" else {fold_case(table)}
        for owner in found.keys() & owners:
            found[owner].append(SchemaObject(name, sql.replace(AUTOINCREMENT, "")))
    return {name: tuple(found[fold_case(name)]) for name in tables}


def private_names(db: sqlite3.Connection, synced: Collection[str]) -> set[str]:
    """Return the folded names of the tables whose rows stay on this device, and of the views that read those."""
    objects = list(_schema(db))
    private = {fold_case(name) for kind, name, _, _ in objects if kind == "table" and name not in synced}
    views = {fold_case(name): sql_text.names_in(sql) for kind, name, _, sql in objects if kind == "view"}
    while more := {name for name, words in views.items() if words & private} - private:
        private |= more
    return private


def create(
    db: sqlite3.Connection, table: str, objects: Iterable[SchemaObject], patterns: Collection[str], private: set[str]
) -> None:
    """Atomically create those of a table's objects that the file lacks. Needs the write lock. Raises RefusedError.

    `patterns` are the table names that the user has accepted. No trigger or view may name a `private` (unsynced) table.
    """
    if not matches(patterns, table):
        raise RefusedError("its name matches no accepted pattern")
    db.execute("SAVEPOINT meshnode_create")
    try:
        for each in objects:
            if not _exists(db, each.name):
                _run(db, table, each)
                _check_body(db, each.name, patterns, private)
    except RefusedError:
        db.execute("ROLLBACK TO meshnode_create")
        raise


def is_needed(db: sqlite3.Connection, table: str, dropped: Collection[str]) -> bool:
    """Return whether a trigger or foreign key names a table, apart from those of the tables that are `dropped`."""
    dropped_names = set(map(fold_case, dropped))
    staying = (sql for kind, _, owner, sql in _schema(db) if kind != "view" and fold_case(owner) not in dropped_names)
    return any(fold_case(table) in sql_text.names_in(sql) for sql in staying)


def drop(db: sqlite3.Connection, table: str) -> None:
    """Drop a table and its views. A view without its table would make every ALTER TABLE fail."""
    # Reload the real schema: the edited one for checkouts lacks some triggers, which would stay behind.
    db.execute("PRAGMA writable_schema = RESET")
    for each in read_objects(db, [table])[table]:
        if each.sql.startswith("CREATE VIEW "):
            db.execute(f"DROP VIEW main.{quote(each.name)}")
    db.execute(f"DROP TABLE main.{quote(table)}")


def _schema(db: sqlite3.Connection) -> Iterator[tuple[str, str, str, str]]:
    """Yield the type, name, table and SQL of the application's objects: tables first, and then by age."""
    rows = db.execute("SELECT type, name, tbl_name, sql FROM main.sqlite_master ORDER BY type <> 'table', rowid")
    # Skip automatic indexes, which have no SQL, and text that is not UTF-8.
    readable = (row for row in rows.fetchall() if all(isinstance(each, str) for each in row))
    return (row for row in readable if not fold_case(row[1]).startswith(_RESERVED))


def _exists(db: sqlite3.Connection, name: str) -> bool:
    return bool(db.execute("SELECT 1 FROM main.sqlite_master WHERE name = ? COLLATE NOCASE", (name,)).fetchall())


def _check_body(db: sqlite3.Connection, name: str, patterns: Collection[str], private: set[str]) -> None:
    """Raise RefusedError if a new trigger or view names a `private` table, or writes one outside the `patterns`."""
    stored = "SELECT type, sql FROM main.sqlite_master WHERE name = ? AND type IN ('trigger', 'view')"
    for kind, sql in db.execute(stored, (name,)).fetchall():
        if hidden := [word for word in sql_text.names_in(sql) if word in private or word.startswith(_RESERVED)]:
            raise RefusedError(f"{name!r} names {min(hidden)!r}, which stays on this device")
        steps = sql_text.split_trigger(sql).steps if kind == "trigger" else ()
        if others := [each for each, _ in steps if each is not None and not matches(map(fold_case, patterns), each)]:
            raise RefusedError(f"trigger {name!r} writes to {min(others)!r}, which matches no accepted pattern")


def _run(db: sqlite3.Connection, table: str, statement: SchemaObject) -> None:
    if not _START.match(statement.sql) or "\0" in statement.sql or fold_case(statement.name).startswith(_RESERVED):
        raise RefusedError(f"{statement.name!r} is not a plain table, index, trigger or view")
    db.set_authorizer(partial(_authorize, table, statement.name))
    try:
        db.execute(statement.sql)  # this refuses a second statement
    except sqlite3.DatabaseError as error:
        if not db.in_transaction:  # the file has failed, and not the statement
            raise
        raise RefusedError(f"SQLite refuses {statement.name!r}: {str(error)!r}") from error
    finally:
        db.set_authorizer(None)
    if not _exists(db, statement.name):
        raise RefusedError(f"the statement for {statement.name!r} does not create it")


def _authorize(table: str, name: str, action: int, first: str | None, second: str | None, *context: str | None) -> int:
    """Allow only the creation of the object `name` for `table`. This denies CREATE TABLE AS SELECT.

    SQLite passes the other arguments: for a CREATE, `first` is the object and `second` its table. `context[0]` is the
    database.
    """
    is_allowed = {
        # SQLite creates `sqlite_sequence` along with the first AUTOINCREMENT table.
        sqlite3.SQLITE_CREATE_TABLE: first == table == name or first == "sqlite_sequence",
        # Creating the table also creates the indexes of its UNIQUE constraints.
        sqlite3.SQLITE_CREATE_INDEX: second == table and name in (first, table),
        sqlite3.SQLITE_CREATE_TRIGGER: (first, second) == (name, table) and name != table,
        sqlite3.SQLITE_CREATE_VIEW: first == name != table,
        sqlite3.SQLITE_REINDEX: first == name,
        sqlite3.SQLITE_INSERT: first == "sqlite_master",
        sqlite3.SQLITE_UPDATE: first == "sqlite_master",
        sqlite3.SQLITE_READ: first in ("sqlite_master", table),
        sqlite3.SQLITE_FUNCTION: True,  # SQLite allows only harmless ones in a schema
    }.get(action, False)
    return sqlite3.SQLITE_OK if is_allowed and context[0] in ("main", None) else sqlite3.SQLITE_DENY
