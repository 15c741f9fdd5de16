"""Let DROP statements do what they would in a plain file.

With foreign keys on, DROP TABLE first deletes the table's rows, and so their children. Migration tools rebuild a table
by dropping it, and expect foreign keys to be off. And SQLite refuses to drop a column that a trigger or an index names,
as the node's do with a key that is not the primary one.
"""

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from meshnode.model.collations import fold_case
from meshnode.node.database.statements import Statements
from meshnode.store.tables.definition import quote

_NODES_OBJECT: Final = re.compile(r"error in (trigger|index) (meshnode_\w+) after drop column")
_REFERENCES: Final = (
    'SELECT t.name, k."from"'
    " FROM main.sqlite_master AS t, pragma_foreign_key_list(t.name, 'main') AS k"
    " WHERE t.type = 'table' AND lower(k.\"table\") = :parent AND lower(t.name) <> :parent"
    " AND k.on_delete NOT IN ('NO ACTION', 'RESTRICT')"
)


def run_drop[T](statements: Statements, db: sqlite3.Connection, execute: Callable[[], T]) -> T:
    """Call `execute`, which runs a DROP statement. A table of the main file is dropped only at the second try."""
    tables: list[str] = []
    is_virtual = False  # such a table drops those that store it while the statement runs

    def drops_table(action: int, name: str | None, _detail: str | None, schema: str | None) -> bool:
        nonlocal is_virtual
        is_virtual |= action == sqlite3.SQLITE_DROP_VTABLE
        if action == sqlite3.SQLITE_DROP_TABLE and schema == "main" and not is_virtual:
            tables.append(fold_case(str(name)))
        return bool(tables)

    try:
        with statements.stopping_when(db, drops_table):
            return execute()
    except sqlite3.DatabaseError:
        if not tables:
            raise
    with _keeping_children(statements.own_cursor(db), tables[0]):
        return execute()


def run_alter[T](db: sqlite3.Cursor, execute: Callable[[], T]) -> T:
    """Call `execute`, which runs an ALTER TABLE that may drop a column."""
    while True:
        try:
            return execute()
        except sqlite3.OperationalError as error:
            if not (obstacle := _NODES_OBJECT.match(str(error))):
                raise
            db.execute(f"DROP {obstacle[1]} main.{obstacle[2]}")  # the next round creates what the table then needs


@contextmanager
def _keeping_children(db: sqlite3.Cursor, table: str) -> Iterator[None]:
    """Turn foreign keys off while a table is dropped, if that would change the rows of another.

    SQLite cannot do that inside a transaction, so there this raises sqlite3.IntegrityError.
    """
    child = _affected_child(db, table)
    if not child:
        yield
        return
    if db.connection.in_transaction:
        raise sqlite3.IntegrityError(
            f"dropping table {table!r} would delete or change rows of {child!r}: migrate inside "
            "`with db.migration()` with foreign keys off, or delete the table's rows first"
        )
    db.execute("PRAGMA foreign_keys = OFF")
    try:
        yield
    finally:
        db.execute("PRAGMA foreign_keys = ON")


def _affected_child(db: sqlite3.Cursor, parent: str) -> str | None:
    """Return a table with rows that deleting all of `parent` would delete or change, or None."""
    if db.execute("PRAGMA foreign_keys").fetchall() == [(0,)]:
        return None
    for names in db.execute(_REFERENCES, {"parent": parent}).fetchall():
        table, column = (each if isinstance(each, str) else each.decode() for each in names)  # by `text_factory`
        if db.execute(f"SELECT 1 FROM main.{quote(table)} WHERE {quote(column)} NOT NULL LIMIT 1").fetchall():  # noqa: S608
            return str(table)
    return None
