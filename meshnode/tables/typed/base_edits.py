"""Keep an edit that names a base from silently overwriting what was written since that base was read."""

import threading
from collections.abc import Iterable, Mapping
from operator import length_hint
from typing import Final, NamedTuple

from meshnode.engine.conflicts import stored_conflicts
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.engine.core.context import Context
from meshnode.limits import INLINE_MERGE_CHARACTERS, MIB
from meshnode.merge.rows import RowState
from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.conflict import Side, same_value
from meshnode.model.event import Scalar
from meshnode.model.hlc import Rank
from meshnode.model.schema_records import MergeRule
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_values

_TOTAL_BYTES: Final = 4 * MIB  # the latest base is kept even if it is larger
_CELL_BYTES: Final = 128  # estimated, besides its text


class CellEdit(NamedTuple):
    base: Scalar  # what the caller read
    value: Scalar  # what the caller wants to save
    current: Scalar  # equal to `base` unless the cell has changed since
    columns: dict[str, Scalar]  # of the change that will write it


class RuleEdits:
    """Applies one transaction's edits to the current values of columns with merge rules.

    The base is the ancestor, so this needs no history, and no reader sees one edit without the other. An edit that
    overlaps, or is too long to merge on the writer thread, is signed as a concurrent write instead. The edits of one
    cell are joined, since only their result has to fit.
    """

    def __init__(self) -> None:
        self._edits: dict[RowId, dict[str, CellEdit]] = {}

    def apply(self, row: RowId, name: str, rule: MergeRule, edit: CellEdit, *, is_forked: bool) -> dict[str, Scalar]:
        """Merge an edit with the cell's current value, and put the result into `edit.columns`.

        Return {} on success. Otherwise the caller's value is used, and `{name: base}` is returned so that it is signed
        as a concurrent write. `is_forked` says that the cell already has concurrent writes.
        """
        edits = self._edits.setdefault(row, {})
        # The transaction has edited this cell before, so combine the two into one edit.
        if earlier := edits.get(name):
            del earlier.columns[name]
            combined = merge_values(rule, edit.base, edit.value, earlier.value)
            edit = earlier._replace(value=edit.value if combined is CONFLICT else combined, columns=edit.columns)
        edits[name] = edit
        values = (edit.base, edit.value, edit.current)
        is_long = any(isinstance(each, str) and len(each) > INLINE_MERGE_CHARACTERS for each in values)
        # In a forked cell, this edit may undo a write that is in its base but has lost to the current value.
        # Only sums can be merged in any order.
        cannot_merge_here = is_long or (is_forked and rule is not MergeRule.SUM)
        merged = CONFLICT if cannot_merge_here and edit.base != edit.current else merge_values(rule, *values)
        edit.columns[name] = edit.value if merged is CONFLICT else merged
        return {name: edit.base} if merged is CONFLICT else {}

    def overwrite(self, row: RowId, names: Iterable[str] | None) -> None:
        """Note that a write without a base has replaced these cells, or all of them."""
        if edits := self._edits.get(row):
            for name in list(edits if names is None else names):
                edits.pop(name, None)


class _Unseen(NamedTuple):
    table: queries.Table
    key: bytes
    column: str | None  # None for a delete
    side: Side


class UnseenWrites:
    """Collects what a transaction's edits overwrite unseen before they are signed, and records it as conflicts after.

    An edit is signed after the writes that arrived since its base was read, so it would pass for a deliberate
    replacement. Ancestry normally reveals the conflict. It cannot if the overwritten event is too old to have
    ancestry, or has left the log.
    """

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context = context
        self._tx = tx
        self._found: list[_Unseen] = []

    def add_cells(self, table: queries.Table, stored: queries.StoredRow, columns: Iterable[str]) -> None:
        """Add the current values of these cells, which the caller has not seen."""
        for name in columns:
            rank = stored.state.columns[name]
            if stored.row is not None and self._needs_record(rank):
                logged = lookup_values(self._tx, self._context.sites, {name: rank})
                side = Side(rank, logged.get(name, stored.row.columns[name]))
                self._found.append(_Unseen(table, stored.key_bytes, name, side))

    def add_delete(self, table: queries.Table, stored: queries.StoredRow) -> None:
        """Add another device's delete of the row, which arrived after the caller had read it."""
        assert stored.state.tombstone is not None
        if self._needs_record(stored.state.tombstone):
            self._found.append(_Unseen(table, stored.key_bytes, None, Side(stored.state.tombstone, None)))

    def _needs_record(self, rank: Rank) -> bool:
        """Return whether a conflict with this write must be recorded here, because ancestry will not reveal it."""
        return not derives_conflict_with(self._context, self._tx, rank)

    def record(self) -> None:
        """Record a conflict between each collected write and the one that has replaced it."""
        context, tx = self._context, self._tx
        sites = set[int]()
        for table, key, column, theirs in self._found:  # `column` is None if their write is a delete
            row = RowId(table.destination.no, key)
            state = row_states.get(tx, *row) or RowState()
            rank = state.upsert if column is None else state.columns.get(column)  # of the write that replaced it
            if rank is None:
                continue
            written = {name: each for name, each in state.columns.items() if each == rank}
            values = lookup_values(tx, context.sites, written)
            ours = Side(rank, values if column is None else values[column])
            if not same_value(ours.value, theirs.value):
                sites.add(stored_conflicts.record(context, tx, row, column, ours, theirs, certain=True))
        stored_conflicts.trim(context, tx, sites)


class _Save(NamedTuple):
    base: object  # held, so that no other object gets its id
    columns: Mapping[str, Scalar]
    size: int


class EarlierSaves:
    """What any thread has lately saved from each base, so that saving from it again is no conflict with the first save.

    Two callers that read a row at the same time have equal bases, so only the object's identity tells them apart. A
    save that is no longer remembered counts as another caller's, which adds a conflict and loses nothing.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_base: dict[int, _Save] = {}  # oldest first
        self._size = 0

    def get(self, base: object) -> Mapping[str, Scalar]:
        """Return the values that were last saved from a base."""
        return earlier.columns if (earlier := self._by_base.get(id(base))) else {}

    def add(
        self, base: object, base_values: Mapping[str, Scalar], columns: Mapping[str, Scalar]
    ) -> Mapping[str, Scalar]:
        """Record a save of `columns`, and return the values that were last saved from the same base."""
        with self._lock:
            earlier = self._by_base.pop(id(base), _Save(base, {}, 0))
            saved = {**earlier.columns, **columns}
            values = *base_values.values(), *saved.values()
            size = _CELL_BYTES + sum(_CELL_BYTES + length_hint(each) for each in values)
            self._size += size - earlier.size
            while self._by_base and self._size > _TOTAL_BYTES:
                self._size -= self._by_base.pop(next(iter(self._by_base))).size
            self._by_base[id(base)] = _Save(base, saved, size)
        return earlier.columns
