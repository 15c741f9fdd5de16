"""Find the blobs that were written in place. `sqlite3_blob_write` fires no trigger, so it leaves no note.

Only a comparison with the base shows such a write. The row then gets the note that an UPDATE would have left. A column
of any declared type can have a blob, so every table is scanned, and only the rows that have one are compared.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import FileChangedError, Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.model.collations import define_collations
from meshnode.store.sqlite.stored_bases import StoredValue
from meshnode.store.tables import base_values
from meshnode.store.tables.definition import quote

_PAGE_ROWS: Final = 256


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
            if found and any(_is_overwritten(session, known.get(name), found[name]) for name in table.app.columns):
                yield key


def _keys_with_blobs(db: sqlite3.Connection, table: AppTable) -> list[app_file.Key]:
    if not table.columns:
        return []
    key = ", ".join(map(quote, table.key_names))
    types = ", ".join(f"typeof({quote(name)})" for name in table.columns)  # `typeof` does not read the value
    sql = f"SELECT {key} FROM {table.quoted} NOT INDEXED WHERE 'blob' IN ({types})"  # noqa: S608
    return [table.key_in_mesh(row) for row in db.execute(sql)]


def _base_values(table: BoundTable, keys: Sequence[app_file.Key], workspace: Workspace) -> list[Values]:
    """Return the rows as the base has them, with digests in place of large values."""
    claims = list(filter(None, map(table.app.uniques[0].claim, keys)))
    shown = base_rows.linked_to_any(workspace.tx, table.no, claims, Role.HOLDER, Role.HOLDER)
    bases = base_rows.load_deferred(workspace.tx, table.no, sorted({row.key for row in shown}))
    return [base.file_row for base in bases.values()]


def _is_overwritten(session: Session, known: object, found: object) -> bool:
    """A write in place cannot change a value's type or length."""
    if type(found) is not bytes or known == found:
        return False
    if type(known) is StoredValue:
        digest = known.digest
        known = session.run(lambda workspace: base_values.read(workspace.tx, digest))
    return type(known) is bytes and len(found) == len(known)
