"""Carry out the user's decision on a conflict in an adopted file."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from meshnode.engine.apply.local_writes import LocalChange, may_write, write_captured
from meshnode.errors import MembershipError, UsageError
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file.id_blocks import IdBlocks
from meshnode.features.adoption.file.tables import Reference, Values, differing
from meshnode.features.adoption.file_conflicts import Detail, FileConflict
from meshnode.features.adoption.sync import base_rows, limits, references, repairs, store_rows
from meshnode.features.adoption.sync.base_rows import BaseRow, Hidden, Role
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.signing import create_row
from meshnode.features.adoption.sync.visibility import Visibility
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import Status
from meshnode.model.event import Event
from meshnode.store.log import event_log
from meshnode.store.tables import pending_rows, whole_rows
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId


def resolve(workspace: Workspace, conflict: FileConflict, blocks: IdBlocks, *, prefer_first: bool) -> Event | None:
    """Make one side of a conflict current. Return the last event that this took, if any."""
    detail, row = conflict.detail, conflict.row
    table, base = workspace.tables[row[0]], base_rows.get(workspace.tx, row)
    changes: list[LocalChange] = []
    if detail.kind == file_conflicts.VALUE:
        value = (detail.first if prefer_first else detail.second).value
        changes = write_version(workspace, row, value if detail.column is None else {detail.column: value})
    elif base is None:
        pass
    elif detail.kind == Hidden.SAME_ID:
        changes = _renumber(workspace, table, base, blocks)
    elif detail.kind == Hidden.UNIQUE:
        changes = _swap(workspace, table, conflict) if prefer_first else []
    elif detail.kind == Hidden.INVALID:
        changes = _make_valid(workspace, table, row, base, prefer_first=prefer_first)
    elif not prefer_first:
        changes = [table.change(base.values, None)]
    elif detail.kind == Hidden.INCOMPLETE:
        changes = repairs.restore_row(workspace, table, row[1], base)
    else:
        changes = _restore_parents(workspace, table, base)
    file_conflicts.set_status(workspace.tx, conflict.id, Status.RESOLVED)
    return sign_now(workspace, changes)


def sign_now(workspace: Workspace, changes: list[LocalChange]) -> Event | None:
    """Sign changes as one changeset, and return its last event. Raises MembershipError if this device may not write."""
    context = workspace.context
    if not changes:
        return None
    if not may_write(context):
        raise MembershipError("this device may not write to the mesh now")
    write_captured(context, workspace.tx, ((workspace.now_ms, each) for each in changes))
    return event_log.read_row(workspace.tx, context.next_position - 1)


def write_version(workspace: Workspace, row: RowId, cells: Values | None) -> list[LocalChange]:
    """Return the changes that give a row these cells, bringing all of it back if it is deleted, or that delete it."""
    table = workspace.tables[row[0]]
    stored, base = store_rows.load(workspace.tx, table, row[1]), base_rows.get(workspace.tx, row)
    if stored is None:
        return []
    if cells is None:
        return [table.change(stored.values, None)] if stored.state.exists else []
    cells = {name: value for name, value in cells.items() if name in table.app.columns}
    if not stored.whole:
        return repairs.restore_row(workspace, table, row[1], base, cells)
    names = {*differing(cells, stored.values, cells), *(base.outdated if base else ())}
    changed = {name: value for name, value in cells.items() if name in names}
    return [table.change(stored.values, part) for part in limits.payloads(changed, len(row[1])) if part]


def _swap(workspace: Workspace, table: BoundTable, conflict: FileConflict) -> list[LocalChange]:
    """Show a hidden row instead of its rival, by making the rival's claim the later one. Neither row is lost."""
    detail, key = conflict.detail, conflict.detail.rival or b""
    rival = store_rows.load(workspace.tx, table, key)
    if rival is None:
        return []
    cells = {name: rival.values.get(name) for name in table.app.columns if name in table.app.claimed}
    swapped = Detail(Hidden.UNIQUE, detail.second, detail.first, text=detail.text, rival=conflict.row[1])
    file_conflicts.set_problem(workspace.tx, (table.no, key), swapped, workspace.now_ms, status=Status.RESOLVED)
    if cells:
        return [table.change(rival.values, cells)]
    return create_row(workspace, table, rival, rival.values, _cells(table, rival.values))  # their keys clash


