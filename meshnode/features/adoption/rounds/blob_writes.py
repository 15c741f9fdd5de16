"""Find the blobs that were written in place. `sqlite3_blob_write` fires no trigger, so it leaves no note.

Only a comparison with the base shows such a write. The row then gets the note that an UPDATE would have left.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from typing import Final

from meshnode.features.adoption.profiles import catalog
from meshnode.features.adoption.state.bindings import BoundTable
from meshnode.features.adoption.state.session import FileChangedError, Session
from meshnode.features.app_files import app_file
from meshnode.features.app_files.tables import AppTable
from meshnode.model.collations import define_collations

_PAGE_ROWS: Final = 64  # few, because they may be large


def tables_of(session: Session) -> list[BoundTable]:
    """Return the tables that must be searched."""
    tables = [table for table in session.tables if _blob_columns(table.app)]
    if tables and session.options.profile.name in catalog.shipped():
        return []  # none of those applications is known to write a blob in place
    return tables


def note(session: Session) -> None:
    """Search the file between two rounds. Raises MeshError or FileChangedError if that is not possible now."""
    with session.access.open(session.options.profile.access) as db:
        define_collations(db, session.options.profile.collations)
        written = [(table.app, key) for table in tables_of(session) for key in _written_keys(session, db, table)]
        with session.verified(db, write=bool(written)):
            if written and app_file.last_note(db) != session.state.note:
                raise FileChangedError  # ordinary writes may explain the differences, so capture them first
            for table, key in written:
                app_file.add_note(db, table, key, session.now_ms, app_file.WRITTEN)


def _blob_columns(table: AppTable) -> list[str]:
    return [name for name, column in table.columns.items() if "BLOB" in column.declared.upper()]


def _written_keys(session: Session, db: sqlite3.Connection, table: BoundTable) -> Iterator[app_file.Key]:
    """Yield the keys of the rows that have another blob than their base."""
    columns = _blob_columns(table.app)
    for _, base in session.bases(table.no, _PAGE_ROWS):
        known = base.file_row
        blobs = [name for name in columns if type(known.get(name)) is bytes]
        if base.hidden or not blobs:
            continue
        key = table.app.key_of(known)
        found = app_file.read_row(db, table.app, key)
        if found and any(_is_overwritten(known[name], found[name]) for name in blobs):
            yield key


def _is_overwritten(known: bytes, found: object) -> bool:
    """A write in place cannot change a value's type or length."""
    return isinstance(found, bytes) and len(found) == len(known) and found != known
