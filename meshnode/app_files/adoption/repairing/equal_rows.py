"""Merge two rows that were inserted equal under different keys, although one has been edited since.

Two devices each add an episode with the same unique address and an id of their own, and one marks its episode as
heard. The author of that edit writes it to the other row too, which makes the two duplicates. `merge/equal_inserts.py`
does the same for rows with one key.
"""

from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.schema_records import MergeRule
from meshnode.store.log import event_log
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.versions import Order


def own_edits(workspace: Workspace, row: RowId, base: BaseRow) -> dict[RowId, list[LocalChange]] | None:
    """Return the changes, by row, that copy this device's edits between a hidden row and its rival.

    Return None unless the two differ only by such edits, of any device.
    """
    tx, table = workspace.tx, workspace.tables[row.table_no]
    # A profile's unique rule decides for itself what becomes of a clash.
    if base.hidden is not Hidden.UNIQUE or base.rival is None or table.app.rules:
        return None
    keys = (row.key, base.rival)
    rival, stored = base_rows.get(tx, RowId(table.no, base.rival)), store_rows.load_all(tx, table, list(keys))
    if rival is None or rival.unsigned or len(stored) < 2 or any(each.state.tombstone for each in stored.values()):
        return None
    inserts = {key: first.rank for key in keys if (first := event_log.first_of_row(tx, table.no, key))}
    if len({rank[SITE_OF_RANK] for rank in inserts.values()}) < 2:
        return None
    edits = {key: {name: x for name, x in stored[key].state.columns.items() if x != inserts[key]} for key in keys}
    names, rules = differing(base.file_row, rival.file_row, table.app.columns), workspace.merge_rules(table)
    if not table.app.claimed.isdisjoint([*names, *edits[keys[0]], *edits[keys[1]]]):
        return None  # they have not always had the same unique values
    if any((name in edits[keys[0]]) is (name in edits[keys[1]]) or rules.get(name) is MergeRule.SUM for name in names):
        return None
    one, other = (dict(whole_rows.history(tx, table.no, key)[0].columns or {}) for key in keys)
    provenance, edit_ranks = workspace.provenance(table), [rank for each in edits.values() for rank in each.values()]
    if differing(one, other, names) or any(map(provenance.came_with_migration, edit_ranks)):
        return None
    if not set(names).isdisjoint(workspace.amounts_in_totals(table, one)):
        return None  # each row's total has an amount that the other lacks
    if any(provenance.order(rank) not in (Order.SAME, Order.UNKNOWN) for rank in (*inserts.values(), *edit_ranks)):
        return None  # values of different versions cannot be compared
    changes = {}
    for source, target in (keys, keys[::-1]):
        own = {name for name in names if edits[source].get(name, b"")[SITE_OF_RANK] == workspace.context.site}
        parents = [each.cell for each in table.app.references if not own.isdisjoint(each.columns)]
        cells: Values = {name: stored[source].values.get(name) for name in (*sorted(own), *parents)}
        if cells:
            parts = limits.payloads(cells, len(target))
            changes[RowId(table.no, target)] = [table.change(stored[target].values, part, read=own) for part in parts]
    return changes
