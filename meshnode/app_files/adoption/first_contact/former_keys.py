"""Carry deletes and edits across a migration that changes a table's primary key, as from `name` to `(space, name)`.

Events under one key mean nothing under the other. So each device signs a *copy* of the rows that its own migration has
made, and that copy lacks whatever the other devices did in the meantime. The log still has each row's events under its
former key, which show what another device's copy has missed. Where they prove nothing, there is a conflict.

A table that a migration adds while it drops another may be a copy too. No log proves anything there, so each null and
each missing row in which two devices' copies differ is a conflict.
"""

from collections.abc import Iterable
from typing import Any

from meshnode.app_files.adoption.first_contact import missed_deletes
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable, FormerKey
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.store_rows import StoreRow, written_ms
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import EVERYTHING, LocalChange
from meshnode.engine.apply.local_writes import is_writer, may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.model.conflict import Side
from meshnode.model.event import Event
from meshnode.model.tokens import token_column, without_internal
from meshnode.store.tables import token_keys, whole_rows
from meshnode.store.tables.pending_rows import RowId


def _former_events(workspace: Workspace, table: BoundTable, row: Values) -> list[Event]:
    """Return a row's events under the table's former key, oldest first."""
    former = workspace.bindings[table.no].former_key
    if former is None or any(row.get(name) is None for name in former.columns):
        return []
    key = {name: row[name] for name in former.columns}
    if found := token_keys.rows_with_key(workspace.tx, former.table_no, key):
        key[token_column(key)] = found[0][0]  # a live row comes first
    return whole_rows.history(workspace.tx, former.table_no, cbor.encode(key))


def cleared_columns(workspace: Workspace, table: BoundTable, row: Values) -> list[str]:
    """Return the nulls that a copy must include, because another device's copy may still have a value there."""
    nulls = [name for name in table.app.columns if row[name] is None]
    if workspace.bindings[table.no].replaced_ms:
        return nulls
    written = {name for each in _former_events(workspace, table, row) for name in each.columns or ()}
    return [name for name in nulls if name in written]


def correct_copies(workspace: Workspace, rows: Iterable[RowId]) -> None:
    """Sign again the deletes and edits that the copies among these rows have missed, before the file shows them."""
    tx, changes = workspace.tx, list[LocalChange]()
    for row in rows if is_writer(workspace.context) else ():
        binding = workspace.bindings[row.table_no]
        former = binding.former_key
        if not (former or binding.replaced_ms):
            continue
        if (stored := store_rows.load(tx, workspace.tables[row.table_no], row.key)) is None:
            continue
        if base_rows.get(tx, row) is None:
            changes += _repeat_delete(workspace, binding, row, stored)
        elif former and may_write(workspace.context):
            unlisted = (each for each in conflict_store.derived(tx, *row) if not each.is_open)  # two copies are equal
            conflicts = [*conflict_store.of_row(tx, row), *(x for x in unlisted if workspace.is_contested(x))]
            columns = [each.column for each in conflicts]
            for conflict in conflicts:
                # A write would end all the conflicts of its cell, and a delete those of its row.
                if len(conflicts) == 1 or (None not in columns and columns.count(conflict.column) == 1):
                    changes += _settle(workspace, former, conflict, stored)
    workspace.sign(changes)


def _repeat_delete(workspace: Workspace, binding: Binding, row: RowId, stored: StoreRow) -> list[LocalChange]:
    """Return the delete of a row that the file lacks, if it is a copy of one that was deleted under its former key."""
    table = workspace.tables[row.table_no]
    events = _former_events(workspace, table, stored.values)
    if stored.state.tombstone or not (events or binding.replaced_ms):
        return []
    inserted = min([stored.newest([]), *(each.rank for each in whole_rows.history(workspace.tx, *row))])
    if not workspace.provenance(table).came_with_migration(inserted):
        return []  # a user has added it
    if events and events[-1].columns is None and may_write(workspace.context):
        return _delete_copy(workspace, row, stored, events, has_missed_delete=inserted < events[-1].rank)
    holder = base_rows.holder(workspace.tx, table.no, table.app.uniques[0].claim(table.app.key_of(stored.values)))
    if holder and not differing(holder[1].file_row, stored.values, table.app.columns):
        return []  # the file has it under another token, as a starter row
    migrated_ms = binding.former_key.changed_ms if binding.former_key else binding.replaced_ms
    missed_deletes.add_conflict(workspace, table, stored, migrated_ms)  # its delete may not have been captured
    return []


