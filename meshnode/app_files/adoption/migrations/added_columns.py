"""Follow a plain ADD COLUMN without a scan. SQLite has changed no row, and every file shows the default by itself."""

import sqlite3
from typing import Final

from msgspec.msgpack import encode

from meshnode.app_files.adoption.state import base_rows, file_conflicts
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.store.sqlite import stored_states
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId

_PAGE_ROWS: Final = 256


def needs_no_scan(session: Session, db: sqlite3.Connection, table: BoundTable) -> bool:
    """Return whether a table has only gained columns, and every row without a new note has their defaults."""
    binding, app = session.bindings[table.no], table.app
    defaults = [table.checks.defaults.get(name) for name in binding.added]
    if not (binding.only_grew and all(each is None or limits.fits_definition(each) for each in defaults)):
        return False
    differs = " OR ".join(f"+{quote(name)} IS NOT ? COLLATE BINARY" for name in binding.added)
    key, noted = ", ".join(map(quote, app.key_names)), ", ".join(f"k{at}" for at in range(len(app.key)))
    sql = f"SELECT {key} FROM {app.quoted} WHERE {differs} EXCEPT SELECT {noted} FROM meshnode_notes"  # noqa: S608
    parameters = *defaults, session.state.captured_to, app.number
    return not db.execute(f"{sql} WHERE seq > ? AND tbl = ? LIMIT 1", parameters).fetchall()


def extend_bases(table: BoundTable, workspace: Workspace) -> None:
    """Give the base rows the new defaults, and queue the rows that may need other values in the new columns."""
    tx, added = workspace.tx, workspace.bindings[table.no].added
    defaults = {name: value for name, value in table.checks.defaults.items() if name in added}
    for page in base_rows.pages(tx, table.no, _PAGE_ROWS) if defaults else ():
        for _, base in page:
            base.kept = defaults | base.kept
        base_rows.replace_all(tx, [(RowId(table.no, key), base, base) for key, base in page])  # `kept` is not indexed
    pending_rows.add(tx, file_conflicts.active_rows(tx))
    # A row that has outlived a delete may be whole only because it had every column, which it no longer has.
    pending_rows.add(tx, [RowId(table.no, key) for key, _ in row_states.resurrected(tx, table.no)])
    for name in added:  # a packed state has the name of each written column
        has_name = stored_states.may_contain(tx, encode(name))
        sql = f"SELECT table_no, key FROM meshnode_rows WHERE table_no = ? AND {has_name}"  # noqa: S608
        pending_rows.add(tx, map(RowId._make, tx.execute(sql, (table.no,))))
