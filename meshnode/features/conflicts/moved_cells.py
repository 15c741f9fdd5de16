"""Resolve a conflict about a cell whose row has since got another key in an adopted file.

The conflict stays under the old key, where the row counts as deleted. Restoring it there would make a second copy.
"""

from __future__ import annotations

from meshnode.api.views.common import Values
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.features.adoption.resolution import write_version
from meshnode.features.adoption.sync import key_changes, store_rows
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.features.conflicts.causes import Causes
from meshnode.model.conflict import Kind, same_value
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.pending_rows import RowId


def find_row(workspace: Workspace, causes: Causes, entry: Conflict) -> RowId | None:
    """Return the shown row to which a conflict's cell has moved, or None. A later edit of the cell also gives None."""
    table, state = workspace.tables.get(entry.row[0]), row_states.get(workspace.tx, *entry.row)
    if entry.kind is not Kind.CELL or table is None or state is None or state.exists:
        return None
    key = key_changes.trace(workspace, table, entry.row[1])
    if not isinstance(key, bytes) or causes.is_missing((table.no, key)):
        return None
    stored = store_rows.load(workspace.tx, table, key)
    if stored is None or not stored.whole or entry.column not in table.app.columns:
        return None
    value = stored.values.get(entry.column)
    # A value that neither side wrote is a later edit.
    return (table.no, key) if any(side.kept and same_value(side.value, value) for side in entry.sides) else None


def write_choice(workspace: Workspace, entry: Conflict, cells: Values | None, moved: RowId) -> list[LocalChange]:
    """Return the changes that write the chosen cells to the row `moved`. Raises UsageError."""
    # The decision must travel in an event of the old key, so that key is deleted again. `mark` pairs the delete with
    # the write, so that other devices still see a key change.
    delete = workspace.tables[moved[0]].change(queries.key_of(entry.row[1]), None)
    return key_changes.mark(workspace, moved, delete, write_version(workspace, moved, cells))
