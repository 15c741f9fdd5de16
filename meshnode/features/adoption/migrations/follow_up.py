"""The work that other members' migrations cause: rows that may stop waiting, and edits that a migration overwrote."""

from __future__ import annotations

from typing import Any, Final

from meshnode.engine.apply.local_writes import LocalChange, may_write, write_captured
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.migrations.provenance import Provenance
from meshnode.features.adoption.migrations.versions import Order
from meshnode.features.adoption.sync import store_rows
from meshnode.features.adoption.sync.store_rows import StoreRow
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.conflict import SITE_OF_RANK, Side, Status
from meshnode.store.log import event_log
from meshnode.store.tables import pending_rows, whole_rows
from meshnode.store.tables.adopted_files import FileState, Queue

_PAGE: Final = 1024
_REASON: Final = "one of the values came from a migration"


def retry_waiting(workspace: Workspace, state: FileState) -> bool:
    """Queue the rows that waited for a migration again, if a member has published news. Return whether one has."""
    tx, generation = workspace.tx, workspace.mesh.generation
    if generation == state.schema_generation:
        return False
    for table_no in state.waiting:
        pending_rows.add_table(tx, table_no)
    pending_rows.add(tx, file_conflicts.active_rows(tx))
    workspace.requeue(Queue.WAITING)
    state.schema_generation, state.waiting = generation, []
    return True


def restore_edits(workspace: Workspace, state: FileState) -> None:
    """End the conflicts between a migration's value and another, writing this device's edit again where it lost."""
    tx = workspace.tx
    if not any(table.fillers or table.rewritten_by for table in workspace.mesh.tables.values()):
        return
    while may_write(workspace.context) and (page := conflict_store.changed_after(tx, state.seen_conflict, _PAGE)):
        state.seen_conflict = page[-1].change
        changes = []
        for conflict in page:
            if conflict.table_no in workspace.tables and conflict.status is Status.OPEN:
                changes += _end(workspace, conflict)
        write_captured(workspace.context, tx, ((workspace.now_ms, each) for each in changes))


def _end(workspace: Workspace, conflict: Conflict) -> list[LocalChange]:
    """Resolve a conflict unless users wrote both sides. Return the write that this takes, if any."""
    table, column = workspace.tables[conflict.table_no], conflict.column
    provenance, stored = workspace.provenance(table), store_rows.load(workspace.tx, table, conflict.key_bytes)
    ours, theirs = (_is_generated(provenance, column, side) for side in (conflict.ours, conflict.theirs))
    if stored is None or not (ours or theirs):
        return []
    has_won, changes = conflict.ours.rank > conflict.theirs.rank, []
    if ours and theirs and column in provenance.rewritten:  # they differ because only one started from the last edit
        editor = _last_editor(workspace, conflict)
        if editor not in (conflict.ours.rank[SITE_OF_RANK], conflict.theirs.rank[SITE_OF_RANK]):
            return []
        ours = editor != conflict.ours.site
        theirs = not ours
    elif column in provenance.rewritten:
        if theirs and _converts_unseen_edit(workspace, conflict):
            return []
    elif column and ours != theirs and _filler_may_be_computed(workspace, conflict, stored, is_ours=ours):
        return []
    if has_won and not theirs:
        return []  # the other device restores its edit, which ends the conflict
    if not has_won and not ours:
        if conflict.derived and conflict.ours.site != workspace.context.site:
            return []
        is_current = (stored.latest if column is None else stored.state.columns.get(column)) == conflict.theirs.rank
        is_old_format = column is not None and provenance.order(conflict.ours.rank) is Order.OLDER
        if not (is_current and conflict.ours.kept) or is_old_format or (column is None and conflict.ours.is_write):
            return []
        changes = [table.change(stored.values, None if column is None else {column: conflict.ours.value})]
    conflict_store.resolve(workspace.tx, conflict.id, _REASON)
    return changes


def _filler_may_be_computed(workspace: Workspace, conflict: Conflict, stored: StoreRow, *, is_ours: bool) -> bool:
    """Return whether one side's filler may follow from an edit to a dropped column, which the other side missed."""
    table = workspace.tables[conflict.table_no]
    filler, other = (conflict.ours, conflict.theirs) if is_ours else (conflict.theirs, conflict.ours)
    return workspace.provenance(table).came_with_migration(other.rank) and store_rows.has_edited_dropped(
        table, stored, filler.rank[SITE_OF_RANK], stored.newest([])
    )


def _last_editor(workspace: Workspace, conflict: Conflict) -> bytes | None:
    """Return the author of a cell's latest value that no migration made. This scans the log."""
    provenance, column = workspace.provenance(workspace.tables[conflict.table_no]), conflict.column or ""
    events = whole_rows.history(workspace.tx, conflict.table_no, conflict.key_bytes)
    written = (each for each in reversed(events) if each.columns and column in each.columns)
    edits = (each for each in written if not provenance.is_generated(column, each.rank, (each.columns or {})[column]))
    return next((each.site for each in edits), None)


def _converts_unseen_edit(workspace: Workspace, conflict: Conflict) -> bool:
    """Return whether the other side's migration may have started from an edit that we had not seen when we wrote."""
    provenance, column = workspace.provenance(workspace.tables[conflict.table_no]), conflict.column or ""
    return any(
        position > conflict.position and not provenance.is_generated(column, event.rank, event.columns[column])
        for position, event in event_log.of_row(workspace.tx, conflict.table_no, conflict.key_bytes)
        if event.columns and column in event.columns and event.rank < conflict.theirs.rank
    )


def _is_generated(provenance: Provenance, column: str | None, side: Side) -> bool:
    cells: Any = side.value if column is None else {column: side.value}
    return side.kept and bool(cells) and all(provenance.is_generated(k, side.rank, v) for k, v in cells.items())
