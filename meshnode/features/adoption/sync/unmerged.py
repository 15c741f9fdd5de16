"""Find the captured changes that cannot be decided yet, because the store's row waits for a large value.

The store has acknowledged the waiting events, so their authors would assume that a change signed now had seen them.
"""

from __future__ import annotations

from meshnode.features.adoption.sync.base_rows import Action, BaseRow, Unsigned
from meshnode.features.adoption.sync.contest import dropped_columns, is_derived
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import waiting_events
from meshnode.store.tables.withholding import Cause, cause_of


def is_unreadable(workspace: Workspace, row: RowId) -> bool:
    """Return whether the store has no version of a live row to compare with, because it lacks some of the content."""
    found = row_states.load(workspace.tx, row[0], [row[1]]).get(row[1])
    return found is not None and cause_of(found[1]) is Cause.NO_CONTENT


def contested_columns(workspace: Workspace, row: RowId, base: BaseRow, unsigned: Unsigned) -> list[str]:
    """Return the columns that a migration may have written, and whose outcome depends on the row's waiting events."""
    events = waiting_events(workspace.tx, workspace.context.sites, *row) if unsigned.unproven else []
    if not events:
        return []
    if unsigned.action is not Action.UPDATE or any(event.columns is None for event in events):
        return unsigned.unproven
    written = {name for event in events for name in event.columns or ()}
    source_changed = not written.isdisjoint(dropped_columns(workspace.tables[row[0]], base))
    binding = workspace.bindings[row[0]]
    return [
        name for name in unsigned.unproven if name in written or (source_changed and is_derived(binding, base, name))
    ]
