"""List a delete that has missed its row, because another device has changed the row's key meanwhile.

Both devices have deleted the old key, so their events do not conflict. Yet the row lives on under the new one.
Likewise, a delete that a row has outlived stays listed when the row gets another key.
"""

from collections.abc import Iterable, Iterator
from itertools import permutations

from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.row_identity.key_changes import Fate
from meshnode.app_files.adoption.state import file_conflicts, references, store_rows
from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.merge.heads import Write
from meshnode.model.conflict import Kind, Status
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.store.tables import row_heads, whole_rows
from meshnode.store.tables.pending_rows import RowId, by_table
from meshnode.store.tables.queries import key_of


def list_missed_deletes(workspace: Workspace, rows: Iterable[RowId]) -> None:
    """Record the conflicts of this device's deletes with the key changes that have arrived for these rows."""
    for table_no, keys in by_table(rows).items():
        contested = list(row_heads.load(workspace.tx, table_no, keys))  # the others have no concurrent writes
        for key, stored in store_rows.load_all(workspace.tx, workspace.tables[table_no], contested).items():
            if not stored.whole and (heads := workspace.heads(RowId(table_no, key), stored.state)):
                _list_among(workspace, RowId(table_no, key), heads.heads(None))


def _list_among(workspace: Workspace, row: RowId, deletes: list[Write]) -> None:
    """Record a conflict if a row's concurrent deletes are a plain one by this device, and another's key change."""
    if len(deletes) < 2:
        return
    site, table = workspace.context.site, workspace.tables[row.table_no]
    merges = (each.detail for each in conflict_store.of_file_row(workspace.tx, row))
    survivors = (each.rival for each in merges if each.kind == Hidden.DUPLICATE and each.rival)
    if any(isinstance(key_changes.trace(workspace, table, key), bytes) for key in survivors):
        return  # changing a row's key also deletes its hidden duplicates
    for own, other in permutations(deletes, 2):
        is_ours = own.site == site != other.site
        if is_ours and key_changes.trace(workspace, table, row.key, own.rank, certain=True) is Fate.DELETED:
            list_missed_delete(workspace, row, Version(own.rank, None), other.rank)


def list_missed_delete(workspace: Workspace, row: RowId, ours: Version, theirs: Rank) -> None:
    """Record a conflict with this device's delete of a row, if the unseen delete `theirs` has moved it to a new key."""
    table = workspace.tables[row.table_no]
    key = key_changes.trace(workspace, table, row.key, theirs)
    if isinstance(key, bytes) and (new := store_rows.load(workspace.tx, table, key)) and new.whole:
        moved = Version(theirs, workspace.listed_row(table, workspace.current_values(table, new, None)))
        parents = [{}, references.cells_in(table.app, new.values)]
        row = RowId(table.no, key)
        file_conflicts.keep_value(workspace.tx, row, None, ours, moved, workspace.now_ms, parent_cells=parents)


def relist_before_signing(workspace: Workspace, row: RowId, new_key: bytes) -> None:
    """List the deletes that a row has outlived under its new key, before the key change is signed."""
    for conflict in _outlived_deletes(workspace, row, later_deletes=0):
        _list_again(workspace, conflict, new_key)


def relist_after_arrival(workspace: Workspace, row: RowId) -> None:
    """List the deletes that only this device has recorded under the new key, if a key change has removed a row."""
    for conflict in _outlived_deletes(workspace, row, later_deletes=2):  # a key change deletes the old key twice
        new_key = key_changes.trace(workspace, workspace.tables[row.table_no], row.key)
        if isinstance(new_key, bytes) and not conflict.between_events:
            _list_again(workspace, conflict, new_key)


def _outlived_deletes(workspace: Workspace, row: RowId, *, later_deletes: int) -> Iterator[Conflict]:
    """Yield the open conflicts between a delete and this row, as opposed to an earlier row with its key.

    A conflict is about an earlier row if the key has been deleted more than `later_deletes` times since its write.
    """
    for conflict in conflict_store.of_row(workspace.tx, row):
        if conflict.kind is Kind.DELETE and not (conflict.active or conflict.detail.is_rival_child):
            deletes = (each for each in whole_rows.history(workspace.tx, *row) if each.columns is None)
            if sum(each.rank > conflict.write.rank for each in deletes) <= later_deletes:
                yield conflict


def _list_again(workspace: Workspace, conflict: Conflict, new_key: bytes) -> None:
    values = without_internal(key_of(new_key))
    if not conflict.between_events:  # it may have the only copy of its values, and no event ends it
        values = (conflict.detail.first.value or conflict.detail.second.value) | values
        conflict_store.set_status(workspace.tx, conflict.id, Status.RESOLVED)
    ours, theirs = (Version(side.rank, values if side.is_write else None) for side in conflict.sides)
    # The new key may have other parents, which the row under it names.
    in_key = {each.cell for each in workspace.tables[conflict.table_no].app.key_references}
    parents = [{name: side[name] for name in side if name not in in_key} for side in conflict.detail.parent_cells]
    row = RowId(conflict.table_no, new_key)
    file_conflicts.keep_value(workspace.tx, row, None, ours, theirs, workspace.now_ms, parent_cells=parents)
