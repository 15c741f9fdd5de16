"""Rows that share a key which the profile states and no index enforces. The first syncs, and the others stay here."""

import sqlite3
from collections.abc import Sequence
from typing import Any, Final

from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.app_files.sqlite.writer import Edit
from meshnode.store.tables.definition import quote

_SHOWN: Final = 100  # characters of a key


def find(db: sqlite3.Connection, table: AppTable) -> tuple[Any, ...] | None:
    """Return a key that several rows have, or None."""
    if not table.has_loose_key:
        return None
    terms, condition = table.key_index  # repeating the condition lets SQLite use the node's partial index
    # `uniques[0]` is the key. GROUP BY treats nulls as equal, but they do not repeat a key.
    not_null = " AND ".join(f"{term} NOT NULL" for term in table.uniques[0].terms)
    sql = f"SELECT {terms} FROM {table.quoted} WHERE {condition} AND {not_null} GROUP BY {terms} HAVING count(*) > 1"  # noqa: S608
    return next(iter(db.execute(f"{sql} LIMIT 1").fetchall()), None)


def count(db: sqlite3.Connection, table: AppTable, key: Sequence[Any]) -> int:
    """Count the rows with a key, up to two. It may have nulls, except at the start of a loose key."""
    terms = zip(table.uniques[0].terms, table.uniques[0].collations, strict=True)
    conditions = [f"{term} IS ? COLLATE {quote(collation)}" for term, collation in terms]
    if table.has_loose_key:
        conditions.append(table.key_index[1])
    sql = f"SELECT 1 FROM {table.quoted} WHERE {' AND '.join(conditions)} LIMIT 2"  # noqa: S608
    return len(db.execute(sql, table.key_in_file(key)).fetchall())


def key_text(table: AppTable, key: Sequence[Any]) -> str:
    return str(table.named([each[:_SHOWN] if isinstance(each, str | bytes) else each for each in key]))[:_SHOWN]


def text(table: AppTable, key: Sequence[Any]) -> str:
    return (
        f"several rows of table {table.name!r} have the key {key_text(table, key)}; only the first of them "
        "syncs, and the others stay on this device"
    )


def note_successors(db: sqlite3.Connection, edits: Sequence[Edit], now_ms: int) -> bool:
    """Start syncing the next row with each key whose first row these edits remove. Return whether there are any."""
    loose_edits = [edit.in_file() for edit in edits if edit.table.has_loose_key]
    new_keys = {(each.table.name, each.table.key_of(each.after)) for each in loose_edits if each.after}
    old_keys = ((each.table, each.table.key_of(each.before)) for each in loose_edits if each.before)
    freed = ((table, table.key_in_mesh(key)) for table, key in old_keys if (table.name, key) not in new_keys)
    successors = [(table, key) for table, key in freed if app_file.read_row(db, table, key)]
    for table, key in successors:
        app_file.add_note(db, table, key, now_ms)
    return bool(successors)
