"""Keep a dangling reference from getting a parent by its number, when a separate database joins the mesh.

Suppose that invoice 1 was deleted without its line, and the other side has an unrelated invoice 1. If the line is the
mesh's, its reference counts as a used id, so the file's invoice moves. If it is the file's, its reference is *parked*
under a negative id. Any positive one would be given to a new row sooner or later.
"""

import sqlite3
from collections.abc import Mapping

from meshnode.app_files.adoption.state import references
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, as_integer
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote

type MissingIds = Mapping[Reference, set[int]]


def ids_in_mesh(workspace: Workspace, parent: BoundTable) -> set[int]:
    """Return the ids of a table that only the store's references have."""
    children = (each for each in workspace.tables.values() if workspace.bindings[each.no].scan is Scan.MATCH)
    return {
        row_id
        for child in children
        for reference in child.app.references
        if reference.parent == parent.app.name and reference.target.is_key
        for row_id in _missing_ids(workspace.tx, child.text, reference, parent.text)
    }


def ids_to_park(session: Session, db: sqlite3.Connection, table: BoundTable) -> MissingIds:
    """Return the ids that a table of the file refers to and lacks, where another device numbers rows too."""
    by_id = (each for each in table.app.references if each.target.is_key and len(each.columns) == 1)
    missing = {each: ids for each in by_id if (ids := _missing_ids(db, table.app.name, each, each.parent))}

    def of_paired_tables(workspace: Workspace) -> MissingIds:
        return {each: ids for each, ids in missing.items() if _is_being_paired(workspace, workspace.parent_table(each))}

    return session.run(of_paired_tables) if missing else {}


def _is_being_paired(workspace: Workspace, parent: BoundTable) -> bool:
    """Return whether a table with tokens is about to be joined with another device's."""
    others = workspace.mesh.table(parent.schema, parent.name).by_site.keys() - {workspace.context.site}
    return bool(parent.token and others) and workspace.bindings[parent.no].scan is Scan.MATCH


def parked_cells(missing: MissingIds, values: Values) -> Values:
    """Return the mesh's values for the dangling references of a row of the file."""
    wanted = ((reference, reference.parent_values(values)[0]) for reference in missing)
    return {each.columns[0]: references.parked(row_id) for each, row_id in wanted if row_id in missing[each]}


def _missing_ids(db: sqlite3.Connection | Tx, child: str, reference: Reference, parent: str) -> set[int]:
    """Return the ids without a row. Those below 1 are left out, because applications write them instead of null."""
    column, key = quote(reference.columns[0]), quote(reference.parent_columns[0])
    found = db.execute(
        f"SELECT DISTINCT {column} FROM main.{quote(child)} AS child WHERE {column} NOT NULL"  # noqa: S608
        f" AND NOT EXISTS (SELECT 1 FROM main.{quote(parent)} AS parent WHERE parent.{key} = child.{column})"
    )
    ids = (as_integer(value) for (value,) in found.fetchall())
    return {each for each in ids if type(each) is int and each > 0}
