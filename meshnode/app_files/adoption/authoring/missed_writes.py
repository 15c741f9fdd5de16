"""Take an edit or a delete along to the new key of a row that was renumbered before it arrived.

Renumbering copies a row and deletes its old key. A write that the copy missed is concurrent with that delete (protocol
§27), and its author repeats it on the copy. Without ancestry, an edit stays a conflict about the old key.

Suppose that `desk` renumbers invoice 5 to 6, while `lap` changes the amount of invoice 5. When the renumbering reaches
`lap`, it writes that amount to invoice 6, and deletes key 5 again so that it does not repeat the edit twice.

After any other key change it is not certain that the row is still the same, so a missed delete becomes a conflict.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from itertools import permutations, takewhile

from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.row_identity.key_changes import Fate
from meshnode.app_files.adoption.state import file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import MERGED, Values, differing, same_value
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.merge.heads import KEY_ONLY, Kind, RowHeads, Write
from meshnode.model.blobs import LargeValue
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId


def repeat(workspace: Workspace, row: RowId) -> dict[RowId, list[LocalChange]]:
    """Return the changes that repeat this device's missed writes to a row that is gone, by row.

    A missed delete that cannot be repeated is recorded as a conflict.
    """
    context, tx, table = workspace.context, workspace.tx, workspace.tables[row.table_no]
    old = store_rows.load(tx, table, row.key)
    if old is None or old.whole or (heads := workspace.heads(row, old.state)) is None:
        return {}
    new_keys = {each: key_changes.renumbered(workspace, table, row.key, each.rank) for each in heads.heads(None)}
    # Only a move with ancestry (`claims`) shows which writes it has missed.
    key = next((key for each, key in new_keys.items() if key and each.site != context.site and each.claims), None)
    new = None if key is None else store_rows.load(tx, table, key)
    if key is None or new is None or not new.whole:
        _list_missed_deletes(workspace, row, heads.heads(None))
        return {}
    move = _Move(workspace, row, heads, old, new)
    deletes = (each for each in new_keys if each.site == context.site and not new_keys[each])
    delete = next((each for each in deletes if not move.was_known_to(each)), None)
    changes = move.repeat_edits() if delete is None else move.repeat_delete(delete)
    # The empty entry makes the caller decide again how the file shows the row under the new key.
    return {row: changes, RowId(table.no, key): []} if changes else {}


def _list_missed_deletes(workspace: Workspace, row: RowId, deletes: list[Write]) -> None:
    """Record a conflict if a row's concurrent deletes are a plain one by this device, and another's key change."""
    if len(deletes) < 2:
        return
    site, table = workspace.context.site, workspace.tables[row.table_no]
    merges = (each.detail for each in conflict_store.of_file_row(workspace.tx, row))
    survivors = (each.rival for each in merges if each.kind == Hidden.DUPLICATE and each.rival)
    if any(isinstance(key_changes.trace(workspace, table, key), bytes) for key in survivors):
        return  # changing a row's key also deletes its hidden duplicates
    for own, other in permutations(deletes, 2):
        if own.site == site != other.site and key_changes.trace(workspace, table, row.key, own.rank) is Fate.DELETED:
            list_missed_delete(workspace, row, Version(own.rank, None), other.rank)


def list_missed_delete(workspace: Workspace, row: RowId, ours: Version, theirs: Rank) -> None:
    """Record a conflict with this device's delete of a row, if the unseen delete `theirs` has moved it to a new key."""
    table = workspace.tables[row.table_no]
    key = key_changes.trace(workspace, table, row.key, theirs)
    if isinstance(key, bytes) and (new := store_rows.load(workspace.tx, table, key)) and new.whole:
        moved = Version(theirs, without_internal(new.values))
        file_conflicts.keep_value(workspace.tx, RowId(table.no, key), None, ours, moved, workspace.now_ms)


