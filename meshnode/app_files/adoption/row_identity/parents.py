"""Find the row that a foreign key means, and the cells that make it mean another."""

from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.state import references, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Reference, Values
from meshnode.store.tables import token_keys


def parent_key(workspace: Workspace, reference: Reference, child: Values) -> bytes | None:
    """Return the encoded key of the row that a foreign key refers to, which may spell it differently."""
    table, wanted = workspace.parent_table(reference), reference.parent_values(child)
    if not reference.target.is_key or not limits.is_valid_key(wanted):
        return None
    spellings = workspace.spellings(table)
    key = dict(zip(reference.parent_columns, wanted, strict=True))
    if table.token is not None:
        token = references.decode(reference, child)
        if token is None:  # the author named no particular row, so take the first with this key
            rows = token_keys.rows_with_key(workspace.tx, table.no, spellings.find(key)[0])
            token = rows[0][0] if rows else None
        if not isinstance(token, int):  # there is no such row, or the author left the reference dangling
            return None
        key[table.token] = token
    if reference.target.collated_columns:
        shown = workspace.shown_parent(reference, child)
        key = spellings.current(key, likely=None if shown is None else shown.values)
    return table.encode_key(key)


def moved_parent(workspace: Workspace, reference: Reference, child: BaseRow) -> Values | None:
    """Return the row that a reference names, if its key has changed since."""
    table = workspace.parent_table(reference)
    key = parent_key(workspace, reference, child.mesh_row)
    old = None if key is None else store_rows.load(workspace.tx, table, key)
    if key is None or old is None or old.whole:  # a key change deletes the row under its old key
        return None
    new_key = key_changes.trace(workspace, table, key, certain=True)
    new = store_rows.load(workspace.tx, table, new_key) if isinstance(new_key, bytes) else None
    return new.values if new and new.whole else None


def pointing_to(workspace: Workspace, table: BoundTable, reference: Reference, parent: Values) -> Values:
    """Return the cells that make a row of `table` refer to a parent."""
    cells = dict(zip(reference.columns, map(parent.get, reference.parent_columns), strict=True))
    column = workspace.parent_table(reference).token if reference.target.is_key else None
    token = None if column is None else parent[column]
    cells[reference.cell] = references.encode(reference, cells, token)
    if table.token is not None and reference is table.owner:  # a one-to-one child has that token in its own key
        cells[table.token] = token or 0
    return cells
