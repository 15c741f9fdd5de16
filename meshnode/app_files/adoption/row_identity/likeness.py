"""Find the values that suggest that two rows stand for one thing. That may add a conflict, but never joins them.

An *identifying* value is a text, a blob or a large number such as a time, that no other row is seen to have in that
column. An equal foreign key counts only if a UNIQUE constraint rules out that the two rows are siblings.
"""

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


class Likeness:
    """Compares rows of one table. `_counts` says how often each value occurs in a column.

    It counts the given `rows`, which come with their keys, and a sample of the file's others.
    """

    def __init__(self, tx: Tx, table: BoundTable, rows: Iterable[tuple[bytes, BaseRow]]) -> None:
        self._table = table
        sample = base_rows.page(tx, table.no, b"", _SAMPLE_ROWS)
        views = [base.file_row for base in dict([*sample, *rows]).values() if not base.hidden]
        self._counts = Counter((name, view.get(name)) for view in views for name in table.app.columns)
        self._referring = {name for each in table.app.references for name in each.columns}

    def shared(self, known: Values, other: Values) -> int:
        """Count the identifying values of one of the given rows that another has too."""
        table = self._table.app
        equal = {name for name in table.names if known.get(name) is not None} - {*differing(known, other, table.names)}
        parents = equal & self._referring
        has_no_sibling = any(each.columns and parents.issuperset(each.columns) for each in table.indexes)
        return sum(self._identifies(name, known[name]) for name in (equal if has_no_sibling else equal - parents))

    def _identifies(self, column: str, value: Any) -> bool:
        return may_identify(self._table, column, value) and self._counts[column, value] == 1


def may_identify(table: BoundTable, column: str, value: Any) -> bool:
    """Return whether two rows are unlikely to share this value by chance."""
    is_rare = abs(value) >= _LARGE if isinstance(value, int | float) else bool(value)
    return is_rare and value != table.checks.defaults.get(column)
