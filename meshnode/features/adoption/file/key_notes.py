"""Find the rows whose key has changed, from the file's notes.

Updating a key leaves two notes in a row, with one time: the old key was deleted, and the new one was written. That is
proof if the new key was free. If it was not, the notes are those of an UPDATE OR REPLACE, but also of a DELETE that is
followed at once by an UPDATE of another row.
"""

from __future__ import annotations

import sqlite3
from typing import Any, NamedTuple, TypeAlias

from meshnode.features.adoption.file.app_file import DELETED, INSERTED, WRITTEN
from meshnode.features.adoption.file.tables import AppTable

Key: TypeAlias = tuple[Any, ...]


class KeyChange(NamedTuple):
    """The row under `key` had the first of the `former` keys that existed before the notes."""

    key: Key
    former: list[Key]
    was_taken: bool  # the notes show another row under the key; one from before them leaves no trace here


def key_changes(db: sqlite3.Connection, table: AppTable, after: int) -> list[KeyChange]:
    """Return each row that may have changed its key since note number `after`, with its possible former keys."""
    any_pair = (
        "SELECT 1 FROM meshnode_notes AS old JOIN meshnode_notes AS new ON new.seq = old.seq + 1"
        " WHERE old.seq > ? AND (old.tbl, old.kind, new.tbl, new.kind, new.at) = (?, ?, old.tbl, ?, old.at) LIMIT 1"
    )
    # Usually no delete is followed at once by a write, and the notes need not be read.
    if not db.execute(any_pair, (after, table.number, DELETED, WRITTEN)).fetchall():
        return []
    columns = ", ".join(f"k{at}" for at in range(len(table.key)))
    notes = f"SELECT seq, at, kind, {columns} FROM meshnode_notes WHERE seq > ? AND tbl = ? ORDER BY seq"  # noqa: S608
    keys_of: dict[Key, list[Key] | None] = {}  # the keys that each row may have had at the start; None once deleted
    last_delete: tuple[int, float] | None = None  # its number and time
    deleted_keys: list[Key] = []  # the keys that its row may have had at the start
    taken: set[Key] = set()  # new keys that another row had at the time
    for seq, at, kind, *values in db.execute(notes, (after, table.number)):
        key = table.key_in_mesh(values)
        if kind == DELETED:
            last_delete = (seq, at)
            deleted_keys = keys_of.get(key, [key]) or []
            keys_of[key] = None
        elif kind == INSERTED:
            keys_of[key] = keys_of.get(key) or []  # REPLACE continues the row
        else:
            follows_delete = last_delete == (seq - 1, at)
            moved_from = deleted_keys if follows_delete else []
            if moved_from and keys_of.get(key) is not None:
                taken.add(key)
            keys_of[key] = [*(keys_of.get(key, [key]) or ()), *moved_from]
    changes = (KeyChange(key, [k for k in had or () if k != key], key in taken) for key, had in keys_of.items())
    return [each for each in changes if each.former]
