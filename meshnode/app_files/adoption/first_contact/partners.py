"""Look up the rows of the store that a row of the file may be matched with."""

from collections.abc import Iterator

from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.row_identity.new_rows import content_token, mesh_key
from meshnode.app_files.adoption.state import base_rows, references, store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.store.tables.pending_rows import RowId


def is_matched(workspace: Workspace, table: BoundTable, key: Values) -> bool:
    return base_rows.get(workspace.tx, RowId(table.no, table.encode_key(key))) is not None


def is_equal(table: BoundTable, own: Values, stored: StoreRow) -> bool:
    """Return whether a live stored row has the same values, taking a cell without an event as its default."""
    values = {**table.checks.defaults, **stored.values}
    return stored.whole and not differing(own, values, table.app.columns)


def load_unmatched(workspace: Workspace, table: BoundTable, key: Values) -> tuple[StoreRow, StoreRow] | None:
    """Return the store's row under a key and under its present one, unless a row of the file matches either."""
    if is_matched(workspace, table, key):
        return None
    stored = store_rows.load(workspace.tx, table, table.encode_key(key))
    renumbered = key_changes.load_renumbered(workspace, table, stored)
    if stored is None or (renumbered and is_matched(workspace, table, renumbered.values)):
        return None
    return stored, renumbered or stored


def with_key(workspace: Workspace, table: BoundTable, values: Values) -> Iterator[tuple[Values, StoreRow]]:
    """Yield the unmatched rows that have the key which the application chose for a row, each with its whole key."""
    parents = _key_parents(workspace, table, values)
    for known in table.keys_like(workspace.tx, mesh_key(workspace, table, values)):
        if found := load_unmatched(workspace, table, known):
            stored, current = found
            # The same key under another parent with the same id is another row, even if it has moved with that parent.
            if all(references.decode(each, current.values) in (None, token) for each, token in parents.items()):
                yield known, stored


def hashed_token(workspace: Workspace, table: BoundTable, values: Values, own: Values) -> int:
    """Return a token that equal rows under the same parents get on every device."""
    parents = _key_parents(workspace, table, values)
    return content_token({**own, **{each.cell: token for each, token in parents.items()}})


def _key_parents(workspace: Workspace, table: BoundTable, values: Values) -> dict[Reference, int | None]:
    """Return the token of each parent that a row's key refers to."""
    return {
        each: workspace.token_of(each, parent)
        for each in table.app.key_references
        if (parent := workspace.shown_parent(each, values))
    }
