"""Let a changed value beat the one that another device inserted the same key with (the profile key `defaults`).

Device A fetches an article and marks it read. B fetches it later, as unread, and would win as the last writer. A then
writes its value again, and names the conflict as settled. If the default loses anyway, its author settles the conflict,
because only the loser's file has a checkout to make.

`comparison.py` decides the same for an unsigned row, and `merged_rows.py` for rows with different keys.
"""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from meshnode.app_files.adoption.state import store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values, same_value
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import EventConflict
from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables.pending_rows import RowId


def group_of(table: BoundTable, name: str) -> list[str]:
    """Return a column and those that the profile's `together` joins with it, as far as the table has them."""
    group = next((each for each in table.profile.together if name in each), (name,))
    return [each for each in group if each in table.app.columns]


def is_initial(table: BoundTable, row: Values, name: str) -> bool:
    """Return whether a column and its group are as in every new row: null, or the stated default."""
    defaults, group = table.stated_defaults, group_of(table, name)
    # If the group has a default, ignore its columns with the merge rule `latest` and no default. Such a column, like a
    # position in a list, differs in each new row.
    if defaults.keys() & group:
        group = [each for each in group if each in defaults or table.profile.merge.get(each) is not MergeRule.LATEST]
    return all(row.get(each) is None or same_value(row[each], defaults.get(each)) for each in group)


def overrule(workspace: Workspace, row: RowId) -> list[LocalChange]:
    """Return the change that rewrites our edits which lost to inserted defaults, and ends conflicts over defaults."""
    tx, context, table = workspace.tx, workspace.context, workspace.tables[row.table_no]
    defaults = table.stated_defaults
    if not defaults:
        return []
    conflicts = [
        each
        for each in conflict_store.derived(tx, *row)
        if workspace.is_contested(each) and each.column in defaults and each.column in table.app.columns
    ]
    # A column with the merge rule `latest` has no conflicts, so it is examined whenever it has its default.
    latest = [name for name in defaults if name in workspace.latest_columns(table)]
    stored = store_rows.load(tx, table, row.key) if conflicts or latest else None
    if stored is None or not stored.whole:
        return []
    latest = [name for name in latest if is_initial(table, stored.values, name)]
    if not (conflicts or latest):
        return []
    heads = workspace.heads(row, stored.state)
    assert heads is not None
    cells, settled = settle_conflicts(
        table, heads, conflicts, context.site, partial(_is_inserted_default, table, heads)
    )
    for name in latest:
        winner = heads.winner(name)
        for write in heads.heads(name):
            is_our_edit = write.site == context.site and not is_initial(table, dict(write.cells), name)
            if is_our_edit and winner is not None and _is_inserted_default(table, heads, name, winner, write):
                cells.update(_group_cells(table, write, name))
    # With `lost={}`, a change without cells is an annotation: it settles the conflicts and writes nothing.
    change = replace(table.change(stored.values, cells, read=cells).marked(settles=frozenset(settled)), lost={})
    return [change] if settled or cells else []


def settle_conflicts(
    table: BoundTable,
    heads: RowHeads,
    conflicts: list[EventConflict],
    site: bytes,
    is_default: Callable[[str, Write, Write], bool],
) -> tuple[Values, set[bytes]]:
    """Return the cells to write again, and the ids of the conflicts over a default in which `site` has lost.

    `is_default` gets a column, the write to judge, and the concurrent one.
    """
    cells: Values = {}
    settled = set()
    for conflict in conflicts:
        name = conflict.column or ""
        winner = heads.winner(name)
        sides = (each for each in heads.heads(name) if each.rank in (conflict.ours.rank, conflict.theirs.rank))
        loser = min((each for each in sides if each is not winner), key=lambda each: each.rank, default=None)
        if winner is None or loser is None or loser.site != site:
            continue
        if is_default(name, loser, winner):  # our default lost, as it should
            settled.add(conflict.id)
        elif is_default(name, winner, loser):  # another device's default beat our edit
            settled.add(conflict.id)
            cells.update(_group_cells(table, loser, name))
    return cells, settled


def _is_inserted_default(table: BoundTable, heads: RowHeads, name: str, write: Write, rival: Write) -> bool:
    """Return whether a write has the default and replaces nothing. An edit back to the default is a user's choice."""
    return is_insert(heads, name, write, rival) and is_initial(table, dict(write.cells), name)


def is_insert(heads: RowHeads, name: str, write: Write, rival: Write | None) -> bool:
    """Return whether a write replaces nothing in a cell.

    `rival` is the concurrent write to the cell. A write's `claim` says which earlier writes it has replaced.
    """
    claim = write.claim(name)
    may_replace_others = claim is None or bool(claim.others.bounds)
    if write.kind is not Kind.UPSERT or may_replace_others:
        return False
    # Compaction may have dropped its author's earlier write, but a rival that edited that one still names it.
    is_first = not any(each.site == write.site and each.rank < write.rank for each in heads.history(name))
    return is_first and not (rival and rival.included(name).last_of(write.site))


def _group_cells(table: BoundTable, write: Write, name: str) -> Values:
    """Return a write's cells in the `together` group of the column `name`.

    A foreign key in the group brings along its internal cell, which identifies the parent row.
    """
    group, cells = group_of(table, name), {**write.payload, **write.cells}
    parents = (each.cell for each in table.app.references if not set(group).isdisjoint(each.columns))
    return {each: cells[each] for each in (*group, *parents) if each in cells}
