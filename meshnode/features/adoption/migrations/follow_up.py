"""The work that other members' migrations cause: rows that may stop waiting, and edits that a migration overwrote.

A side's *rival* is the other side of its conflict. A conflict is `derived` if its events say which writes they had
seen. Otherwise this device has inferred it.
"""

from __future__ import annotations

from typing import Any, Final

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write, write_captured
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file_conflicts import Version
from meshnode.features.adoption.migrations import harmless
from meshnode.features.adoption.migrations.conversions import Conversions
from meshnode.features.adoption.migrations.versions import Order
from meshnode.features.adoption.sync import store_rows, unique_choices
from meshnode.features.adoption.sync.store_rows import StoreRow
from meshnode.features.adoption.sync.views import FileView
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.conflict import Side, Status
from meshnode.model.hlc import Rank
from meshnode.model.schema_records import MergeRule
from meshnode.store.log import event_log, history_gaps
from meshnode.store.tables import pending_rows, whole_rows
from meshnode.store.tables.adopted_files import FileState, Queue

_PAGE: Final = 1024


def retry_waiting(workspace: Workspace, state: FileState) -> bool:
    """Queue the rows that waited for a migration again, if a member's schema has changed. Return whether one has."""
    tx, generation = workspace.tx, workspace.mesh.generation
    if generation == state.schema_generation:  # no schema record has been stored since the last call
        return False
    state.schema_generation, digest = generation, workspace.mesh.digest()
    if digest == state.schema_digest:  # only decisions about conflicts are new, so queue just their rows
        pending_rows.add(tx, list(unique_choices.rows_with_new_choice(workspace)))
        return False
    state.seen_conflict = 0
    # The store's rows that waited to be written to the file.
    for table_no in state.waiting:
        pending_rows.add_table(tx, table_no)
    pending_rows.add(tx, file_conflicts.active_rows(tx))  # the rows that are hidden, or shown in another version
    # The file's own writes that waited to be signed.
    workspace.requeue(Queue.WAITING)
    _end_confirmed_sweeps(workspace)
    state.schema_digest, state.waiting = digest, []
    return True


def _end_confirmed_sweeps(workspace: Workspace) -> None:
    """Resolve the conflicts whose losing value a second device's migration has shown to be no user's."""
    for table in workspace.tables.values():
        has_sweeps = workspace.mesh.table(table.schema, table.name).sweeps
        for conflict in file_conflicts.undecided(workspace.tx, table.no, file_conflicts.VALUE) if has_sweeps else ():
            if workspace.provenance(table).is_confirmed(conflict.detail.column or "", conflict.detail.sweep):
                conflict_store.set_status(workspace.tx, conflict.id, Status.RESOLVED)


def restore_edits(workspace: Workspace, state: FileState) -> None:
    """End the conflicts between a migration's value and another, writing this device's edit again where it lost.

    `state.seen_conflict` is a cursor, so each call examines only the conflicts that have changed since the last.
    """
    tx = workspace.tx
    if not any(table.fillers or table.rewritten_by or table.sweeps for table in workspace.mesh.tables.values()):
        return  # no member's migration has generated a value
    # Close the conflicts that a member has proved to lose no edit. This device publishes its own proofs at the end.
    harmless.close_announced(workspace)
    is_history_arriving = history_gaps.is_arriving(tx)
    if state.was_history_arriving and not is_history_arriving:
        state.seen_conflict = 0  # examine all conflicts again: the history may prove that no edit is lost
    state.was_history_arriving = is_history_arriving
    proved: list[Conflict] = []
    while may_write(workspace.context) and (page := conflict_store.changed_after(tx, state.seen_conflict, _PAGE)):
        state.seen_conflict = page[-1].change
        changes = []
        for conflict in page:
            if conflict.table_no in workspace.tables and conflict.status is Status.OPEN:
                changes += _restore_edit(workspace, conflict, proved)
        write_captured(workspace.context, tx, ((workspace.now_ms, each) for each in changes))
    harmless.announce(workspace, proved)


