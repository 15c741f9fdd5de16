"""The work that other members' migrations cause: rows that may stop waiting, and edits that a migration overwrote.

The engine knows nothing of migrations: of two concurrent writes, it shows the one with the later clock, and lists a
conflict. `restore_edits` looks at each such conflict in which a migration wrote one side, and corrects that.

Suppose that two devices are apart, and `lap`'s user makes a note red. A migration on `desk` writes the same cell:

| `desk` writes                         | Later write | Then                                                        |
|---------------------------------------|-------------|-------------------------------------------------------------|
| Grey, which it gave to every row      | Red         | Every device ends the conflict, since grey is only a filler |
| Grey, which it gave to every row      | Grey        | `lap` writes red again, and the conflict ends               |
| Blue, which it computed from the note | Red         | Nothing: red is shown, and blue stays listed                |
| Blue, which it computed from the note | Blue        | `lap` writes red again, and blue stays listed               |

In the last case, `lap` writes nothing if its own file has been migrated since the edit: red may be in an old format.

Only the author of a losing value writes it again, so that two devices never both do. A side's *rival* is the other side
of its conflict. A side is *expendable* if it has nothing that a user could lose.
"""

from typing import Any, Final, cast

from meshnode.app_files.adoption.authoring.cells import Source, decide
from meshnode.app_files.adoption.authoring.migration_results import Results, has_latest_input
from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.showing import unique_choices
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values
from meshnode.engine.apply.local_changes import EVERYTHING, LocalChange
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.model.changeset import mark_of_rank
from meshnode.model.conflict import Side, Status
from meshnode.model.hlc import CLOCK_BYTES
from meshnode.model.schema_records import MergeRule
from meshnode.store.log import event_log
from meshnode.store.tables import pending_rows, row_states, whole_rows
from meshnode.store.tables.adopted_files import FileState, Queue
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.versions import Order

_PAGE: Final = 1024
_REASON: Final = "one of the values came from a migration"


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
    for table in workspace.tables.values():
        if table.no in state.waiting:
            _queue_waiting_changesets(workspace, table)
        if workspace.provenance(table).unconverted:  # a row that is shown may turn out to have missed a migration
            pending_rows.add_table(tx, table.no)
    pending_rows.add(tx, file_conflicts.active_rows(tx))  # the rows that are hidden, or shown in another version
    # The file's own writes that waited to be signed.
    workspace.requeue(Queue.WAITING)
    state.schema_digest, state.waiting = digest, []
    return True


def _queue_waiting_changesets(workspace: Workspace, table: BoundTable) -> None:
    """Queue the rows that left the queue unshown with their changesets again, so that those appear or wait whole."""
    tx, provenance = workspace.tx, workspace.provenance(table)
    for keys in row_states.key_pages(tx, table.no, _PAGE):
        bases = base_rows.load(tx, table.no, keys)
        for key, stored in store_rows.load_all(tx, table, keys).items():
            base = bases.get(key)
            unshown = store_rows.unshown_writes(tx, table, base, stored)
            if all(provenance.order(rank).is_ahead for rank, _ in unshown):
                continue
            shown = store_rows.shown_clocks(tx, table, base, stored) if base else {}
            for _, event in event_log.of_row(tx, table.no, key):  # even a replaced write ties its changeset to the row
                names = shown if event.columns is None else event.columns
                is_new = not base or any(shown.get(name, b"") < event.rank[:CLOCK_BYTES] for name in names)
                if is_new and (mark := mark_of_rank(event.rank)) and not provenance.order(event.rank).is_ahead:
                    pending_rows.add(tx, [RowId(table.no, key)], mark.changeset)


def restore_edits(workspace: Workspace, state: FileState) -> None:
    """Decide again, by the table in `cells`, the conflicts with a migration's value that the later clock has won.

    `state.seen_conflict` is a cursor, so each call examines only the conflicts that have changed since the last.
    """
    tx = workspace.tx
    if workspace.context.env.writes_paused() or not workspace.mesh.versions.has_migrations:
        return
    if workspace.has_whole_history_of_any(state.lacked_history):  # it may now show that a side is expendable
        state.seen_conflict, state.lacked_history = 0, []
    while page := conflict_store.changed_after(tx, state.seen_conflict, _PAGE):
        state.seen_conflict = page[-1].change
        conflicts = [each for each in page if each.table_no in workspace.tables and each.status is Status.OPEN]
        lacking = (each.table_no for each in conflicts if workspace.open_cuts(workspace.tables[each.table_no]))
        state.lacked_history = sorted({*state.lacked_history, *lacking})
        workspace.sign([change for each in conflicts for change in _decide_again(workspace, each)])