def _make_valid(
    workspace: Workspace, table: BoundTable, row: RowId, base: BaseRow, *, prefer_first: bool
) -> list[LocalChange]:
    stored = store_rows.load(workspace.tx, table, row[1])
    if stored is None or not table.checks.problem({**stored.values, **base.kept}):
        pending_rows.add(workspace.tx, [row])  # the file rejected it; try again
        return []
    if not base.hidden:
        return [table.change(base.values, repairs.valid_cells(table, base, stored.values))]
    if not prefer_first:
        return [table.change(base.values, None)]
    events = whole_rows.history(workspace.tx, table.no, row[1])
    for end in range(len(events), 0, -1):
        earlier = whole_rows.undeleted(events[:end])
        if LargeValue not in map(type, earlier.values()) and not table.checks.problem({**base.own, **earlier}):
            return write_version(workspace, row, earlier)
    raise UsageError(f"the row has no valid version ({base.problem}): correct it with `meshnode put`")


def _restore_parents(workspace: Workspace, table: BoundTable, base: BaseRow) -> list[LocalChange]:
    changes: list[LocalChange] = []
    seen, todo = set[RowId](), [(table, base)]
    while todo:
        table, base = todo.pop()
        for reference in Visibility(workspace, {}).missing_parents(table, base):
            parents, key = workspace.parent_table(reference), repairs.parent_key(workspace, reference, base.own)
            stored = None if key is None else store_rows.load(workspace.tx, parents, key)
            if key is None or stored is None:
                raise UsageError(f"the row that this one refers to in {parents.text!r} is not known here: create it")
            if (parents.no, key) in seen:
                continue
            seen.add((parents.no, key))
            parent = base_rows.get(workspace.tx, (parents.no, key))
            if not stored.whole:
                restored = repairs.restore_row(workspace, parents, key, parent)
                changes += restored
                parent = BaseRow(
                    {**stored.values, **{k: v for each in restored for k, v in (each.columns or {}).items()}}
                )
            elif parent is not None and parent.hidden is not Hidden.ORPHAN:
                raise UsageError(
                    f"the row that this one refers to in {parents.text!r} is hidden: resolve its conflict first"
                )
            todo += [(parents, parent)] if parent is not None else []
    return changes


def _renumber(workspace: Workspace, table: BoundTable, base: BaseRow, blocks: IdBlocks) -> list[LocalChange]:
    """Give a row an id from a block that the application has not started, and make its children follow."""
    column = table.key_names[0]
    (largest,) = workspace.tx.execute(f"SELECT max({quote(column)}) FROM {quote(table.text)}").fetchone()  # noqa: S608
    return list(_move(workspace, table, base, {column: blocks.next_block(blocks.next_block(largest))}))


def _move(workspace: Workspace, table: BoundTable, base: BaseRow, changed: Values) -> Iterator[LocalChange]:
    """Yield the changes that give a row other values, with those for its children if its key is among them."""
    old = base.values
    if changed.keys().isdisjoint(table.key_names):
        yield table.change(old, changed)
        return
    new, own_children = {**old, **changed}, []
    for child_table, reference, child in _children(workspace, table, base):
        moved: dict[str, Any] = dict(zip(reference.columns, map(new.get, reference.parent_columns), strict=True))
        moved[reference.cell] = references.encode(reference, moved, workspace.token_of(reference, base))
        if child_table is table and child.values == old:
            new.update(moved)
        else:
            own_children.append((child_table, child, moved))
    yield table.change(old, None)
    yield from create_row(workspace, table, None, new, _cells(table, new))
    for each in own_children:
        yield from _move(workspace, *each)


def _children(
    workspace: Workspace, table: BoundTable, parent: BaseRow
) -> Iterator[tuple[BoundTable, Reference, BaseRow]]:
    claim = table.app.uniques[0].claim(table.app.key_of(parent.values)) or b""
    for _, row in base_rows.linked(workspace.tx, table.no, claim, Role.CHILD):
        child_table, child = workspace.tables.get(row[0]), base_rows.get(workspace.tx, row)
        if child_table is None or child is None:
            continue
        for reference in child_table.app.references:
            refers = (
                workspace.parent_table(reference) is table
                and reference.target.claim(reference.wanted(child.values)) == claim
            )
            if refers and references.decode(reference, child.values) == workspace.token_of(reference, parent):
                yield child_table, reference, child


def _cells(table: BoundTable, values: Values) -> Values:
    return {name: values[name] for name in table.cells if name in values}
