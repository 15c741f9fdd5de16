"""Tell whether a row that was deleted and inserted again under one key is still the same row.

Many applications save in that way, and then only the cells that differ have changed. But some number their rows by
position, or use an id again, and another device's edit must not land on the row that has the id now.

The evidence is *identifying* values: text, blobs and large numbers such as times, that no other row is seen to have in
that column. Each one that the row has kept speaks for it, and each that it has taken from another row speaks against.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from meshnode.features.adoption.file.tables import Values, differing
from meshnode.features.adoption.sync.bindings import BoundTable

SAMPLE_ROWS: Final = 64  # other rows that are compared, besides those that were deleted together
_LARGE: Final = 1_000_000


class Reinserts:
    """`rows` has what the file held of the deleted rows, and of a sample of the others."""

    def __init__(self, table: BoundTable, rows: Iterable[Values]) -> None:
        self._table = table
        self._counts = Counter((name, row.get(name)) for row in rows for name in table.app.columns)

    def is_same_row(self, old: Values, new: Values) -> bool:
        """In doubt, an integer id has gone to another row, and any other key has not. Either way nothing is lost."""
        table, changed = self._table, differing(old, new, self._table.app.columns)
        kept = sum(self._identifies(name, old.get(name)) for name in table.app.columns if name not in changed)
        taken = sum(self._identifies(name, new.get(name)) for name in changed)
        return not changed or kept > taken or (kept == taken and not table.is_numbered)

    def _identifies(self, column: str, value: Any) -> bool:
        is_rare = abs(value) >= _LARGE if isinstance(value, int | float) else bool(value)
        return is_rare and self._counts[column, value] == 1 and value != self._table.checks.defaults.get(column)