def _decide_again(workspace: Workspace, conflict: Conflict) -> list[LocalChange]:
    """End a conflict if its loser is expendable. If this device's value should have won, return a new write of it."""
    table, column, row = workspace.tables[conflict.table_no], conflict.column, conflict.row
    provenance, site = workspace.provenance(table), workspace.context.site
    loser, winner = sorted((conflict.ours, conflict.theirs), key=lambda side: side.rank)
    if not any(provenance.came_with_migration(each.rank) for each in (loser, winner)):
        return []
    stored = store_rows.load(workspace.tx, table, row.key)
    if stored is None or workspace.merge_rules(table).get(column or "") is MergeRule.SUM:
        return []  # a migrated sum may include a user's increment, even if both sides are equal
    # If `Comparison` let a file's value lose, that decision stands. Such a value is unsigned, or travels in an
    # annotation whose rank may be above the real winner's. The history omits annotations, so both cases end here.
    events = whole_rows.history(workspace.tx, *row)
    ranks = [each.rank for each in events]
    if loser.rank not in ranks or winner.rank not in ranks:
        return []
    if _is_expendable(workspace, conflict, stored, loser, winner):
        conflict_store.resolve(workspace.tx, conflict.id, _REASON)
        return []
    is_shown = winner.rank == (stored.latest if column is None else stored.state.columns.get(column))
    if not (is_shown and conflict.certain and loser.site == site and loser.kept and may_write(workspace.context)):
        return []
    # If this device wrote 11 and then 12, and both lost, it writes only 12 again. If it wrote both, 12 would replace 11
    # without a conflict.
    if any(each.rank > loser.rank and each.site == site and column in (each.columns or ()) for each in events):
        return []
    if _is_expendable(workspace, conflict, stored, winner, loser):
        # In a conflict about the row, only this device's delete is repeated, and only if it removes nothing else.
        if column is None and (loser.is_write or _has_other_writes(workspace, conflict, stored, winner)):
            return []
        conflict_store.resolve(workspace.tx, conflict.id, _REASON)
        change = table.change(stored.values, None if column is None else {column: loser.value}, read=EVERYTHING)
        return key_changes.mark_if_key_change(workspace, row, change, loser.rank) if column is None else [change]
    if column is None or column not in table.app.columns:
        return []
    # Do not write euros again once this file has cents. Nor write a value from the row's insert, which is no edit.
    if provenance.order(loser.rank) is Order.OLDER or loser.rank == ranks[0]:
        return []
    ours, theirs = (
        Source.MIGRATED if provenance.came_with_migration(x.rank) else Source.EDITED for x in (loser, winner)
    )
    is_newer = ours is theirs and has_latest_input(workspace, row, stored, column, site)
    if not decide(ours, theirs, is_newer=is_newer).is_signed:
        return []
    if not conflict.derived:  # the new write ends a derived conflict, but any other must be closed here
        conflict_store.resolve(workspace.tx, conflict.id, _REASON)
    base = BaseRow({column: loser.value}, usual_clock=loser.rank[:CLOCK_BYTES])
    view = FileView(workspace, row, stored, [table.change(stored.values, {column: loser.value})], base)
    view.add_conflict(column, Version(loser.rank, loser.value), Version(winner.rank, stored.values.get(column)))
    return view.changes()


def _is_expendable(workspace: Workspace, conflict: Conflict, stored: StoreRow, side: Side, rival: Side) -> bool:
    """Return whether a side can be dropped without a conflict. That is so in three cases:

    - It has only fillers.
    - Both sides are random ids or times that declared migrations have generated.
    - Its rival is a delete, and it has only a declared migration's results, from edits that the deleter had seen.
      No such result may have lost to another write of its cell.
    """
    if _is_filler(workspace, conflict, stored, side, rival):
        return True
    results = Results(workspace, conflict.row)
    if column := conflict.column:
        return all(results.is_arbitrary(column, each.value, results.migrated_ms(each.rank)) for each in (side, rival))
    if not (side.cells and side.kept) or any(map(results.may_be_moved, side.cells.values())):
        return False
    if (heads := workspace.heads(conflict.row, stored.state)) is None:
        return False
    # A result that has lost may be the only listed copy of an edit, which the deleter's file no longer showed.
    if any(heads.has_lost_to_upsert(name, rank) for name, rank in side.cells.items()):
        return False
    delete = next((each for each in heads.writes if each.rank == rival.rank), None)
    return delete is not None and all(
        results.has_seen_input(rank, lambda name, edit: edit in delete.included(name)) for rank in side.cells.values()
    )


def _is_filler(workspace: Workspace, conflict: Conflict, stored: StoreRow, side: Side, rival: Side) -> bool:
    """Return whether a side has only fillers. In a conflict with a delete, its value is a row."""
    table = workspace.tables[conflict.table_no]
    provenance, ranks = workspace.provenance(table), side.cells or {}
    # If the side's author has edited a column that is now dropped, its migration may have computed the value from that.
    if store_rows.has_edited_dropped(workspace.tx, table, stored, side.site):
        if provenance.came_with_migration(rival.rank):
            return False
        history = whole_rows.history(workspace.tx, *conflict.row)
        if conflict.column and provenance.may_be_computed_default(history, conflict.column, side.value):
            return False
    may_be_copies = conflict.column and workspace.may_be_edited_copies(table, conflict.column, side.value, rival.value)
    if may_be_copies and provenance.came_with_migration(rival.rank):
        return False
    results = Results(workspace, conflict.row)
    is_default = conflict.column and side.value is not None and provenance.is_default(conflict.column, side.value)
    if is_default and all(results.migrated_ms(each.rank) for each in (side, rival)):
        return False  # between two declared migrations, a default such as position 0 may be a computed result
    cells: Any = side.value if conflict.column is None else {conflict.column: side.value}
    is_known = side.kept and bool(cells)
    return is_known and all(provenance.is_filler(name, ranks.get(name, side.rank), cells[name]) for name in cells)


def _has_other_writes(workspace: Workspace, conflict: Conflict, stored: StoreRow, filler: Side) -> bool:
    """Return whether a deleted row has since got an insert or an edit, which deleting it again would lose."""
    table, cells = workspace.tables[conflict.table_no], cast("Values", filler.value)
    expendable = workspace.latest_columns(table).union(cells)  # the merge rule `latest` never conflicts
    is_edited = any(name in stored.state.columns and name not in expendable for name in table.app.columns)
    return is_edited or whole_rows.was_reinserted(workspace.tx, table.no, conflict.key_bytes, stored.state)