def _restore_edit(workspace: Workspace, conflict: Conflict, proved: list[Conflict]) -> list[LocalChange]:
    """Let an edit win over a migration's value, and end their conflict if that loses nothing. Return the writes.

    A conflict that ends without a write is added to `proved`, because other devices list it too.
    The conflict has no column if one side deletes the row. A side is `kept` if its value is still available.
    """
    table, column, row = workspace.tables[conflict.table_no], conflict.column, (conflict.table_no, conflict.key_bytes)
    provenance = workspace.provenance(table)
    sides = (conflict.ours, conflict.theirs)
    if not any(provenance.came_with_migration(each.rank) for each in sides):
        return []
    if workspace.merge_rules(table).get(column or "") is MergeRule.SUM:
        return []  # two devices with one result may each have added to it
    stored = store_rows.load(workspace.tx, table, row[1])
    if stored is None:
        return []
    conversions = Conversions(workspace, row, stored)
    migrated = _migrated_side(workspace, conflict, stored, conversions)
    # A "lost value" was signed only so that a conflict keeps it, and that conflict must stay open.
    if migrated is None or any(conversions.is_lost_value(each.rank) for each in sides):
        return []
    edit = _rival(conflict, migrated)
    # Replacing the migration's value is harmless if it holds no edit that the editor had not seen.
    is_harmless = all(conversions.yields_to_event(*cell, edit.rank) for cell in _cells(column, migrated))
    changes = []
    if edit.rank < migrated.rank:  # the edit has lost, so its author must write it again
        is_still_shown = (stored.latest if column is None else stored.state.columns.get(column)) == migrated.rank
        # An edit from an older version is in the old format. A delete is repeated only if that loses no value.
        can_repeat = provenance.order(edit.rank) is not Order.OLDER if column else is_harmless and not edit.is_write
        if not (edit.site == workspace.context.site and is_still_shown and edit.kept and can_repeat):
            return []
        if column is None and _has_other_writes(workspace, conflict, stored, migrated):
            return []
        changes = [table.change(stored.values, None if column is None else {column: edit.value})]
    if is_harmless or (changes and not conflict.derived):  # the new write would itself end a derived conflict
        conflict_store.resolve(workspace.tx, conflict.id, harmless.REASON)
    if is_harmless and conflict.derived and not changes:
        proved.append(conflict)
    if is_harmless or column is None or not changes:
        return changes
    # The overwritten value may hold an edit after all, so it stays available in a new conflict.
    view = FileView(workspace, row, stored, {column: edit.value}, changes)
    view.add_conflict(column, Version(edit.rank, edit.value), Version(migrated.rank, stored.values.get(column)))
    return view.changes()


def _has_other_writes(workspace: Workspace, conflict: Conflict, stored: StoreRow, migrated: Side) -> bool:
    """Return whether a deleted row has since got an insert or an edit, which deleting it again would lose."""
    table = workspace.tables[conflict.table_no]
    # Losing a migration's values is harmless, and columns with the merge rule `latest` never conflict.
    expendable = {name for name, _, _ in _cells(None, migrated)}.union(workspace.latest_columns(table))
    is_edited = any(name in stored.state.columns and name not in expendable for name in table.app.columns)
    return is_edited or whole_rows.was_reinserted(workspace.tx, table.no, conflict.key_bytes, stored.state)


def _migrated_side(workspace: Workspace, conflict: Conflict, stored: StoreRow, conversions: Conversions) -> Side | None:
    """Return the side that should lose because it seems to be only a migration's result, or None."""
    provenance = workspace.provenance(workspace.tables[conflict.table_no])

    def seems_generated(side: Side) -> bool:
        cells, rival = _cells(conflict.column, side), _rival(conflict, side)
        return bool(cells) and all(
            provenance.seems_generated(*cell) or conversions.was_reproduced(*cell, rival.rank) for cell in cells
        )

    generated = [side for side in _by_rank(conflict) if seems_generated(side)]
    if not generated:
        return None
    if conflict.column is None:  # a migrated row against a delete
        return generated[0]
    if len(generated) == 2:
        return _outdated_result(workspace, conflict, conversions)
    return None if _may_hold_unseen_edit(workspace, conflict, generated[0], stored, conversions) else generated[0]


