"""Triggers that refuse other programs' SQL writes to replicated tables, which would be neither signed nor sent.

They are in the file, so they also hold while the node is stopped. They use no function or table, so any SQLite can
still read, copy and alter the database. The node's own connection, `Database`, compiles them to nothing.
"""

from collections.abc import Iterable
from typing import Final

from meshnode.store.sqlite.database import GUARD_PREFIX, Tx
from meshnode.store.tables.definition import quote

_REFUSAL: Final = "meshnode would not sync an SQL write to this table: use its commands or API, or adopt a database"
_STATEMENTS: Final = ("insert", "update", "delete")


def add(tx: Tx, table: str) -> None:
    for statement in _STATEMENTS:
        tx.execute(
            f"CREATE TRIGGER IF NOT EXISTS main.{quote(_name(table, statement))} BEFORE {statement.upper()}"
            f" ON {quote(table)} BEGIN SELECT RAISE(ABORT, '{_REFUSAL}'); END"
        )


def update(tx: Tx, tables: Iterable[str]) -> set[str]:
    """Guard those of `tables` that exist, and no others. Return the ones that were not guarded yet."""
    existing = {name for (name,) in tx.execute("SELECT name FROM main.sqlite_master WHERE type = 'table' AND rootpage")}
    wanted = {(_name(table, statement), table) for table in existing.intersection(tables) for statement in _STATEMENTS}
    sql = "SELECT name, tbl_name FROM main.sqlite_master WHERE type = 'trigger' AND name GLOB ?"
    present = set(tx.execute(sql, (f"{GUARD_PREFIX}*",)))
    for name, _ in sorted(present - wanted):  # its table no longer syncs, or was renamed
        tx.execute(f"DROP TRIGGER main.{quote(name)}")
    unguarded = {table for _, table in wanted - present}
    for table in sorted(unguarded):
        add(tx, table)
    return unguarded


def remove_all(tx: Tx) -> None:
    update(tx, ())


def _name(table: str, statement: str) -> str:
    return f"{GUARD_PREFIX}{statement}_{table}"
