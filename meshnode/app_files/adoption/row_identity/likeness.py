"""Judge whether two sets of values under one key are versions of one row.

Many applications save by deleting rows and inserting them again, and then only the cells that differ have changed. But
some number their rows by position, or use an id again, and another device's edit must not land on the row that has the
id now. Two devices may also give one id to different rows, or store the same thing under an id from elsewhere.

The evidence is *identifying* values: text, blobs and large numbers such as times, that no other row is seen to have in
that column. Each one that is kept speaks for one row, and each that was taken from another row speaks against. A text
that was only edited counts as kept, or a row with a single text could never change. An equal foreign key counts only
if a UNIQUE constraint rules out that the new row is a sibling.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.store.sqlite.database import Tx

_SAMPLE_ROWS: Final = 64
_LARGE: Final = 1_000_000  # smaller numbers are often equal by chance
_LEAST_COMMON: Final = 3  # characters
_KEPT_SHARE: Final = 0.75  # of the shorter text


class Likeness:
    """Compares rows of one table. `_counts` says how often each value occurs in a column.

    It counts the given `rows`, which come with their keys, and a sample of the file's others.
    """

    def __init__(self, tx: Tx, table: BoundTable, rows: Iterable[tuple[bytes, BaseRow]]) -> None:
        self._table = table
        sample = base_rows.page(tx, table.no, b"", _SAMPLE_ROWS)
        views = [base.file_row for base in dict([*sample, *rows]).values() if not base.hidden]
        self._sample = views[:_SAMPLE_ROWS]
        self._counts = Counter((name, view.get(name)) for view in views for name in table.app.columns)
        self._referring = {name for each in table.app.references for name in each.columns}

    def is_same_row(self, old: Values, new: Values) -> bool:
        """Return whether `new` is a version of `old`, which must be one of the given rows."""
        changed = differing(old, new, self._table.app.columns)
        taken = [name for name in changed if self._identifies(name, new.get(name))]  # from other rows
        kept = self.shared(old, new)
        if kept == len(taken):  # comparing texts is slow, so it only breaks a tie
            edited = set(changed).difference(taken, self._referring)
            kept += sum(self._is_edit(name, old.get(name), new.get(name)) for name in edited)
        return not changed or kept > len(taken) or (kept == len(taken) and not self._has_integer_key(old))

    def is_in_doubt(self, old: Values, new: Values) -> bool:
        """Return whether a row that seems the same has an unrelated value now, and only an integer to vouch for it."""
        table = self._table.app
        changed = differing(old, new, table.columns)
        unique = (each.columns for each in table.indexes if each.columns)
        if any(all(old.get(name) is not None and name not in changed for name in each) for each in unique):
            return False
        replaced = (name for name in changed if may_identify(self._table, name, old.get(name)))
        return self._has_integer_key(old) and not all(self._is_edit(name, old[name], new[name]) for name in replaced)

    def _has_integer_key(self, row: Values) -> bool:
        return any(type(row[name]) is int for name in self._table.app.key_names if name not in self._referring)

    def shared(self, known: Values, other: Values) -> int:
        """Count the identifying values of one of the given rows that another has too."""
        table = self._table.app
        equal = {name for name in table.names if known.get(name) is not None} - {*differing(known, other, table.names)}
        parents = equal & self._referring
        has_no_sibling = any(each.columns and parents.issuperset(each.columns) for each in table.indexes)
        return sum(self._identifies(name, known[name]) for name in (equal if has_no_sibling else equal - parents))

    def is_identified(self, row: Values) -> bool:
        """Return whether one of the given rows has any identifying value."""
        return any(self._identifies(name, row.get(name)) for name in self._table.app.columns)

    def _is_edit(self, column: str, old: Any, new: Any) -> bool:
        """Return whether a text has kept most of itself, and more than it has in common with any other row's."""
        if not (isinstance(old, str) and isinstance(new, str) and self._identifies(column, old)):
            return False
        others = (each for view in self._sample if isinstance(each := view.get(column), str) and each != old)
        common = _common_ends(old, new)
        enough = common >= max(_LEAST_COMMON, _KEPT_SHARE * min(len(old), len(new)))
        return enough and all(_common_ends(each, new) < common for each in others)

    def _identifies(self, column: str, value: Any) -> bool:
        return may_identify(self._table, column, value) and self._counts[column, value] == 1


def may_identify(table: BoundTable, column: str, value: Any) -> bool:
    """Return whether two rows are unlikely to share this value by chance."""
    is_rare = abs(value) >= _LARGE if isinstance(value, int | float) else bool(value)
    return is_rare and value != table.checks.defaults.get(column)


def _common_ends(one: str, other: str) -> int:
    """Count the characters that two texts share at their beginning and their end, ignoring case."""
    one, other = one.lower(), other.lower()
    start = _common_start(one, other)
    return start + _common_start(one[start:][::-1], other[start:][::-1])


def _common_start(one: str, other: str) -> int:
    """Return the length of the common prefix. Bisecting is faster on a long text than comparing each character."""
    return bisect_left(range(min(len(one), len(other))), True, key=lambda at: one[: at + 1] != other[: at + 1])
