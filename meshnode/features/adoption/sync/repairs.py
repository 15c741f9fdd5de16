"""The automatic repairs: a row that edits made invalid, a deleted parent that a child needs, and a missed rename.

One device repairs each, with ordinary events, and what it displaces becomes a conflict. A repair writes everything that
the constraint reads in one changeset, so whichever of two concurrent repairs wins, no further one is needed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from meshnode.engine.apply.local_writes import LocalChange, may_write
from meshnode.errors import UsageError
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file.tables import Reference, Values, differing
from meshnode.features.adoption.file_conflicts import Version
from meshnode.features.adoption.sync import limits, references, store_rows
from meshnode.features.adoption.sync.base_rows import BaseRow, Hidden
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.signing import create_row
from meshnode.features.adoption.sync.store_rows import StoreRow
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.tokens import without_internal
from meshnode.store.log import watermarks
from meshnode.store.tables import deleted_values, token_keys, whole_rows
from meshnode.store.tables.pending_rows import RowId


class MissingValuesError(UsageError):
    """A row cannot be brought back, because this device may lack some of its values."""


class Repairs:
    """Collects the repairs of one checkout. `before` has the rows as the file has them."""

    def __init__(self, workspace: Workspace, before: Mapping[RowId, BaseRow | None]) -> None:
        self.postponed: set[RowId] = set()  # the rows whose repair is this device's task, but must wait
        self._workspace = workspace
        self._before = before
        self._repaired: set[RowId] = set()
        self._changes: dict[RowId, list[LocalChange]] = {}

    def take(self) -> dict[RowId, list[LocalChange]]:
        """Return the changes collected since the last call."""
        changes, self._changes = self._changes, {}
        self._repaired.update(changes)
        return changes

    def make_valid(self, row: RowId, base: BaseRow) -> None:
        """Restore the file's valid version of a row, if this device made the latest of the edits that broke it."""
        workspace, table = self._workspace, self._workspace.tables[row[0]]
        stored = store_rows.load(workspace.tx, table, row[1])
        if stored is None or row in self._repaired or not table.checks.problem({**stored.values, **base.kept}):
            return
        cells = valid_cells(table, base, stored.values)
        if stored.newest(cells)[SITE_OF_RANK] == workspace.context.site and self._can_repair(row, None):
            self._changes[row] = [table.change(base.values, part) for part in limits.payloads(cells, len(row[1]))]
            for name in differing(cells, stored.values, without_internal(cells)):
                self._displace(row, name, cells[name], Version(stored.newest([name]), stored.values.get(name)))

    def restore_parents(self, row: RowId, base: BaseRow, missing: list[Reference]) -> None:
        """Bring back the deleted parents of a row, if this device made it refer to them."""
        workspace, site = self._workspace, self._workspace.context.site
        stored = store_rows.load(workspace.tx, workspace.tables[row[0]], row[1])
        if stored is None or any(reference.on_delete == "CASCADE" for reference in missing):
            return
        for reference in missing:
            table, key = workspace.parent_table(reference), parent_key(workspace, reference, base.own)
            parent = None if key is None else store_rows.load(workspace.tx, table, key)
            if key is None or parent is None or parent.whole or parent.state.tombstone is None:
                continue
            tombstone, parent_row = parent.state.tombstone, (table.no, key)
            ours = stored.newest((*reference.columns, reference.cell))[SITE_OF_RANK] == site != tombstone[SITE_OF_RANK]
            if not ours or parent_row in self._repaired or parent_row in self._changes:
                continue
            if not self._can_repair(row, (table.no, tombstone)):
                continue
            try:
                changes = restore_row(workspace, table, key, self._before.get(parent_row))
            except MissingValuesError:
                self.postponed.add(row)
            else:
                self._changes[parent_row] = changes
                self._displace(parent_row, None, without_internal(changes[-1].columns or {}), Version(tombstone, None))

    def finish_rename(self, row: RowId) -> None:
        """Write this device's values under their columns' new names, in a row that the migration did not see."""
        workspace, table = self._workspace, self._workspace.tables[row[0]]
        renamed = workspace.bindings[table.no].renamed
        stored = store_rows.load(workspace.tx, table, row[1]) if renamed and row not in self._repaired else None
        if stored is not None and stored.whole and row not in self._changes and may_write(workspace.context):
            cells = {
                name: value
                for name, value in carry_over(workspace, table, stored).items()
                if stored.newest([renamed[name]])[SITE_OF_RANK] == workspace.context.site
            }
            if cells:
                self._changes[row] = [table.change(stored.values, part) for part in limits.payloads(cells, len(row[1]))]

    def _can_repair(self, row: RowId, cause: tuple[int, Rank] | None) -> bool:
        """A delete may have overtaken its author's earlier events, and those may delete the child too."""
        context, ready = self._workspace.context, may_write(self._workspace.context)
        if ready and cause is not None:
            group = watermarks.load(
                self._workspace.tx, context.sites.number(self._workspace.tx, cause[1][SITE_OF_RANK]), cause[0]
            )
            ready = group is not None and group.reached >= hlc_of_rank(cause[1])
        if not ready:
            self.postponed.add(row)
        return ready

    def _displace(self, row: RowId, column: str | None, value: Any, displaced: Version) -> None:
        workspace = self._workspace
        ours = Version.local(workspace.context.site, workspace.now_ms, value)
        file_conflicts.keep_value(workspace.tx, row, column, ours, displaced, workspace.now_ms)