def _outdated_result(workspace: Workspace, conflict: Conflict, conversions: Conversions) -> Side | None:
    """Return which of two migrations' results for a cell missed its last edit, or None if that is unknown.

    A device that has edited a price from 5 to 6 converts it to 600 cents, and the other to an outdated 500.
    """
    column = conflict.column or ""
    earlier, later = _by_rank(conflict)
    if column in workspace.provenance(workspace.tables[conflict.table_no]).rewritten and not conflict.derived:
        # The events do not say what they started from, but the last edit's author has certainly seen it.
        editor = _last_editor(workspace, conflict)
        if editor == later.site:
            return earlier
        return later if editor == earlier.site else None
    for side in (earlier, later):
        if conversions.yields_to_event(column, side.rank, side.value, _rival(conflict, side).rank):
            return side  # its rival has seen every edit that it started from
    # Without that proof, step in only if the last editor's result is losing.
    return later if _last_editor(workspace, conflict) == earlier.site != later.site else None


def _may_hold_unseen_edit(
    workspace: Workspace, conflict: Conflict, side: Side, stored: StoreRow, conversions: Conversions
) -> bool:
    """Return whether a migration may have computed `side` from an edit that its rival had not seen."""
    table, column, rival = workspace.tables[conflict.table_no], conflict.column or "", _rival(conflict, side)
    provenance = workspace.provenance(table)
    if column not in provenance.rewritten:
        # A new column. Both migrations may have computed it from a dropped one, which this side's author had edited.
        first_write = stored.newest([])
        has_edited_source = store_rows.has_edited_dropped(table, stored, side.site, first_write)
        return has_edited_source and provenance.came_with_migration(rival.rank)
    # Nothing is unseen if the rival's author computed the same result, or had seen every edit that went into it.
    if conflict.derived:
        rival_had_same_result = conversions.was_reproduced(column, side.rank, side.value, rival.rank)
        return not (rival_had_same_result or conversions.shares_input(column, side.rank, rival.rank))
    # Only this device's log is left as evidence, and that shows only what our own write had not seen.
    return side is not conflict.ours and _converts_unseen_edit(workspace, conflict)


def _rival(conflict: Conflict, side: Side) -> Side:
    return conflict.theirs if side is conflict.ours else conflict.ours


def _by_rank(conflict: Conflict) -> list[Side]:
    """Return the conflict's earlier side, and then the later one, which has won."""
    return sorted((conflict.ours, conflict.theirs), key=lambda side: side.rank)


def _last_editor(workspace: Workspace, conflict: Conflict) -> bytes | None:
    """Return the author of a cell's latest value that no migration made. This scans the log."""
    provenance = workspace.provenance(workspace.tables[conflict.table_no])
    column = conflict.column or ""
    events = whole_rows.history(workspace.tx, conflict.table_no, conflict.key_bytes)
    for event in reversed(events):
        cells = event.columns or {}
        if column in cells and not provenance.seems_generated(column, event.rank, cells[column]):
            return event.site
    return None


def _converts_unseen_edit(workspace: Workspace, conflict: Conflict) -> bool:
    """Return whether the other side's migration may have started from an edit that we had not seen when we wrote."""
    provenance = workspace.provenance(workspace.tables[conflict.table_no])
    column = conflict.column or ""
    # Such an edit reached this log after our write, and is dated before their migration.
    return any(
        position > conflict.position and not provenance.is_generated(column, event.rank, event.columns[column])
        for position, event in event_log.of_row(workspace.tx, conflict.table_no, conflict.key_bytes)
        if event.columns and column in event.columns and event.rank < conflict.theirs.rank
    )


def _cells(column: str | None, side: Side) -> list[tuple[str, Rank, Any]]:
    """Return the column, rank and value of each cell that a side has written.

    `column` is None in a conflict with a delete, where a side's value is a whole row. The list is empty for the delete,
    and for a side whose value is no longer `kept`.
    """
    values: Any = side.value if column is None else {column: side.value}
    ranks = side.cells or {}
    return [(name, ranks.get(name, side.rank), value) for name, value in (values or {}).items()] if side.kept else []
