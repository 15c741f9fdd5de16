"""Take this device's row out of a shared key (`shared_keys`), once its parent has been renumbered.

The row is copied to its new key, and the cells that it wrote under the old key get another contender's values. Each
author does so for its own row, in any order. Until then, a row that has lost the key is a conflict on its device.

Deleting one contender removes them all from the store, so the others' authors insert theirs again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from meshnode.app_files.adoption.authoring.row_changes import create_row
from meshnode.app_files.adoption.repairing.moves import cells_of
from meshnode.app_files.adoption.row_identity import shared_keys
from meshnode.app_files.adoption.row_identity.shared_keys import Contender
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role, Verdict
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import VALUE, Detail, Version
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write
from meshnode.merge.heads import Shown
from meshnode.model.blobs import LargeValue
from meshnode.model.hlc import CLOCK_BYTES
from meshnode.model.tokens import without_internal
from meshnode.store.tables import row_heads
from meshnode.store.tables.pending_rows import RowId, by_table

_SHARED: Final = "not shown: another device added a row with this key, under a different parent that had the same id"


def repair(
    workspace: Workspace, before: Mapping[RowId, BaseRow | None], verdicts: Mapping[RowId, Verdict]
) -> dict[RowId, list[LocalChange]]:
    """Return the changes that separate rows, and record the conflicts of those that must wait.

    `before` has the rows that a checkout has decided, as the file has them. A deleted one has no verdict.
    """
    changes: dict[RowId, list[LocalChange]] = {}
    for row in sorted(set(_possibly_shared(workspace, before, verdicts))):
        table = workspace.tables[row.table_no]
        if (stored := store_rows.load(workspace.tx, table, row.key)) is None:
            continue
        file_conflicts.end(workspace.tx, row, VALUE, _parents(workspace, table, stored.values))  # it has the key again
        contenders = shared_keys.contenders(workspace, row)
        for own in (each for each in contenders if each.insert.site == workspace.context.site):
            if own.has_free_key and _can_separate(workspace, row, stored, contenders):
                changes.update(_separate(workspace, row, stored, own, contenders))
                break  # the row is decided again after these writes
            _list_if_lost(workspace, row, stored, own)
        for each in () if row in changes else shared_keys.inseparable(workspace, row, stored):
            if each.insert.site == workspace.context.site:
                _list_if_lost(workspace, row, stored, each)
        for each in shared_keys.deleted_in_error(workspace, row, stored):
            if each.insert.site == workspace.context.site:
                changes.update(_insert_again(workspace, row, stored, each))
    return changes


def _insert_again(workspace: Workspace, row: RowId, stored: StoreRow, own: Contender) -> dict[RowId, list[LocalChange]]:
    """Return the changes that bring this device's row back. If it cannot, the row is a conflict."""
    table, values = workspace.tables[row.table_no], own.values | own.new_key
    if not (may_write(workspace.context) and _has_plain_values(workspace, table, own)):
        if not without_internal(own.ranks):  # it has only its key, so no value conflicts with the delete
            _list_if_lost(workspace, row, stored, own)
        return {}
    file_conflicts.end(workspace.tx, row, VALUE, _parents(workspace, table, own.values))
    insert = create_row(workspace, table, None if own.new_key else stored, values, cells_of(table, values))
    return {RowId(table.no, table.encode_key(values)): insert}


def _possibly_shared(
    workspace: Workspace, before: Mapping[RowId, BaseRow | None], verdicts: Mapping[RowId, Verdict]
) -> Iterator[RowId]:
    """Yield the rows whose history is worth reading: with concurrent writes, another parent, or one that is gone."""
    in_key = {no: shared_keys.references_in_key(workspace, table) for no, table in workspace.tables.items()}
    parent_tables = {workspace.parent_table(each).no for references in in_key.values() for each in references}
    for table_no, keys in by_table(row for row in before if in_key[row.table_no]).items():
        yield from (RowId(table_no, key) for key in row_heads.load(workspace.tx, table_no, keys))
    for row, old in before.items() if parent_tables else ():
        if old is None:
            continue
        if row in verdicts and verdicts[row].base.hidden is not Hidden.INCOMPLETE:
            if differing(old.values, verdicts[row].base.values, [each.cell for each in in_key[row.table_no]]):
                yield row
        elif row.table_no in parent_tables and old.claims:
            id_claim = old.claims[0]
            children = base_rows.linked(workspace.tx, row.table_no, id_claim, Role.CHILD)
            yield from (child for child in children if in_key.get(child.table_no))


