"""Carry out the user's decision on a conflict in an adopted file.

A hidden row is its conflict's *first* side.
"""

from meshnode.app_files.adoption.authoring import cycles, merged_rows
from meshnode.app_files.adoption.authoring.parts import has_had_other_parent, parent_numbers, shown_parts
from meshnode.app_files.adoption.authoring.row_changes import create_row
from meshnode.app_files.adoption.authoring.user_views import unseen_by_user
from meshnode.app_files.adoption.repairing import moves, repairs
from meshnode.app_files.adoption.repairing.renumbering import next_free_number
from meshnode.app_files.adoption.repairing.repairs import (
    MissingValuesError,
    last_valid_version,
    require_migrated,
    restore_row,
)
from meshnode.app_files.adoption.row_identity import id_clashes, rival_children
from meshnode.app_files.adoption.row_identity.key_changes import mark as mark_key_change
from meshnode.app_files.adoption.row_identity.key_changes import trace as trace_key
from meshnode.app_files.adoption.row_identity.parents import moved_parent, parent_key, pointing_to
from meshnode.app_files.adoption.showing import unconverted, unique_choices
from meshnode.app_files.adoption.showing.affected_rows import missing_parents
from meshnode.app_files.adoption.showing.forecast import PlannedRow, forecast, is_independent, remember
from meshnode.app_files.adoption.showing.unique_choices import free_values
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.dropped_columns import dropped_values
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import MembershipError, UsageError
from meshnode.model.conflict import Detail, Kind, Status
from meshnode.model.event import Cell, Event
from meshnode.model.hlc import Rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of

__all__ = [
    "MissingValuesError",
    "PlannedRow",
    "changes_for",
    "close",
    "dropped_values",
    "fails_checks",
    "forecast",
    "free_values",
    "has_had_other_parent",
    "is_independent",
    "keep_former_values",
    "last_valid_version",
    "mark_key_change",
    "next_free_number",
    "parent_numbers",
    "remember",
    "renumbered",
    "require_column",
    "require_migrated",
    "restore_parents",
    "restore_row",
    "rewrite",
    "share_choice",
    "shown_parts",
    "sign_now",
    "trace_key",
    "unseen_by_user",
    "write_version",
]


def changes_for(workspace: Workspace, conflict: Conflict, *, prefer_first: bool) -> list[LocalChange]:
    """Return the changes that make one side of a conflict current, and write nothing. Raises UsageError."""
    detail, row = conflict.detail, conflict.row
    table, base = workspace.tables[row.table_no], base_rows.get(workspace.tx, row)
    if detail.is_rival_child:
        return _add_rival_child(workspace, table, detail) if prefer_first else []
    if detail.kind == file_conflicts.VALUE:
        value = (detail.first if prefer_first else detail.second).value
        cells = value if detail.column is None else {detail.column: value}
        if cells is not None and detail.parent_cells:  # the parents' ids may have moved since
            cells = cells | detail.parent_cells[0 if prefer_first else 1]
        return write_version(workspace, row, cells, detail.deleted_row)
    if detail.kind == Kind.CYCLE:  # keeping one move means undoing the other
        return cycles.undo_move(workspace, conflict, first=not prefer_first)
    if base is None:  # the hidden row has been deleted since
        return []
    if detail.has_chosen_key:  # the two rows are equal, so move one onto the other
        rival = RowId(table.no, detail.rival or b"")
        return _move(workspace, {rival: key_of(row.key)} if prefer_first else {row: key_of(rival.key)})
    if detail.kind == Hidden.DUPLICATE:  # a rule has merged two rows: choose whose values to keep
        merged = merged_rows.find(workspace, row, base)
        return merged.choose(hidden=prefer_first) if merged else []
    if prefer_first or detail.kind == Hidden.SAME_ID:  # rows that only share an id are both kept, whatever the choice
        return _show_hidden_row(workspace, table, conflict, base)
    if detail.kind == Hidden.UNIQUE:  # the preferred row is shown already
        return []
    if detail.kind == Hidden.INVALID:
        return _make_valid(workspace, table, row, base, prefer_first=False)
    return [table.change(base.values, None)]  # accept the delete of the row itself, or of its parent


def _add_rival_child(workspace: Workspace, table: BoundTable, detail: Detail) -> list[LocalChange]:
    """Return the changes that insert a listed row under its own parents. Raises UsageError if its key is taken."""
    values = rival_children.listed_row(workspace, table, detail)
    stored = store_rows.load(workspace.tx, table, table.encode_key(values))
    if stored is not None and stored.whole:
        raise UsageError(
            f"another row of table {table.app.name!r} has this key now: first change or delete it in your application, "
            "or resolve the conflict that hides it"
        )
    cells = _in_present_columns(workspace, table, values)
    cells |= {name: values[name] for name in workspace.missing_columns(table) & values.keys()}
    return create_row(workspace, table, stored, values, cells)