def carry_over(workspace: Workspace, table: BoundTable, stored: StoreRow) -> Values:
    """Return the values that a row has only under the former names of its columns."""
    return {
        name: store_rows.read_cell(workspace.tx, table, stored, former)
        for name, former in workspace.bindings[table.no].renamed.items()
        if name not in stored.values and former in stored.state.columns and former not in table.app.columns
    }


def valid_cells(table: BoundTable, base: BaseRow, stored: Values) -> Values:
    """Return the cells of a valid version that, written over the store's version, make it valid again."""
    changed = differing(base.values, stored, table.app.columns)
    names = [name for name in table.app.columns if name in table.app.checked]
    if table.checks.problem({**stored, **base.kept, **{name: base.own.get(name) for name in names}}):
        names += [name for name in changed if name not in names]
    names += [each.cell for each in table.app.references if not set(names).isdisjoint(each.columns)]
    return {name: base.own.get(name) for name in names if not limits.value_problem(base.own.get(name))}


def parent_key(workspace: Workspace, reference: Reference, child: Values) -> bytes | None:
    """Return the encoded key of the row that a foreign key refers to, or None if it does not refer to a key."""
    table, wanted = workspace.parent_table(reference), reference.wanted(child)
    if not reference.target.is_key or not limits.is_valid_key(wanted):
        return None
    key = dict(zip(reference.parent_columns, wanted, strict=True))
    if table.token is not None:
        token = references.decode(reference, child)
        if token is None and type(wanted[0]) is int:
            rows = token_keys.rows_with_id(workspace.tx, table.no, reference.parent_columns[0], wanted[0])
            token = rows[0][0] if rows else None
        if not isinstance(token, int):
            return None
        key[table.token] = token
    return table.encode_key(key)


def restore_row(
    workspace: Workspace, table: BoundTable, key: bytes, base: BaseRow | None, edit: Values | None = None
) -> list[LocalChange]:
    """Return the changes that bring a deleted or incomplete row back whole, with `edit` applied.

    `base` is the row as the file last had it. It has the values whose events have left the log.
    Raises MissingValuesError rather than return part of the row.
    """
    tx, stored = workspace.tx, store_rows.load(workspace.tx, table, key)
    if stored is None:
        return []
    logged = {**whole_rows.undeleted(whole_rows.history(tx, table.no, key)), **stored.values}
    values = {**(base.values if base else {}), **logged, **(edit or {})}
    for name, former in workspace.bindings[table.no].renamed.items():
        if former in values and former not in table.app.columns:  # the row was deleted before the column was renamed
            values.setdefault(name, values[former])
    # An incomplete row's base has more than the log only if the file showed the whole row until the edit arrived.
    has_whole_base = base is not None and (base.hidden is not Hidden.INCOMPLETE or base.values.keys() - logged.keys())
    lacks_columns = not has_whole_base and bool(table.app.columns.keys() - values.keys())
    entry, tombstone = workspace.context.tables.numbered(tx, table.no), stored.state.tombstone
    if tombstone is not None and not deleted_values.are_known(tx, entry, key, tombstone, lacks_columns=lacks_columns):
        raise MissingValuesError(
            f"this device may lack some values of the deleted row in table {table.app.name!r}: resolve the conflict "
            f"on a device that has the row's history, or try again after `meshnode rehydrate {entry.text}` and "
            "`meshnode wait`"
        )
    if LargeValue in map(type, values.values()):
        raise MissingValuesError(
            f"a large value of this row of table {table.app.name!r} has not arrived: try again after `meshnode wait`"
        )
    return create_row(
        workspace, table, stored, stored.values, {name: values[name] for name in table.cells if name in values}
    )
