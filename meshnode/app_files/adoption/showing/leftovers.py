"""Find and list the *leftovers*: dangling references to an id that another device has since given to a row.

A device that inserts a row under such an id gives it the children in its own file, so it had not seen these. Their
parent may have been deleted, and then the row is a stranger. If ids come from a server, it may be the one that they
meant. So the file shows each with a parked id, and a conflict offers the row.
"""

from meshnode.app_files.adoption.state import references
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference
from meshnode.merge.rows import RowState
from meshnode.model.conflict import LEFTOVER, VALUE, Detail, Version
from meshnode.store.tables import token_keys


def holder(workspace: Workspace, reference: Reference, base: BaseRow) -> tuple[int, RowState] | None:
    """Return the token and state of the row that has a dangling reference's id now."""
    parents = workspace.parent_table(reference)
    if not (parents.is_numbered and (row_id := references.dangling_id(reference, base.mesh_row))):
        return None
    rows = token_keys.rows_with_id(workspace.tx, parents.no, parents.key_names[0], row_id)
    return next(((token, state) for token, state in rows if state.exists), None)


def is_parked(base: BaseRow) -> bool:
    return any(map(references.is_parked, base.mapped.values()))


def describe(workspace: Workspace, table: BoundTable, base: BaseRow, stored: StoreRow) -> Detail | None:
    """Return the conflict for a row's first parked reference."""
    for reference in table.app.references:
        name = reference.columns[0]
        if references.is_parked(base.mapped.get(name)) and (found := holder(workspace, reference, base)):
            token, state = found
            joined = Version(min(state.columns.values(), default=stored.latest), base.mesh_row[name])
            apart = Version(stored.newest([reference.cell]), base.mapped[name])
            # A key cannot be written, so it keeps the id, and its cell must go on saying that this is dangling.
            kept = base.file_row if name in table.app.columns else base.mesh_row
            joining = {reference.cell: references.encode(reference, base.mesh_row, token)}
            parting = {reference.cell: references.encode(reference, kept, references.DANGLING)}
            return Detail(VALUE, joined, apart, name, LEFTOVER, parent_cells=[joining, parting])
    return None
