"""Find the users' data from which a migration may have derived its new rows.

Two devices' starter rows count as one if they differ only in generated values. But a UUID may be the owner of a quota,
and a random-looking text the checksum of a picture. Taking those for generated would fuse different rows.
"""

import re
import sqlite3
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

from meshnode.app_files.adoption.row_identity.originals import UsersData, digest, generated_columns, held_form
from meshnode.app_files.adoption.row_identity.starter_lists import LISTED_CELLS, StarterRows
from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Action
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, ledgers
from meshnode.app_files.sqlite.app_file import FileRow
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId

_PAGE_ROWS: Final = 256
_EMBEDDED: Final = re.compile(  # a UUID, a ULID or a time inside a text, such as JSON or a URL
    r"(?i:[0-9a-f]{8}(?:-?[0-9a-f]{4}){4}[0-9a-f]{8})|[0-7][0-9A-Z]{25}"
    r"|\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.]*(?:[+-]\d\d:\d\d)?"
)


def find(session: Session, db: sqlite3.Connection, removed: set[object]) -> UsersData:
    """Compare a snapshot with the base, before it is captured. It is read whole only if a new value looks generated."""
    data = UsersData(removed)
    wanted = {form for table in session.tables for form in _forms_in_new_rows(session, db, table)}
    # A local table may have lost its rows to this very migration.
    local = [name for name in session.state.table_names or () if _is_local_data(session, name)]
    data.exists = bool(local)
    for value in _users_values(session, db, local):
        data.exists = True
        if not wanted:
            break
        parts = (value, *_EMBEDDED.findall(value)) if isinstance(value, str) else (value,)
        data.held.update(wanted.intersection(held_form(each, session.now_ms) for each in parts))
    return data


def _is_local_data(session: Session, name: str) -> bool:
    return session.options.profile.is_local(name) and not ledgers.is_tool_table(name, session.options)


def _forms_in_new_rows(session: Session, db: sqlite3.Connection, table: BoundTable) -> Iterator[object]:
    """Yield the `held_form` of each value that looks generated, in at least the rows that can be listed as starters."""
    is_scanned = session.bindings[table.no].scan in (Scan.MATCH, Scan.REBUILT)
    after = session.state.captured_to
    rows = app_file.all_rows(db, table.app) if is_scanned else app_file.noted_rows(db, table.app, after)
    left = LISTED_CELLS
    while left > 0 and (page := list(islice(rows, _PAGE_ROWS))):
        for _, values, _ in session.run(partial(_without_base, table, page)):
            left -= 1
            for name in generated_columns(table, values or {}, session.now_ms):
                yield held_form((values or {})[name], session.now_ms)


def _without_base(table: BoundTable, rows: list[FileRow], workspace: Workspace) -> list[FileRow]:
    claim = table.app.uniques[0].claim
    return [row for row in rows if row.values and not base_rows.holder(workspace.tx, table.no, claim(row.key))]


def _users_values(session: Session, db: sqlite3.Connection, local: list[str]) -> Iterator[Any]:
    """Yield the values of the base, except the untouched ones of starter rows, and then those of the local tables."""
    starters = session.run(StarterRows)
    for no, binding in session.bindings.items():
        for key, base in session.bases(no, _PAGE_ROWS) if binding.scan is not Scan.MATCH else ():
            if base.unsigned and base.unsigned.action is Action.INSERT and base.unsigned.is_unedited_insert:
                continue  # a migration has inserted it, and perhaps an interrupted capture of this one has read it
            originals = starters.of_row(RowId(no, key)) if no in starters.originals else []
            for name in binding.columns if originals else (*binding.key, *binding.columns, *binding.dropped):
                value = base.mesh_row.get(name)
                if value is not None and all(each.digests.get(name) != digest(value) for each in originals):
                    yield value
    for name in local:
        with app_file.if_readable():  # it is gone, or needs the application's code
            yield from (value for row in db.execute(f"SELECT * FROM main.{quote(name)}") for value in row)  # noqa: S608