def _list_if_lost(workspace: Workspace, row: RowId, stored: StoreRow, own: Contender) -> None:
    """Record a conflict if the store's row has another parent. No event can conflict in a column of the key."""
    table = workspace.tables[row.table_no]
    for reference in shared_keys.references_in_key(workspace, table):
        if differing(own.values, stored.values, [reference.cell]):
            column = reference.columns[0]
            ours = Version(own.insert.rank, own.values.get(column))
            theirs = Version(stored.newest([reference.cell]), stored.values.get(column))
            detail = Detail(VALUE, ours, theirs, column, _SHARED)
            parents = _parents(workspace, table, own.values)
            file_conflicts.add_or_renew(workspace.tx, row, detail, workspace.now_ms, parents)
            return


def _parents(workspace: Workspace, table: BoundTable, values: Values) -> Values:
    """Return the reference cells that tell a contender from the others."""
    return {each.cell: values.get(each.cell) for each in shared_keys.references_in_key(workspace, table)}


def _can_separate(workspace: Workspace, row: RowId, stored: StoreRow, contenders: list[Contender]) -> bool:
    """Return whether it is certain what belongs to each contender, and their values can be written as they are."""
    tx, table = workspace.tx, workspace.tables[row.table_no]
    base = base_rows.get(tx, row)
    if base is None or base.unsigned is not None or not may_write(workspace.context):
        return False
    if any(child for claim in base.claims for child in base_rows.linked(tx, table.no, claim, Role.CHILD)):
        return False  # its own children do not say which contender they mean
    writes = {write for each in contenders for write in each.ranks.items()}
    return (
        writes.issuperset(stored.state.columns.items())
        and workspace.provenance(table).waiting_cells(stored.state) == []
        and all(_has_plain_values(workspace, table, each) for each in contenders)
    )


def _has_plain_values(workspace: Workspace, table: BoundTable, contender: Contender) -> bool:
    """Return whether a contender's values can be written again as they are."""
    # A migration or a merge rule may have computed a value from the merged row.
    plain_cells = set(table.cells) - {*workspace.provenance(table).rewritten, *workspace.merge_rules(table)}
    return plain_cells.issuperset(contender.ranks) and LargeValue not in map(type, contender.values.values())


def _separate(
    workspace: Workspace, row: RowId, stored: StoreRow, own: Contender, contenders: list[Contender]
) -> dict[RowId, list[LocalChange]]:
    """Return the changes that copy this device's row to its new key, and leave the shared key to another row."""
    table, values = workspace.tables[row.table_no], own.values | own.new_key
    copy = create_row(workspace, table, None, values, cells_of(table, values))
    others = (each for each in contenders if each is not own)
    # Prefer a row whose parent still has its id, and then the one with the oldest parent, which will keep that id.
    # Reference cells with one id sort by the parent's token, so the oldest parent's comes first.
    staying = min(others, key=lambda each: (bool(each.new_key), *_parents(workspace, table, each.values).values()))
    file_conflicts.end(workspace.tx, row, VALUE, _parents(workspace, table, own.values))
    return {row: _hand_over(workspace, row, stored, own, staying), RowId(table.no, table.encode_key(values)): copy}


def _hand_over(
    workspace: Workspace, row: RowId, stored: StoreRow, own: Contender, staying: Contender
) -> list[LocalChange]:
    """Return the writes that replace this device's values under the shared key with those of the `staying` row."""
    table = workspace.tables[row.table_no]
    values = {**workspace.implied_defaults(table), **staying.values}
    names = {*differing(own.values, values, own.ranks), *_parents(workspace, table, values)}
    for reference in table.app.references:
        if reference.cell in names:  # a foreign key is written together with its cell
            names.update(reference.columns)
    cells = cells_of(table, {name: values.get(name) for name in names})
    # They replace only this row's writes, so that a third contender's values stay listed until it has left too.
    beaten = differing(own.ranks, stored.state.columns, [name for name in without_internal(cells) if name in own.ranks])
    stale = {name: Shown(own.ranks[name][:CLOCK_BYTES]) for name in beaten}
    return [table.change(values, part, read=cells).marked(stale=stale) for part in limits.payloads(cells, len(row.key))]
