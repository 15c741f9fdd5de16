"""Judge whether two sets of values under one key are versions of one row.

Many applications save by deleting rows and inserting them again, and then only the cells that differ have changed. But
some number their rows by position, or use an id again, and another device's edit must not land on the row that has the
id now. Two devices may also give one id to different rows, or store the same thing under an id from elsewhere.

The evidence is *identifying* values: text, blobs and large numbers such as times, that no other row is seen to have in
that column. Each one that is kept speaks for one row, and each that was taken from another row speaks against.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from meshnode.features.adoption.file.tables import Values, differing
from meshnode.features.adoption.sync import base_rows
from meshnode.features.adoption.sync.base_rows import BaseRow
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.store.sqlite.database import Tx

_SAMPLE_ROWS: Final = 64
_LARGE: Final = 1_000_000


class Likeness:
    """Compares with the given rows of the file, by key, and with a sample of its others."""

    def __init__(self, tx: Tx, table: BoundTable, rows: Iterable[tuple[bytes, BaseRow]]) -> None:
        self._table = table
        seen = dict([*base_rows.page(tx, table.no, b"", _SAMPLE_ROWS), *rows])
        views = (base.view for base in seen.values() if not base.hidden)
        self._counts = Counter((name, view.get(name)) for view in views for name in table.app.columns)

    def is_same_row(self, old: Values, new: Values) -> bool:
        """Return whether `new` continues `old`, one of the given rows. In doubt it does, unless the key is a count."""
        table, changed = self._table.app, differing(old, new, self._table.app.columns)
        kept = sum(self._identifies(name, old.get(name)) for name in table.columns if name not in changed)
        taken = sum(self._identifies(name, new.get(name)) for name in changed)
        referring = {name for each in table.references for name in each.columns}
        is_count = any(type(old[name]) is int for name in table.key_names if name not in referring)
        return not changed or kept > taken or (kept == taken and not is_count)

    def _identifies(self, column: str, value: Any) -> bool:
        is_rare = abs(value) >= _LARGE if isinstance(value, int | float) else bool(value)
        return is_rare and self._counts[column, value] == 1 and value != self._table.checks.defaults.get(column)