def _show_hidden_row(workspace: Workspace, table: BoundTable, conflict: Conflict, base: BaseRow) -> list[LocalChange]:
    row, kind = conflict.row, conflict.detail.kind
    if new_number := next_free_number(workspace, table, base):  # the profile has a rule for this clash
        return _move(workspace, {row: new_number})
    if kind == Hidden.SAME_ID:
        return _renumber(workspace, table, row)
    if kind == Hidden.UNIQUE:
        rivals = dict.fromkeys([conflict.detail.rival or b"", *unique_choices.preferred_rivals(workspace, row, base)])
        return [change for key in rivals for change in _give_way(workspace, table, RowId(table.no, key))]
    if kind == Hidden.INVALID:
        # The user wanted the values that the valid version replaces. Leaving them unread keeps them as conflicts.
        return [each.marked(read=()) for each in _make_valid(workspace, table, row, base, prefer_first=True)]
    if kind == Hidden.INCOMPLETE:
        return restore_row(workspace, table, row.key, base)
    return restore_parents(workspace, row, base)


def close(tx: Tx, conflict: Conflict, *, wants_row: bool) -> None:
    """Record a decision, before its changes are signed. `wants_row` says that it is in favor of the hidden row."""
    kind = conflict.detail.kind
    # Other rows may keep a chosen row hidden, so its conflict ends only with the checkout that shows it.
    waits = wants_row and kind in (Hidden.UNIQUE, Hidden.ORPHAN) and base_rows.get(tx, conflict.row) is not None
    if waits or kind == Hidden.INVALID:  # a row that the file has rejected gets another try
        pending_rows.add(tx, [conflict.row])
    if not waits:
        conflict_store.set_status(tx, conflict.id, Status.RESOLVED)


def keep_former_values(workspace: Workspace, row: RowId, chosen: Rank, cells: Values, written: Values) -> None:
    """Record a conflict in a renamed column if the row will not show the value chosen under its former name.

    Suppose that `name` became `title`. Choosing `{name: "a", title: "b"}` shows "b", so "a" is kept as a conflict in
    `title`. So is the "a" of `{name: "a"}`, if only other members know the rename and `title` has another value.
    `cells` is the version of the row that the user chose, and `chosen` is its rank. `written` has the cells that the
    whole decision writes, which may come from several conflicts.
    """
    table = workspace.tables[row.table_no]
    followed, stored = workspace.former_names(table), store_rows.load(workspace.tx, table, row.key)
    current = stored.values if stored else {}
    for name, former in (dict(workspace.reported_renames(table)) | followed).items():
        # A former name that the table uses again belongs to another column.
        if former in table.app.columns or former not in cells:
            continue
        shown = (cells | written).get(name, cells[former] if name in followed else current.get(name))
        if not (same_value(shown, cells[former]) or _was_carried_over(workspace.tx, row, name, former, cells[former])):
            old, new = Version(chosen, cells[former]), Version(chosen, shown)
            file_conflicts.keep_value(workspace.tx, row, name, old, new, workspace.now_ms)


def _was_carried_over(tx: Tx, row: RowId, name: str, former: str, value: Cell) -> bool:
    """Return whether `value` was written under a column's new name, after the last write under its former one."""
    for event in reversed(whole_rows.history(tx, *row)):
        written = event.columns or {}
        if former in written:
            break
        if name in written and same_value(written[name], value):
            return True
    return False


def require_column(workspace: Workspace, row: RowId, column: str) -> None:
    """Raise UsageError if a chosen value would be lost, because it is not known what became of its column."""
    table = workspace.tables[row.table_no]
    if not workspace.bindings[table.no].has_had(column) and column not in workspace.former_names(table).values():
        raise UsageError(
            f"table {table.app.name!r} has no column {column!r} in this file: if it was renamed, first run "
            f"`meshnode adopt FILE --rename {table.app.name}.{column}=NEW_NAME`"
        )


