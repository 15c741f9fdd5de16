"""Summarize the steps of a revert."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from meshnode.api.interface import PAGE_BYTES, values_size
from meshnode.api.views.history import RevertedRow, RevertReport
from meshnode.features.history.revert_plan import RevertStep
from meshnode.features.history.revert_scope import RevertScope
from meshnode.features.history.row_history import changes_size
from meshnode.features.history.table_history import usable_tables
from meshnode.model.formatting import pluralize
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_family import RowFamily

_ROWS_SHOWN: Final = 100


class Orphans:
    """Finds the rows of adopted files that a revert would leave without their parent."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._family = RowFamily(tx)
        self._deleted: set[RowId] = set()
        self._new_parents: dict[RowId, list[RowId]] = {}

    def add(self, step: RevertStep) -> None:
        row = step.table_no, step.key_bytes
        if step.view.action == "delete":
            self._deleted.add(row)
        elif step.view.action == "update":
            self._new_parents[row] = [parent for _, parent in self._family.parents(row, step.cells)]

    def warnings(self) -> list[str]:
        names = usable_tables(self._tx)
        children = set(self._family.children(self._deleted)) - self._deleted
        # The revert may also move a child to another parent.
        orphans = (row for row in children if not self._deleted.isdisjoint(self._parents_after_revert(row)))
        counts = Counter(table_no for table_no, _ in orphans)
        return [
            f"this deletes the parent of {pluralize(count, 'row')} of {names[no]}: the foreign key then hides such a "
            "row, clears its reference or keeps the parent"
            for no, count in sorted(counts.items())
        ]

    def _parents_after_revert(self, row: RowId) -> list[RowId]:
        if row in self._new_parents:
            return self._new_parents[row]
        return [parent for _, parent in self._family.parents(row)]


class Tally:
    def __init__(self, scope: RevertScope) -> None:
        self._table, self._to_ms, self._position = scope.table, scope.to_ms, scope.position
        self._history_warnings: dict[str, None] = {}
        self._actions = Counter[str]()
        self._reasons = Counter[str]()
        self._rows: list[RevertedRow] = []
        self._room = PAGE_BYTES

    def add(self, row: RevertedRow) -> None:
        """Count one row, and keep it for the report unless the row limit or the byte budget (`_room`) is used up."""
        self._actions[row.action] += 1
        if row.reason:
            self._reasons[row.reason] += 1
        if len(self._rows) < _ROWS_SHOWN and self._room > 0:
            self._rows.append(row)
            self._room -= values_size(row.key) + changes_size(row.changes)

    def add_warnings(self, warnings: Iterable[str]) -> None:
        self._history_warnings.update(dict.fromkeys(warnings))

    def report(self, warnings: Sequence[str] = ()) -> RevertReport:
        skips = [f"skipping {pluralize(count, 'row')}: {reason}" for reason, count in self._reasons.items()]
        return RevertReport(
            table=self._table,
            to_ms=self._to_ms,
            restored=self._actions["restore"],
            updated=self._actions["update"],
            deleted=self._actions["delete"],
            skipped=self._actions["skip"],
            rows=self._rows,
            position=self._position,
            warnings=[*self._history_warnings, *skips, *warnings],
        )
