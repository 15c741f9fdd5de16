"""Rows that share a key which the profile states and no index enforces. The first syncs, and the others stay here."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any, Final

from meshnode.features.app_files import app_file
from meshnode.features.app_files.tables import AppTable
from meshnode.features.app_files.writer import Edit

REPEATED_KEY: Final = "repeated-key"
"""The notice kind for such rows."""


def find(db: sqlite3.Connection, table: AppTable, after: int | None = None) -> tuple[Any, ...] | None:
    """Return a key that several rows have, or None. With `after`, check only the keys written since that note."""
    if not table.has_loose_key:
        return None
    terms, condition = table.key_index  # repeating the condition lets SQLite use the node's partial index
    if after is None:
        # `uniques[0]` is the key. GROUP BY treats nulls as equal, but they do not repeat a key.
        not_null = " AND ".join(f"{term} NOT NULL" for term in table.uniques[0].terms)
        sql = (
            f"SELECT {terms} FROM {table.quoted} WHERE {condition} AND {not_null} GROUP BY {terms} HAVING count(*) > 1"  # noqa: S608
        )
    else:
        noted = ", ".join(f"note.k{at}" for at in range(len(table.key)))
        second = f"SELECT 1 FROM {table.quoted} WHERE {condition} AND ({terms}) = ({noted}) LIMIT 1 OFFSET 1"  # noqa: S608
        sql = f"SELECT {noted} FROM meshnode_notes AS note WHERE seq > {after} AND tbl = {table.number} AND ({second})"  # noqa: S608
    return next(iter(db.execute(f"{sql} LIMIT 1").fetchall()), None)


def has_null(db: sqlite3.Connection, table: AppTable, after: int | None) -> bool:
    """Return whether a row's key has a null. With `after`, check only if such a key was written since that note."""
    if not table.has_nullable_key:
        return False
    is_null = " OR ".join(f"k{at} IS NULL" for at in range(len(table.key)))
    sql = f"SELECT 1 FROM meshnode_notes WHERE seq > ? AND tbl = ? AND ({is_null}) LIMIT 1"  # noqa: S608
    if after is not None and not db.execute(sql, (after, table.number)).fetchall():
        return False
    return app_file.count_without_key(db, table) > 0


def key_text(table: AppTable, key: Sequence[Any]) -> str:
    return str(table.named(key))[:100]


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