def share_choice(workspace: Workspace, conflict: Conflict, *, prefer_first: bool) -> None:
    """Tell the members which row of a UNIQUE clash stays hidden, once the decision's changes are signed."""
    row, rival = conflict.row, conflict.detail.rival
    if conflict.detail.kind != Hidden.UNIQUE or rival is None or base_rows.get(workspace.tx, row) is None:
        return
    if not prefer_first:
        unique_choices.leave_hidden(workspace, row, rival)
    elif not renumbered(workspace, row):  # with a new number, both rows are shown
        unique_choices.leave_hidden(workspace, RowId(row.table_no, rival), row.key)


def renumbered(workspace: Workspace, row: RowId) -> Values:
    """Return the column and new number that a profile's `renumber` rule would give a hidden row, or else `{}`."""
    base = base_rows.get(workspace.tx, row)
    return {} if base is None else next_free_number(workspace, workspace.tables[row.table_no], base)


def fails_checks(workspace: Workspace, row: RowId) -> bool:
    """Return whether a constraint refuses the store's version of an invalid row. Otherwise a trigger has."""
    table, base = workspace.tables[row.table_no], base_rows.get(workspace.tx, row)
    stored = store_rows.load(workspace.tx, table, row.key)
    return stored is not None and bool(table.checks.problem(workspace.current_values(table, stored, base)))


def sign_now(workspace: Workspace, changes: list[LocalChange]) -> Event | None:
    """Sign changes as one changeset, and return its last event. Raises MembershipError if this device may not write."""
    context = workspace.context
    if not changes:
        return None
    if not may_write(context):
        raise MembershipError("this device may not write to the mesh now")
    unconverted.write_keeping_track(workspace, changes)
    return event_log.read_row(workspace.tx, context.next_position - 1)


def write_version(
    workspace: Workspace, row: RowId, cells: Values | None, deleted_row: Values | None = None, *, confirms: bool = False
) -> list[LocalChange]:
    """Return the changes that give a row these cells, bringing all of it back if it is deleted, or that delete it.

    `cells` is None for a delete. `deleted_row` is the row as the file last had it. `confirms` says that the user has
    chosen these very values, not just their row, and so vouches for any that a migration has not converted.
    """
    table = workspace.tables[row.table_no]
    stored = store_rows.load(workspace.tx, table, row.key)
    base = base_rows.get(workspace.tx, row)
    if cells is not None and key_of(row.key).keys() != set(table.key_names):
        raise UsageError(
            f"a migration has changed the primary key of table {table.app.name!r}: enter these values in your "
            "application, and dismiss the conflict"
        )
    if stored is None:
        return []
    if cells is None:
        return [table.change(stored.values, None)] if stored.state.exists else []
    cells = _in_present_columns(workspace, table, cells)
    # A row that has outlived a delete only by having every column is inserted again too, or a new column would hide it.
    has_outlived = stored.state.tombstone and not whole_rows.was_reinserted(workspace.tx, *row, stored.state)
    if not stored.whole or (has_outlived and not confirms):
        if deleted_row is not None and (base is None or base.values.keys() <= stored.values.keys()):
            base = BaseRow(deleted_row)  # the file has not shown the row since
        return restore_row(workspace, table, row.key, base, cells)
    # The file shows an `outdated` column's value only once it is written again, even if the store has it already.
    # Writing an `unconverted` one confirms it.
    names = {*differing(cells, stored.values, cells), *(base.outdated + base.unconverted if base and confirms else ())}
    names.update(differing(cells, workspace.current_values(table, stored, base), cells))  # such as null over a default
    is_version = not cells.keys().isdisjoint(table.app.part_lists)  # the other side may be chosen elsewhere
    changed = {name: value for name, value in cells.items() if name in names or is_version}
    writes = [(stored.values, changed)]
    for _, duplicate in base_rows.rows_with(workspace.tx, *row, Role.DUPLICATE):  # so that they stay one row
        writes.append((duplicate.values, merged_rows.shared_cells(table.app, duplicate, changed)))
    return [table.change(key, part) for key, each in writes for part in limits.payloads(each, len(row.key)) if part]


def rewrite(workspace: Workspace, row: RowId, cells: Values) -> list[LocalChange]:
    """Return the changes that give a row these cells, and write all its others too."""
    table = workspace.tables[row.table_no]
    if (stored := store_rows.load(workspace.tx, table, row.key)) is None or not stored.whole:
        return write_version(workspace, row, cells)
    current = workspace.listed_row(table, {}) | workspace.current_values(table, stored, None)
    whole = moves.cells_of(table, current | _in_present_columns(workspace, table, cells))
    return [table.change(stored.values, part) for part in limits.payloads(whole, len(row.key))]


