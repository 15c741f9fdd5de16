"""Incremental blob I/O, which fires no trigger.

A row gets its note when its blob is opened for writing. The blob holds the write lock from then on, and no commit is
possible until it is closed, so the note commits with whatever is written.
"""

import sqlite3
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

from meshnode.app_files.sqlite import app_file, commits, sql_text
from meshnode.node.database.statements import NO_BEGIN
from meshnode.store.tables.definition import quote

_UPDATE_TRIGGER: Final = (
    "SELECT CAST(sql AS BLOB) FROM {schema}.sqlite_master"
    " WHERE type = 'trigger' AND name GLOB 'meshnode_capture_[1-9]*_update' AND tbl_name = ? COLLATE NOCASE"
)


class OpenBlobs:
    """Some of a connection's blobs. `sqlite3.Blob` cannot be subclassed, so nothing reports that one is closed."""

    def __init__(self) -> None:
        self._sizes: WeakKeyDictionary[sqlite3.Blob, int] | None = None  # None is quicker to test

    def add(self, blob: sqlite3.Blob) -> None:
        self._sizes = self._sizes or WeakKeyDictionary()
        self._sizes[blob] = len(blob)

    def any(self) -> bool:
        """Return whether one of them is still open."""
        if self._sizes is None:
            return False
        for blob, size in list(self._sizes.items()):
            with suppress(sqlite3.ProgrammingError):  # it is closed
                if len(blob) == size:  # SQLite has closed one whose row has changed, and then reports no size
                    return True
        self._sizes = None
        return False


def note_write(db: sqlite3.Cursor, schema: str, table: str, rowid: int) -> None:
    """Leave the note that an UPDATE of the row would, if any. An attached file may sync too."""
    schema = quote(schema)
    if not (triggers := db.execute(_UPDATE_TRIGGER.format(schema=schema), (table,)).fetchall()):
        return
    ((_, step),) = sql_text.split_trigger(triggers[0][0].decode()).steps
    columns, _, values = step.removeprefix("INSERT INTO ").removesuffix(")").partition(" VALUES (")
    ((changes, last_rowid),) = db.execute("SELECT changes(), last_insert_rowid()").fetchall()
    row = f"{schema}.{quote(table)} AS NEW WHERE _rowid_ = ?"
    db.execute(f"{NO_BEGIN} INSERT INTO {schema}.{columns} SELECT {values} FROM {row}", (rowid,))  # noqa: S608
    _restore_last_rowid(db, f"{schema}.{app_file.NOTES}", last_rowid)
    with suppress(sqlite3.OperationalError):  # the main file may not have the node's tables
        commits.restore_changes(db, changes)


def _restore_last_rowid(db: sqlite3.Cursor, notes: str, rowid: int) -> None:
    """Set `last_insert_rowid()` by inserting a note with that number, without changing the notes."""
    db.execute(f"{NO_BEGIN} REPLACE INTO {notes} SELECT * FROM {notes} WHERE seq = ?", (rowid,))  # noqa: S608
    with suppress(sqlite3.IntegrityError):  # if there is none, the second row undoes the first, which still counts
        db.execute(f"{NO_BEGIN} INSERT INTO {notes} (seq) VALUES (?), (?)", (rowid, rowid))  # noqa: S608
