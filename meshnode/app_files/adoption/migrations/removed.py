"""Find the users' values that a migration has removed with a table, a column or a row, or has overwritten.

It may have moved them first, as from `profiles.bio` to `users.bio`. A result or a starter row then has their only copy,
so it must not yield without a conflict.
"""

import sqlite3
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final

from meshnode.app_files.adoption.row_identity.originals import digest, plain_forms
from meshnode.app_files.adoption.row_identity.starter_lists import StarterRows
from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.bindings import Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.app_file import FileRow
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.store.tables.pending_rows import RowId

_PAGE_ROWS: Final = 256


@dataclass
class Removed:
    """What one snapshot lacks of the users' values."""

    ids_and_times: set[object] = field(default_factory=set)  # the `plain_forms` of those that look generated
    tables: set[int] = field(default_factory=set)  # the tables that had any
    has_rows: bool = False  # whole rows are gone, not only columns

    def may_move_into(self, table_no: int) -> bool:
        """Return whether a row of this table may have got the value of another row."""
        return self.has_rows or bool(self.tables - {table_no})


def find(session: Session, db: sqlite3.Connection) -> Removed:
    """Compare a snapshot with the base, before it is captured."""
    removed, starters = Removed(), session.run(StarterRows)
    for no, binding in session.bindings.items():
        for key, base, row in _rows_to_compare(session, db, no):
            lacking = binding.lost_columns if row else {*binding.key, *binding.columns, *binding.lost_columns}
            originals = starters.of_row(RowId(no, key)) if no in starters.originals else []
            for name in lacking.union(differing(row, base.file_row, row) if row else ()):
                value = base.values.get(name)
                if value is not None and all(each.digests.get(name) != digest(value) for each in originals):
                    removed.ids_and_times.update(plain_forms(value, session.now_ms))
                    if name in lacking:
                        removed.tables.add(no)
                        removed.has_rows |= name not in binding.dropped
    return removed


def _rows_to_compare(
    session: Session, db: sqlite3.Connection, no: int
) -> Iterator[tuple[bytes, BaseRow, Values | None]]:
    """Yield the key and base of each row that may have lost a value, with the row in the snapshot if it is there."""
    binding = session.bindings[no]
    table = next((each.app for each in session.tables if each.no == no), None)
    if binding.scan is Scan.MATCH or (table is None and binding.name not in (session.state.table_names or ())):
        return  # it has no base, or an earlier migration dropped it
    if table is not None and not binding.lost_columns and binding.scan is not Scan.REBUILT:
        noted = partial(app_file.noted_rows, db, table, session.state.captured_to)
        if all(row.values is not None for row in noted()):
            rows = noted()
            while page := list(islice(rows, _PAGE_ROWS)):
                yield from session.run(partial(_with_bases, no, page))
            return
    for key, base in session.bases(no, _PAGE_ROWS):
        if base.hidden in (Hidden.NO, Hidden.DELETED):  # the latter, if an interrupted capture has seen it
            yield key, base, app_file.read_row(db, table, table.key_of(base.file_row)) if table else None


def _with_bases(no: int, rows: list[FileRow], workspace: Workspace) -> list[tuple[bytes, BaseRow, Values | None]]:
    claim = workspace.tables[no].app.uniques[0].claim
    return [(*found, row.values) for row in rows if (found := base_rows.holder(workspace.tx, no, claim(row.key)))]
