"""Commands that change rows through the API, and what each tells the oracle, since a file may not show it yet."""

from __future__ import annotations

from contextlib import suppress
from operator import attrgetter
from typing import Any

from meshnode.api.views.conflicts import ConflictView, SideView
from meshnode.api.views.history import CellChange
from meshnode.errors import BusyError, NotFoundError
from sim.apps.cells import EXISTS, Cell, Missing, Row, Snapshot, key_of, row_of
from sim.apps.device import Device
from sim.apps.history import Kind
from sim.apps.mesh import Mesh


async def put(mesh: Mesh, device: Device, table: str, key: Any, column: str, value: Any) -> bool:
    """Write one cell. Return False if the row has just left the file, or another version has deleted it."""
    async with mesh.deciding(device):
        for row in (each for each in mesh.rows(device)[table] if each["id"] == key and column in each):
            # `put` replaces what `get` returns, which is ahead of a file that awaits a migration.
            stored = await device.node.get(table, {"id": key})
            try:
                await device.node.put(table, {"id": key}, {column: value})
            except BusyError as error:
                is_behind = "newer version" in str(error) and mesh.version(device) < mesh.newest_version
                is_ahead = "older version" in str(error) and mesh.version(device) > 0
                if not (is_behind or is_ahead):
                    raise
                return False
            for each in [row] if stored is None else [row, {**row, "tag": None, column: None, **stored.columns}]:
                change = CellChange(column=column, old=each[column], new=value)
                _record_changes(mesh, device, row_of(table, each), [change])
            return True
    return False


async def choose(mesh: Mesh, device: Device, conflict: ConflictView, name: str) -> None:
    """Resolve a conflict in favor of a device."""
    async with mesh.deciding(device):
        # The closed conflicts tell the oracle which rows have been merged.
        listed = [each for each in await mesh.conflicts(device, everything=True) if each.status == "open"]
        # It may have ended, or got another winner, while the last frames arrived.
        for current in (each for each in listed if each.id == conflict.id):
            chosen, other = sorted((current.ours, current.theirs), key=lambda side: side.name != name)
            await device.node.resolve_conflict(current.id, prefer=chosen.site)
            await _record_choice(mesh, device, current, chosen, other, listed)


async def _record_choice(
    mesh: Mesh, device: Device, conflict: ConflictView, chosen: SideView, other: SideView, listed: list[ConflictView]
) -> None:
    """Record a decision, whose effect the file may not show yet."""
    history, file = mesh.history, mesh.history.snapshot(mesh.rows(device))
    if chosen.site == other.site and getattr(conflict, conflict.shown, None) is chosen:
        chosen, other = other, chosen  # `prefer` chooses the side that lost
    kept = history.on_side(conflict, chosen)
    # A reference to a row without a tag may mean any such row, unless a write names the very key that was chosen.
    kept = {each for each in kept if getattr(each.cell.value, "key", None) == (chosen.value,)} or kept
    is_decided = chosen.site != other.site or conflict.shown != "neither"
    history.reject(conflict, *[other] if is_decided else [chosen, other], sparing=kept if is_decided else set())
    # Choosing a cell's value decides against all the others that were listed for that cell.
    place = attrgetter("kind", "table", "key", "column")
    for each in listed if conflict.kind == "write" and conflict.column else ():
        if each is not conflict and place(each) == place(conflict):
            history.reject(each, each.ours, each.theirs, sparing=kept)
    cells = history.cells_on(conflict, chosen)
    if conflict.kind == "write" and conflict.column is None and chosen.value is not None:
        history.identities.join_moved(row_of(conflict.table, conflict.key))
        history.reject_copies(kept, other.name)
        cells += history.deleted_with(row_of(conflict.table, conflict.key), other.name)
    if conflict.kind == "orphan" and chosen.value is not None:  # its parents come back, but may await an upgrade
        references = mesh.schema.parents[conflict.table].items()
        parents = (row_of(table, {"id": chosen.value[name]}) for name, table in references if chosen.value.get(name))
        deleted = (cell for parent in parents for cell in history.deleted_with(parent, other.name, alone=True))
        cells += [cell for cell in deleted if cell not in file]
    for cell in cells:
        history.add(device.name, cell, Kind.IMPLIED, await _still_shown(device, file, conflict, chosen), file)


async def _still_shown(device: Device, file: Snapshot, conflict: ConflictView, chosen: SideView) -> Any:
    """Return the value that a choice replaces in a cell, if the file has it still because the row's changes wait."""
    for values in file.rows.get(conflict.table, ()):
        if key_of(values) == key_of(conflict.key) and conflict.column in values:
            row = row_of(conflict.table, values)
            shown, new = (file.cell(row, conflict.column, each) for each in (values[conflict.column], chosen.value))
            # `get` is ahead of the file. If it lacks the choice too, another row has taken the id.
            stored = await device.node.get(conflict.table, dict(conflict.key)) if shown != new else None
            if stored is not None and stored.columns.get(conflict.column) == chosen.value:
                return shown.value
    return Missing.UNKNOWN


async def revert(mesh: Mesh, device: Device, **selection: Any) -> bool:
    """Revert, and record the changes in the report. Return whether there were any."""
    async with mesh.deciding(device), mesh.overruling(device):
        with suppress(NotFoundError):
            report = await device.node.revert(**selection)
            for each in (each for each in report.rows if each.action != "skip"):
                mesh.note(f"{each.action} {each.table}{each.key}: {[(c.column, c.old, c.new) for c in each.changes]}")
                # A link row's key has its references, which go and come back with the row.
                changes = list(each.changes)
                for name, value in each.key.items() if each.action != "update" else ():
                    old, new = (value, None) if each.action == "delete" else (None, value)
                    changes.append(CellChange(column=name, old=old, new=new))
                _record_changes(mesh, device, row_of(each.table, each.key), changes, each.action)
            return bool(report.changed)
    return False


def _record_changes(mesh: Mesh, device: Device, row: Row, changes: list[CellChange], action: str = "update") -> None:
    """Record the cells that a command has written, although a constraint or a migration may keep them from the file."""
    history = mesh.history
    no_file, first_names = history.snapshot({}), mesh.schema.columns
    changes = [each for each in changes if each.column in first_names]
    # A row comes back with a value under a column's former name too, but a migrated file shows that of the new name.
    former = {first_names[each.column] for each in changes if first_names[each.column] != each.column}
    cells = [(x.column, no_file.cell(row, x.column, x.old).value, no_file.cell(row, x.column, x.new)) for x in changes]
    if action != "update":
        cells.append((EXISTS, True if action == "delete" else Missing.ROW, Cell(row, EXISTS, True)))
    for column, seen, cell in cells:
        if action == "delete":
            history.add(device.name, cell._replace(value=Missing.ROW), Kind.IMPLIED, seen, no_file)
        else:
            is_edit = seen != cell.value and (action == "update" or (cell.value is not None and column not in former))
            history.add(device.name, cell, Kind.EDIT if is_edit else Kind.IMPLIED, seen, no_file)
