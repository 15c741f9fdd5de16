"""Find the users' values that a migration has removed with a table, a column or a row.

It may have moved them first, as from `profiles.bio` to `users.bio`. A result or a starter row then has their only copy,
so it must not yield without a conflict.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from meshnode.features.adoption.row_identity.originals import digest, plain_forms
from meshnode.features.adoption.row_identity.starter_lists import StarterRows
from meshnode.features.adoption.state.base_rows import BaseRow, Hidden
from meshnode.features.adoption.state.bindings import Scan
from meshnode.features.adoption.state.session import Session
from meshnode.features.app_files import app_file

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
        for key, base, names in _removed_cells(session, db, no):
            originals = starters.of_row((no, key)) if no in starters.originals else []
            for name in names:
                value = base.values.get(name)
                if value is not None and all(each.digests.get(name) != digest(value) for each in originals):
                    removed.ids_and_times.update(plain_forms(value, session.now_ms))
                    removed.tables.add(no)
                    removed.has_rows |= name not in binding.dropped
    return removed


def _removed_cells(
    session: Session, db: sqlite3.Connection, no: int
) -> Iterator[tuple[bytes, BaseRow, Collection[str]]]:
    """Yield the key and base of a table's rows, each with the columns that the snapshot lacks."""
    binding = session.bindings[no]
    table = next((each.app for each in session.tables if each.no == no), None)
    dropped = set(binding.dropped).difference(binding.renamed.values())
    if binding.scan is Scan.MATCH or (table is None and binding.name not in (session.state.table_names or ())):
        return  # it has no base, or an earlier migration dropped it
    if table is not None and not dropped and binding.scan is not Scan.REBUILT:
        noted = app_file.noted_rows(db, table, session.state.captured_to)
        if all(row.values is not None for row in noted):
            return
    for key, base in session.bases(no, _PAGE_ROWS):
        if base.hidden in (Hidden.NO, Hidden.DELETED):  # the latter, if an interrupted capture has seen it
            is_gone = table is None or app_file.read_row(db, table, table.key_of(base.file_row)) is None
            yield key, base, [*binding.key, *binding.columns, *dropped] if is_gone else dropped
