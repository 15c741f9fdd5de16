"""Apply the edits that name a `base` to the current values of columns with merge rules.

The caller has supplied the ancestor, so this needs no history, and no reader sees one edit without the other. An edit
that overlaps, or is too long to merge on the writer thread, is signed as a concurrent write instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from meshnode.limits import INLINE_MERGE_CHARACTERS
from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.event import Scalar
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables.pending_rows import RowId


class CellEdit(NamedTuple):
    base: Scalar  # what the caller read
    value: Scalar  # what the caller wants to save
    current: Scalar  # equal to `base` unless the cell has changed since
    columns: dict[str, Scalar]  # of the change that will write it


class RuleEdits:
    """The edits of one transaction. Those of one cell are joined, since only their result has to fit."""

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
