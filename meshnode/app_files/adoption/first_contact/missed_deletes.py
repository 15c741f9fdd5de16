"""Record conflicts for rows that return to a file which may have deleted them unnoticed.

Deletes leave no trace during a *gap*, when there are neither triggers nor a base: for example, if the application
rebuilds a table while the store is lost. A recorded delete cannot be signed either while a restored store lacks its
row. A missing row may also be one that the file never showed, so it comes back, and the user can choose the delete.
"""

from collections.abc import Iterable
from typing import Final

from meshnode.app_files.adoption.state import file_conflicts, references, store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import Detail, Version
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.engine.conflicts import conflict_store
from meshnode.model.conflict import SITE_OF_RANK, VALUE, Status
from meshnode.model.hlc import Rank
from meshnode.store.tables.adopted_files import CaptureGap, FileState
from meshnode.store.tables.pending_rows import RowId, by_table

_TEXT: Final = "shown again: it was missing, and may have been deleted while changes were not recorded"


def note_gap(tables: Iterable[str], synced_ms: int, workspace: Workspace, state: FileState) -> None:
    """Remember that deletes in these tables may have been missed since the checkout at `synced_ms`."""
    known = state.gap or CaptureGap([], 0, 0)
    names = sorted({*tables, *known.tables})
    state.gap = CaptureGap(names, max(synced_ms, known.synced_ms), workspace.now_ms)


def record(workspace: Workspace, gap: CaptureGap, inserted: Iterable[RowId]) -> None:
    """Add a conflict for each of a checkout's new rows that the file may have had before the gap."""
    for table_no, keys in by_table(inserted).items():
        table = workspace.tables[table_no]
        if table.app.name not in gap.tables:
            continue
        for key, stored in store_rows.load_all(workspace.tx, table, keys).items():
            row = RowId(table_no, key)
            if _predates(workspace, gap, stored.newest([])) and not _has_losing_delete(workspace, row):
                add_conflict(workspace, table, stored, gap.noticed_ms)


def add_conflict(workspace: Workspace, table: BoundTable, stored: StoreRow, deleted_ms: int) -> None:
    """Record a conflict between a row and a supposed local delete at `deleted_ms`, which the user can then choose."""
    delete = Version.local(workspace.context.site, deleted_ms, None)
    row_values = workspace.listed_row(table, stored.values)
    cells = {name: row_values[name] for name in table.app.columns}
    parents = references.cells_in(table.app, stored.values)
    detail = Detail(VALUE, delete, Version(stored.latest, cells), text=_TEXT, parent_cells=[{}, parents])
    row = RowId(table.no, table.encode_key(stored.values))
    file_conflicts.add(workspace.tx, row, detail, workspace.now_ms, delete.rank)


def _predates(workspace: Workspace, gap: CaptureGap, rank: Rank) -> bool:
    """Return whether a write is old enough to have been in the file, so that it may have been removed there."""
    is_own = rank[SITE_OF_RANK] == workspace.context.site  # then it needed no checkout to be in the file
    return store_rows.written_ms(rank) <= (gap.noticed_ms if is_own else gap.synced_ms)


def _has_losing_delete(workspace: Workspace, row: RowId) -> bool:
    """Return whether an open conflict already offers the user this device's delete of the row."""
    details = (each.detail for each in conflict_store.of_file_row(workspace.tx, row) if each.status is Status.OPEN)
    # A conflict without a column is about the whole row. Its first side is ours, and has no value if it is a delete.
    return any(each.column is None and each.first.value is None for each in details)
