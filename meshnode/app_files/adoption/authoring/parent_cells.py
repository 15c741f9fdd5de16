"""Make a captured foreign key mean the same parent on every device, although their files may have other ids."""

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from meshnode.app_files.adoption.authoring.captured_change import CapturedChange
from meshnode.app_files.adoption.state import base_rows, references
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, MeantParent, Unsigned
from meshnode.app_files.adoption.state.shown_parents import FindParent, referable
from meshnode.app_files.adoption.state.store_rows import StoreRow, written_ms
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.store.tables.pending_rows import RowId

type Parents = dict[Reference, BaseRow | None]  # the row that each foreign key refers to in the file


def meant(change: CapturedChange, unsigned: Unsigned, find_parent: FindParent) -> Parents:
    """Return the parents that the application meant. Their ids may have passed to others while the change waited."""
    file_row = change.base.file_row
    parents: Parents = {}
    for reference in change.table.app.references:
        known = unsigned.parents.get(reference.cell)
        if known is not None and known.claim == reference.claim(file_row):
            parents[reference] = BaseRow(known.values, mapped=known.mapped, disturbed=True)  # so it is checked out
        else:
            parents[reference] = find_parent(reference, file_row)
    return parents


def remember(workspace: Workspace, row: RowId, base: BaseRow, unsigned: Unsigned) -> None:
    """Save the parents of a row whose change is deferred, if a checkout could give their ids to other rows."""
    parents = {}
    for reference in workspace.tables[row.table_no].app.references:
        claim, known = reference.claim(base.file_row), unsigned.parents.get(reference.cell)
        if known is not None and known.claim == claim:
            parents[reference.cell] = known
            continue
        parent = None if base.hidden else workspace.shown_parent(reference, base.file_row)
        # No checkout moves a row that is unsigned itself, and only a token tells two rows with one key apart.
        if claim and parent and parent.unsigned is None and workspace.token_of(reference, parent) is not None:
            values = referable(workspace.parent_table(reference), parent)
            parents[reference.cell] = MeantParent(claim, values, parent.mapped)
    if parents != unsigned.parents:
        base_rows.replace(workspace.tx, row, base, replace(base, unsigned=replace(unsigned, parents=parents)))


def in_mesh_form(change: CapturedChange, parents: Parents, columns: Collection[str]) -> Values:
    """Return the file's row, with the foreign keys among `columns` changed to their parents' keys in the mesh."""
    own = dict(change.base.mesh_row)
    for reference, parent in parents.items():
        if translated := change.workspace.translate(reference, parent):
            own.update({name: value for name, value in translated.items() if name in columns})
    return own


def add_to_insert(change: CapturedChange, parents: Parents, values: Values, payload: Values) -> None:
    """Add all reference cells to the `payload` of a row that is written whole. `values` has its other cells."""
    for reference, parent in parents.items():
        payload.update(_parent_cells(change, reference, parent, {**values, **payload}, known=None))


def add_to_edit(
    change: CapturedChange, unsigned: Unsigned, stored: StoreRow, parents: Parents, values: Values, payload: Values
) -> None:
    """Add the changed reference cells to the `payload` of an edit. `values` has the row's other cells."""
    for reference, parent in parents.items():
        if any(name in change.decision.postponed for name in reference.columns):
            continue  # `parent` belongs to a value that is not signed yet
        row = {**values, **payload}
        if not payload.keys().isdisjoint(reference.columns):
            payload.update(_parent_cells(change, reference, parent, row, known=stored.values))
            # Sign the reference cell even if it is unchanged, so that it wins or loses together with the columns.
            if references.decode(reference, {**row, reference.cell: stored.values.get(reference.cell)}) is not None:
                payload.setdefault(reference.cell, stored.values[reference.cell])
            if not differing(stored.values, row, reference.columns):
                _contest_parent(change, unsigned, stored, reference, payload.get(reference.cell))
        # An unchanged id may now mean another row, for example if the parent was deleted and its id used again.
        elif _may_change_parent(change, unsigned, stored, reference, parent, row):
            known = change.base.values if unsigned.action is Action.UPDATE else stored.values
            payload.update(_parent_cells(change, reference, parent, row, known))
            payload.update(_contest_parent(change, unsigned, stored, reference, payload.get(reference.cell)))
            if reference.cell in payload:  # only a write of the columns can conflict with another
                payload.update({name: row[name] for name in reference.columns if name in unsigned.written})
        # A write of every cell outlives a concurrent delete as a whole row, which must still name its parents.
        known_cell = change.base.values.get(reference.cell)
        if unsigned.signs_all and known_cell and known_cell == stored.values.get(reference.cell):
            payload.setdefault(reference.cell, known_cell)


