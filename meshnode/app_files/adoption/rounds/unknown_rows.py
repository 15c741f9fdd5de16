"""Hold back a file that is ahead of its store until the members have returned its rows.

Only the store has a row's token. After the store was lost or set back, a row that it lacks would be signed under a new
token, and become a second row when a member that has the first one connects.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Final

from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.store.tables import token_keys

_PAGE_ROWS: Final = 1024


class UnknownRows:
    """Searches one file for rows that the mesh has had and the store lacks."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._found: dict[int, int] = {}  # an id by table, so that a file that waits is not scanned every round

    def exist(self, db: sqlite3.Connection, tables: Iterable[BoundTable]) -> bool:
        """Return whether a table with integer ids has a row that the store lacks."""
        numbered = [table for table in tables if table.is_numbered]
        return any(self._is_still_unknown(db, each) for each in numbered) or any(
            self._scan(db, each) for each in numbered
        )

    def _is_still_unknown(self, db: sqlite3.Connection, table: BoundTable) -> bool:
        row_id = self._found.get(table.no)
        if row_id is None or app_file.read_row(db, table.app, [row_id]) is None:
            return False
        return self._session.run(partial(_first_unknown, table, [row_id])) is not None

    def _scan(self, db: sqlite3.Connection, table: BoundTable) -> bool:
        """Search a table for an id that the store lacks, and remember the first."""
        # Skip rows whose insert a trigger has recorded: its time gives the row the same token again.
        inserted = {row.key for row in app_file.noted_rows(db, table.app, 0) if row.note and row.note.inserted_ms}
        ids = (row.key[0] for row in app_file.all_rows(db, table.app) if row.key not in inserted)
        while page := list(islice(ids, _PAGE_ROWS)):
            if (row_id := self._session.run(partial(_first_unknown, table, page))) is not None:
                self._found[table.no] = row_id
                return True
        return False


def _first_unknown(table: BoundTable, ids: Sequence[int], workspace: Workspace) -> int | None:
    column = table.key_names[0]
    return next((each for each in ids if not token_keys.rows_with_id(workspace.tx, table.no, column, each)), None)