class _Move:
    """Another device's renumbering of a row. `heads` are those of its old key."""

    def __init__(self, workspace: Workspace, row: RowId, heads: RowHeads, old: StoreRow, new: StoreRow) -> None:
        self._workspace = workspace
        self._row = row
        self._heads = heads
        self._old = old
        self._new = new
        self._table, self._site = workspace.tables[row.table_no], workspace.context.site
        self._payloads = {each.rank: each.columns or {} for each in whole_rows.history(workspace.tx, *row)}

    def repeat_edits(self) -> list[LocalChange]:
        """Return this device's missed edits as writes to the new key, or none if a value is unavailable."""
        table, new = self._table, self._new
        edits = {name: each for name in self._heads.columns if name != KEY_ONLY for each in self._own_edits(name)}
        repeated = [*edits.values(), *self._own_edits(KEY_ONLY)]  # the latter wrote only internal cells
        are_available = all(name in table.app.columns and each.is_logged for name, each in edits.items())
        if not repeated or not are_available:
            return []
        delete = self._delete_again(repeated)
        # An edit that equals another device's has no conflict of its own to end, so it is still there once repeated.
        replaces_nothing = delete == self._delete_again([])
        if replaces_nothing and self._has_deleted_since(repeated):
            return []
        cells: Values = {name: self._payloads[each.rank][name] for name, each in edits.items()}
        if LargeValue in map(type, cells.values()):  # its content is not on this device
            return []
        changed = differing(cells, new.values, cells)
        seen = [name for name in cells if name not in changed or self._has_seen(edits[name], name)]
        cells.update(self._internal_cells(edits, repeated))
        key = table.encode_key(new.values)
        writes = [table.change(new.values, part, read=seen) for part in limits.payloads(cells, len(key))]
        # Sign it as a key change, or other devices would take the new delete of the old key for a real one.
        return key_changes.mark(self._workspace, RowId(table.no, key), delete, writes)

    def _has_deleted_since(self, edits: list[Write]) -> bool:
        latest = max(each.rank for each in edits)
        return any(x.kind is Kind.DELETE and x.site == self._site and x.rank > latest for x in self._heads.writes)

    def _internal_cells(self, edits: dict[str, Write], repeated: list[Write]) -> Values:
        """Return the bookkeeping cells of the repeated writes: parents' tokens, merge marks and rule exemptions."""
        cells = {}
        for reference in self._table.app.references:
            if ranks := [edits[name].rank for name in reference.columns if name in edits]:
                cells[reference.cell] = self._payloads[max(ranks)].get(reference.cell)
        for name in (MERGED, *(rule.cell for rule in self._table.app.undeclared)):
            for write in sorted(repeated, key=lambda each: each.rank):
                if name in self._payloads.get(write.rank, {}):
                    cells[name] = self._payloads[write.rank][name]
        return cells

    def was_known_to(self, delete: Write) -> bool:
        """Return whether a delete's author knew that the row had left the old key, and so only removed a remainder."""
        writers = set[bytes]()
        for write in (each for each in self._heads.writes if each.rank < delete.rank):  # latest first
            if write.kind is Kind.UPSERT:
                writers.add(write.site)
            elif write.kind is Kind.DELETE:
                if write.site in writers:  # the row was inserted again
                    return False
                is_seen = write.site == delete.site or write.rank in delete.included(None)
                if is_seen and key_changes.renumbered(self._workspace, self._table, self._row.key, write.rank):
                    return True
        return False

    def repeat_delete(self, delete: Write) -> list[LocalChange]:
        """Return the changes that delete the new key too. Values that the first delete missed become conflicts."""
        seen = [name for name in self._new.state.columns if self._has_seen(delete, name)]
        return [self._delete_again([]), self._table.change(self._new.values, None, read=seen)]

    def _own_edits(self, name: str) -> list[Write]:
        """Return this device's edits of a column of the old key that no later write has knowingly replaced."""
        own = (each for each in self._heads.heads(name) if each.site == self._site)
        return [each for each in own if each.kind is Kind.UPSERT and name in each.cells]

    def _has_seen(self, write: Write, name: str) -> bool:
        """Return whether the new key has no value in a column, or has only had values that this write had seen.

        The earlier values count because an edit back to a seen value is still an edit that the write has missed.
        """
        if name not in self._new.values:
            return True
        included = write.included(name)
        seen = [cells[name] for rank, cells in self._payloads.items() if name in cells and rank in included]
        values = [self._new.values[name], *(cells[name] for cells in self._new_payloads if name in cells)]
        return all(any(same_value(value, each) for each in seen) for value in values)

    @cached_property
    def _new_payloads(self) -> list[Values]:
        """The cells of each write to the new key since its last delete."""
        events = whole_rows.history(self._workspace.tx, self._table.no, self._table.encode_key(self._new.values))
        return [each.columns or {} for each in takewhile(lambda each: each.columns is not None, reversed(events))]

    def _delete_again(self, repeated: Iterable[Write]) -> LocalChange:
        """Return another delete of the old key, which replaces the `repeated` edits so that none is repeated twice.

        It ends their conflicts with the move. It does not claim to have read other devices' edits of the old key, so
        those devices still find them and repeat them.
        """
        ranks = {each.rank for each in repeated}
        found = conflict_store.derived(self._workspace.tx, *self._row)
        settled = frozenset(
            each.id for each in found if each.column is None and {each.ours.rank, each.theirs.rank} & ranks
        )
        read = [name for name, rank in self._old.state.columns.items() if rank in ranks]
        return self._table.change(self._old.values, None, read).marked(settles=settled)