def _delete_copy(
    workspace: Workspace, row: RowId, stored: StoreRow, events: list[Event], *, has_missed_delete: bool
) -> list[LocalChange]:
    """Return a delete that conflicts with the values that the deleted row, which has these `events`, did not have.

    Unless the copy certainly `has_missed_delete`, the row may have been inserted again, so all of it is in conflict.
    """
    table = workspace.tables[row.table_no]
    unseen = [name for name in table.app.columns if name in stored.state.columns]
    if has_missed_delete:
        unseen = differing(stored.values, table.checks.defaults | whole_rows.undeleted(events), unseen)
    ranks = {name: stored.state.columns[name] for name in unseen}
    view = FileView(workspace, row, stored, [table.change(stored.values, None, stored.state.columns)], unseen=ranks)
    if unseen or not has_missed_delete:
        delete = Version.local(workspace.context.site, workspace.now_ms, None)
        view.add_conflict(None, delete, Version(stored.latest, without_internal(stored.values)))
    return view.changes()


def _settle(workspace: Workspace, former: FormerKey, conflict: Conflict, stored: StoreRow) -> list[LocalChange]:
    """End a conflict of this device's copy if one side has replaced the other, and return the write that says so."""
    table, column, site = workspace.tables[conflict.table_no], conflict.column, workspace.context.site
    own, other = sorted(conflict.sides, key=lambda side: side.site != site)
    if conflict.active or own.site != site or other.site == site or not (own.kept and other.kept):
        return []
    # Go on only if `own` is from this device's copy, and is no later edit. The copy was signed with the migration, or
    # else it lost to the store's value and is dated by the file, before the key changed.
    if written_ms(own.rank) >= former.changed_ms and not workspace.provenance(table).came_with_migration(own.rank):
        return []
    if _was_replaced(workspace, conflict, own, other):
        winner = other
    elif column is not None and _has_missed_edit(workspace, table, stored, column, own, other):
        winner = own
    else:
        return []
    current = stored.state.columns.get(column) if column else stored.latest
    if (column or stored.state.exists) and current not in (own.rank, other.rank):
        return []  # the write would replace a third one
    conflict_store.resolve(workspace.tx, conflict.id, "a migration had copied an outdated value")
    if winner is other and not conflict.between_events:
        return []  # no other device lists it
    return [table.change(stored.values, None if column is None else {column: winner.value}, read=EVERYTHING)]


def _was_replaced(workspace: Workspace, conflict: Conflict, copy: Side, other: Side) -> bool:
    """Return whether the other side's author had the copy's values too, before it edited or deleted the row."""
    cells: Any = copy.value if conflict.column is None else {conflict.column: copy.value}
    events = whole_rows.history(workspace.tx, *conflict.row)
    earlier = (each.columns or {} for each in events if each.site == other.site and each.rank < other.rank)
    return cells is not None and any(not differing(each, cells, without_internal(cells)) for each in earlier)


def _has_missed_edit(
    workspace: Workspace, table: BoundTable, stored: StoreRow, column: str, own: Side, other: Side
) -> bool:
    """Return whether the other side copies a value that a later edit under the former key has changed to our `own`."""
    events = _former_events(workspace, table, stored.values)
    writes = [Version(each.rank, each.columns[column]) for each in events if each.columns and column in each.columns]
    if not writes or not workspace.provenance(table).came_with_migration(other.rank):
        return False
    *earlier, edit = writes
    is_later = edit.rank > other.rank and same_value(edit.value, own.value)
    return is_later and any(same_value(each.value, other.value) for each in earlier)
