"""Keep a value that a user may have set back after the file's migration, when a peer's migration replaces it.

With the node stopped, a migration turns 2 into 120, and a user types 2 again. Capture sees no change, so it signs
nothing. But it marks the row, because its notes show several writes. If the migration has rebuilt the table, there are
no notes, so it marks the whole table. When a checkout brings another device's 120, the 2 becomes a conflict.

The same holds for a new column that the user has cleared, because its null looks like one that was never filled.
"""

from collections.abc import Iterator, Mapping
from itertools import product

from meshnode.app_files.adoption.state import file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import differing, same_value
from meshnode.model.conflict import Version
from meshnode.model.hlc import Rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.stored_bases import loaded
from meshnode.store.tables import migration_marks, whole_rows
from meshnode.store.tables.migration_marks import Mark
from meshnode.store.tables.pending_rows import RowId, by_table
from meshnode.tables.definitions.versions import Order


def record(workspace: Workspace, before: Mapping[RowId, BaseRow | None], after: Mapping[RowId, BaseRow | None]) -> None:
    """Record the conflicts of one checkout, given its rows' bases before and after it."""
    for table_no, keys in by_table(after).items() if workspace.mesh.versions.has_migrations else ():
        if not migration_marks.exist(workspace.tx, table_no):
            continue
        for row in (RowId(table_no, key) for key in keys):
            if (new := after[row]) and (old := before[row]) and not old.hidden:
                for name, shown in _cells_in_doubt(workspace, row, old, new):
                    value = loaded(old.mesh_row.get(name))
                    ours = Version.local(workspace.context.site, store_rows.written_ms(shown), value)
                    _keep(workspace, row, name, ours)


def _cells_in_doubt(workspace: Workspace, row: RowId, old: BaseRow, new: BaseRow) -> Iterator[tuple[str, bytes]]:
    """Yield each column that a peer's migration has changed, but seemingly not this file's, with its write's clock."""
    tx, table = workspace.tx, workspace.tables[row.table_no]
    if not (marks := migration_marks.latest(tx, row)):
        return
    provenance, clocks = workspace.provenance(table), old.clocks
    position = max(each.position for each in marks)
    for name in differing(old.mesh_row, new.mesh_row, table.app.columns):
        value = old.mesh_row.get(name)
        shown = clocks.get(name) or min(clocks.values(), default=None)  # an insert omits its nulls
        if shown is None or (provenance.order(shown) is Order.SAME and not provenance.came_with_migration(shown)):
            continue  # no migration has run since, so a cell that changes often does not read its log each time
        history = whole_rows.history(tx, *row)
        writes = ((each.rank, each.columns[name]) for each in history if each.columns and name in each.columns)
        other_values = {rank: written for rank, written in writes if not same_value(written, value)}
        # A write that had lost to the shown one is not the cause of this change, unless its value has come back.
        causes = (x for x, written in other_values.items() if x > shown or same_value(written, new.mesh_row.get(name)))
        converting = [rank for rank in causes if provenance.may_convert(rank, shown)]
        if all(_is_of_later_migration(workspace, table, rank, marks) for rank in converting):
            continue
        if value is not None and name not in clocks and not _may_be_computed(workspace, table, name):
            continue  # no event has written it, and it is what this file's migration gave every row of a new column
        if any(rank.startswith(shown) for rank in other_values):
            continue  # the file has its own result, which signing has compared already
        if any(at >= position and event.rank.startswith(shown) for at, event in event_log.of_row(tx, *row)):
            continue  # the value arrived after this file's migration
        yield name, shown


def _may_be_computed(workspace: Workspace, table: BoundTable, name: str) -> bool:
    """Return whether a migration has rewritten a column, or has added it with different values in its rows."""
    binding = workspace.bindings[table.no]
    has_varied = name in binding.filled and not binding.filled_every_row(name)
    return has_varied or name in workspace.provenance(table).rewritten


def _is_of_later_migration(workspace: Workspace, table: BoundTable, rank: Rank, marks: list[Mark]) -> bool:
    """Return whether a peer's write is known to come only from migrations that this file ran after the marked ones."""
    versions, period = workspace.mesh.versions, workspace.mesh.table(table.schema, table.name).period(rank)
    shared = versions.shared_upgrades(workspace.context.site, workspace.file_no)
    reached = [own.version for own, _, theirs in shared if theirs == period]
    marked = [versions.by_id.get(each.version) for each in marks]
    return {versions.compare(*pair) for pair in product(reached, marked)} == {Order.NEWER}


def _keep(workspace: Workspace, row: RowId, name: str, ours: Version) -> None:
    if stored := store_rows.load(workspace.tx, workspace.tables[row.table_no], row.key):
        theirs = Version(stored.newest([name]), stored.values.get(name))
        file_conflicts.keep_value(workspace.tx, row, name, ours, theirs, workspace.now_ms)