def _in_present_columns(workspace: Workspace, table: BoundTable, cells: Values) -> Values:
    """Return chosen cells that may predate a migration: with renamed columns followed, and without dropped ones."""
    renamed = workspace.former_names(table)
    carried = {name: cells[former] for name, former in renamed.items() if former in cells.keys() - table.app.columns}
    return {name: value for name, value in {**carried, **cells}.items() if name in table.cells}


def _give_way(workspace: Workspace, table: BoundTable, row: RowId) -> list[LocalChange]:
    """Return the changes that let a hidden row be shown instead of this rival. Neither row is lost.

    The row that got the unique value first is shown, so the rival's value is written again to make it the later one.
    """
    if (rival := store_rows.load(workspace.tx, table, row.key)) is None:
        return []
    current = workspace.current_values(table, rival, base_rows.get(workspace.tx, row))
    values = rival.values | {name: value for name, value in current.items() if not limits.value_problem(value)}
    if cells := {name: values.get(name) for name in table.app.columns if name in table.app.claimed}:
        return [table.change(values, cells)]
    # Only their keys clash. A key cannot be written by itself, so the rival is inserted again.
    cells = moves.cells_of(table, values) | repairs.missing_cells(workspace, table, row.key)
    return create_row(workspace, table, rival, values, cells)


def _make_valid(
    workspace: Workspace, table: BoundTable, row: RowId, base: BaseRow, *, prefer_first: bool
) -> list[LocalChange]:
    """Return the changes that put an invalid row back to a valid version, or delete a hidden one that is not wanted."""
    stored = store_rows.load(workspace.tx, table, row.key)
    if stored is None or not fails_checks(workspace, row):
        return []  # a trigger has refused it, so the next checkout just tries again
    if not base.hidden:  # the file still shows a valid version
        current = workspace.current_values(table, stored, base)
        return [table.change(base.values, repairs.valid_cells(table, base, current))]
    if not prefer_first:
        return [table.change(base.values, None)]
    if (earlier := last_valid_version(workspace, row, base)) is not None:
        return write_version(workspace, row, earlier)
    raise UsageError(f"the row has no valid version ({base.problem}): correct it with `meshnode put`")


def restore_parents(workspace: Workspace, row: RowId, base: BaseRow) -> list[LocalChange]:
    """Return the changes that give an orphan its ancestors back, or lead it to their new keys.

    Raises UsageError if an ancestor is unknown, or is hidden for another reason.
    """
    changes: list[LocalChange] = []
    seen = set[RowId]()
    todo = [(row, base)]
    followed = dict[RowId, Values]()  # the new foreign key values of rows whose parent has changed its key
    while todo:
        row, base = todo.pop()
        table = workspace.tables[row.table_no]
        for reference in missing_parents(workspace, row, base):
            if moved := moved_parent(workspace, reference, base):
                cells = {**followed.get(row, {}), **pointing_to(workspace, table, reference, moved)}
                if moves.move_if_safe(workspace, {row: cells}):  # otherwise the old key comes back
                    followed[row] = cells
                    continue
            parents = workspace.parent_table(reference)
            key = parent_key(workspace, reference, base.mesh_row)
            stored = None if key is None else store_rows.load(workspace.tx, parents, key)
            if key is None or stored is None:
                raise UsageError(
                    f"cannot find the row that this one refers to in {parents.text!r}: undo its delete with "
                    "`meshnode revert`, or create it again"
                )
            if RowId(parents.no, key) in seen:
                continue
            seen.add(RowId(parents.no, key))
            parent = base_rows.get(workspace.tx, RowId(parents.no, key))
            if not stored.whole:
                restored = restore_row(workspace, parents, key, parent)
                changes += restored
                parent = BaseRow(dict(stored.values))
                for change in restored:
                    parent.values.update(change.columns or {})
            elif parent is not None and parent.hidden is not Hidden.ORPHAN:
                raise UsageError(
                    f"the row that this one refers to in {parents.text!r} is hidden: resolve its conflict first"
                )
            if parent is not None:  # it may lack a parent of its own
                todo.append((RowId(parents.no, key), parent))
    return [*changes, *_move(workspace, followed)]


def _renumber(workspace: Workspace, table: BoundTable, row: RowId) -> list[LocalChange]:
    new_id = next(id_clashes.unused_ids(workspace, table), None)
    if new_id is None:
        raise UsageError(f"table {table.app.name!r} has no ids left: change the id of the visible row")
    return _move(workspace, {row: {table.key_names[0]: new_id}})


def _move(workspace: Workspace, wanted: dict[RowId, Values]) -> list[LocalChange]:
    return [change for changes in moves.move(workspace, wanted).values() for change in changes]
