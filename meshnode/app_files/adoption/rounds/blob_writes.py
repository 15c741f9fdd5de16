"""Find the blobs that were written in place. `sqlite3_blob_write` fires no trigger, so it leaves no note.

Only a comparison with the base shows such a write. The row then gets the note that an UPDATE would have left. A column
of any declared type can have a blob, so every table is scanned, and only the rows that have one are compared.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import FileChangedError, Session
from meshnode.app_files.adoption.state.shown_parents import holders
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.model.collations import define_collations
from meshnode.store.tables.definition import quote

_PAGE_ROWS: Final = 64  # few, because they may be large


def note(session: Session) -> None:
    """Search the file between two rounds. Raises MeshError or FileChangedError if that is not possible now."""
    with session.access.open(session.options.profile.access) as db:
        define_collations(db, session.options.profile.collations)
        written = [(table.app, key) for table in session.tables for key in _written_keys(session, db, table)]
        with session.verified(db, write=bool(written)):
            if written and app_file.last_note(db) != session.state.note:
                raise FileChangedError  # ordinary writes may explain the differences, so capture them first
            for table, key in written:
                app_file.add_note(db, table, key, session.now_ms, app_file.WRITTEN)


def _written_keys(session: Session, db: sqlite3.Connection, table: BoundTable) -> Iterator[app_file.Key]:
    """Yield the keys of the rows that have another blob than their base."""
    keys = _keys_with_blobs(db, table.app)
    for start in range(0, len(keys), _PAGE_ROWS):
        for known in session.run(partial(_base_values, table, keys[start : start + _PAGE_ROWS])):
            key = table.app.key_of(known)
            found = app_file.read_row(db, table.app, key)
            if found and any(_is_overwritten(known.get(name), found[name]) for name in table.app.columns):
                yield key


def _keys_with_blobs(db: sqlite3.Connection, table: AppTable) -> list[app_file.Key]:
    if not table.columns:
        return []
    key = ", ".join(map(quote, table.key_names))
    types = ", ".join(f"typeof({quote(name)})" for name in table.columns)  # `typeof` does not read the value
    sql = f"SELECT {key} FROM {table.quoted} NOT INDEXED WHERE 'blob' IN ({types})"  # noqa: S608
    return [table.key_in_mesh(row) for row in db.execute(sql)]


def _base_values(table: BoundTable, keys: Sequence[app_file.Key], workspace: Workspace) -> list[Values]:
    claims = list(filter(None, map(table.app.uniques[0].claim, keys)))
    return [base.file_row for _, base in holders(workspace.tx, table.no, claims)]


def _is_overwritten(known: object, found: object) -> bool:
    """A write in place cannot change a value's type or length."""
    return type(known) is bytes and type(found) is bytes and len(found) == len(known) and found != known
