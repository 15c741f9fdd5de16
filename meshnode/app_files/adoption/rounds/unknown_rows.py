"""Hold back a file that is ahead of its store until the members have returned its rows.

Only the store has a row's token. After the store was lost or set back, a row that it lacks would be signed under a new
token, and become a second row when a member that has the first one connects.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Final

from meshnode.app_files.adoption.capturing import path_spellings
from meshnode.app_files.adoption.first_contact.copied_rows import unknown_values
from meshnode.app_files.adoption.state import store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.app_file import FileRow, Key

_PAGE_ROWS: Final = 64  # their values may be large


class UnknownRows:
    """Searches one file for rows that the mesh has had and the store lacks."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._found: dict[int, Key] = {}  # by table, so that a file that waits is not scanned every round

    def exist(self, db: sqlite3.Connection, tables: Iterable[BoundTable]) -> bool:
        """Return whether a table with integer ids has a row that the store lacks."""
        numbered = [table for table in tables if table.is_numbered]
        return any(self._is_still_unknown(db, each) for each in numbered) or any(
            self._scan(db, each) for each in numbered
        )

    def _is_still_unknown(self, db: sqlite3.Connection, table: BoundTable) -> bool:
        key = self._found.get(table.no)
        if key is None or (values := app_file.read_row(db, table.app, key)) is None:
            return False
        return self._session.run(partial(_first_unknown, table, [FileRow(key, values)])) is not None

    def _scan(self, db: sqlite3.Connection, table: BoundTable) -> bool:
        """Search a table for a row that the store lacks, and remember the first."""
        notes = {row.key: row.note for row in app_file.noted_rows(db, table.app, 0)}
        noted = (row._replace(note=notes.get(row.key)) for row in app_file.all_rows(db, table.app))
        # Skip rows whose insert a trigger has recorded: its time gives the row the same token again.
        rows = (row for row in noted if not (row.note and row.note.inserted_ms))
        while page := list(islice(rows, _PAGE_ROWS)):
            if (key := self._session.run(partial(_first_unknown, table, page))) is not None:
                self._found[table.no] = key
                return True
        return False


def _first_unknown(table: BoundTable, rows: Sequence[FileRow], workspace: Workspace) -> Key | None:
    return next((row.key for row in rows if not _is_known(workspace, table, row)), None)


def _is_known(workspace: Workspace, table: BoundTable, row: FileRow) -> bool:
    """Return whether a row of the store has had this one's id and, unless it was edited here, its values.

    The id alone may be that of another device's row. References are not compared, since a checkout may redirect them.
    """
    values = path_spellings.as_in_store(workspace, table, row).values or {}
    keys = table.keys_like(workspace.tx, values)
    stored = filter(None, (store_rows.load(workspace.tx, table, table.encode_key(key)) for key in keys))
    references = {name for each in table.app.references for name in each.columns}
    return any(row.note or references.issuperset(unknown_values(workspace, table, values, each)) for each in stored)