def of_found_row(change: CapturedChange, stored: StoreRow, parents: Parents, own: Values) -> Values:
    """Return the reference cells for a found row's base, which may wait for a migration to get the store's."""
    token_of = change.workspace.token_of
    return {
        reference.cell: references.encode(reference, own, token_of(reference, parent))
        for reference, parent in parents.items()
        if parent is not None and reference.cell in stored.values
    }


def _may_change_parent(
    change: CapturedChange,
    unsigned: Unsigned,
    stored: StoreRow,
    reference: Reference,
    parent: BaseRow | None,
    row: Values,
) -> bool:
    """Return whether the file may say which row a foreign key means, although its columns are not being signed.

    `folder_id` stays 7 when the application deletes folder 7 and inserts another with that id. Only the internal
    `reference.cell` tells them apart, and it must not be overwritten from a file that is behind the store.
    """
    if differing(stored.values, row, reference.columns):
        return False  # the store's row refers to another id by now
    if unsigned.action is Action.FOUND and (parent or reference.cell in stored.values):
        return False  # a found row may be outdated, so it may only add that its reference is dangling
    rank = stored.state.columns.get(reference.cell)
    if unsigned.action is Action.INSERT and rank and written_ms(rank) > change.at_ms:
        return False  # a later insert of the key wins, and so does the parent that it meant
    # If the row has waited to be signed, a checkout rather than the application may have removed its parent,
    # or given that id to another row.
    return not (unsigned.postponed or unsigned.was_postponed)


def _contest_parent(
    change: CapturedChange, unsigned: Unsigned, stored: StoreRow, reference: Reference, cell: Any
) -> Values:
    """Return the foreign key to sign, as a conflict, if an unseen write chose another parent with the same id."""
    theirs = stored.values.get(reference.cell)
    if None in (cell, theirs) or cell == theirs or unsigned.action is Action.FOUND:
        return {}
    captured = [name for name in reference.columns if name in unsigned.written or name in unsigned.unproven]
    edited = change.comparison.unseen(name for name in captured if name in stored.state.columns)
    for name in edited:
        change.comparison.record(name, stored.values[name])
    return {name: stored.values[name] for name in edited}


def _parent_cells(
    change: CapturedChange, reference: Reference, parent: BaseRow | None, row: Values, known: Values | None
) -> Values:
    """Return the cells to sign so that a foreign key of `row` means `parent` on every device.

    `known` has the cells that the mesh has already, and is None if the row is written whole.
    """
    base = change.base
    cells: Values = {}
    # A checkout has redirected the foreign key: to null, to a parked id, or from a duplicate to its survivor.
    if not base.mapped.keys().isdisjoint(reference.columns):
        is_cut_off = any(each is None or references.is_parked(each) for each in reference.parent_values(base.file_row))
        # It may instead have followed its own parent, whose key is different in the file and in the mesh.
        in_mesh = change.workspace.translate(reference, parent)
        follows_own_parent = bool(in_mesh) and not differing(in_mesh, row, in_mesh)
        has_substitute = parent is not None and not follows_own_parent
        if is_cut_off or has_substitute:  # not the application's choice, so the original parent stays
            must_repeat = known is None and reference.cell in base.values
            return {reference.cell: base.values[reference.cell]} if must_repeat else {}
        # If the substitute is gone, sign the dangling value that the file has.
        if parent is None and not references.is_parked(row.get(reference.columns[0])):
            cells = {name: base.file_row[name] for name in reference.columns if name in change.table.app.columns}
    token = references.DANGLING if parent is None else change.workspace.token_of(reference, parent)
    cell = references.encode(reference, {**row, **cells}, token)
    if cell != (known or {}).get(reference.cell):
        cells[reference.cell] = cell
    return cells
