"""The rows of an adopted table as they are exported, with the values that only the application's file has.

A cell without an event is null in the store, while the file may show a default, or the value from before a rename.
Importing that null would erase the value on every device.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from meshnode.api.views.common import RowView, Values
from meshnode.app_files.adoption.rows import base_of
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.model.conflict import same_value
from meshnode.model.event import Cell
from meshnode.model.tokens import without_internal
from meshnode.review.history.table_history import TableHistory
from meshnode.review.history.unwritten import UnwrittenCells
from meshnode.runtime.row_queries import row_view
from meshnode.store.tables import file_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import presentable


class AdoptedRows:
    def __init__(self, history: TableHistory) -> None:
        self._history = history
        self._unwritten = UnwrittenCells(history)

    def with_file_values(self, row: RowView, *, every_column: bool) -> RowView:
        """Return a row with its cleared cells filled in, and with `every_column` also those that were never written."""
        names = [*row.cleared, *(row.unmaterialized if every_column else ())]
        if not names or row.incomplete:  # no file shows an incomplete row
            return row
        written = {name: value for name, value in row.columns.items() if name not in names}
        # Start with what any file would show, such as defaults. This device's own file takes precedence.
        shown = self._unwritten.shown(written) | self._in_own_file(row)
        return replace(row, columns=row.columns | {name: presentable(shown.get(name)) for name in names})

    def without_unchanged(self, changes: Iterable[LocalChange]) -> Iterator[LocalChange]:
        """Yield the changes without the cells that have their exported value, and skip those with no cell left."""
        # The columns written so far, by key. A later row with that key must overwrite them, even with exported values.
        written = defaultdict[bytes, set[str]](set)
        versions = file_rows.last_valid_versions(self._history.tx, self._history.table.no)
        for change in changes:
            if not (rows := [each.as_in_file(versions) for each in self._history.rows.get_all(change.key)]):
                yield change
                continue
            (row, *hidden), cells = map(row_view, rows), change.columns or {}
            # A hidden row is exported under the id of the shown one, which it must not overwrite.
            if any(each.columns.keys() <= cells.keys() and not self._differing(each, cells) for each in hidden):
                continue
            names = written[rows[0].key_bytes]
            names |= self._differing(row, cells)
            if changed := {name: value for name, value in cells.items() if name in names}:
                # A partly deleted row is shown again only if every cell is written.
                yield change if row.incomplete else replace(change, columns=changed)

    def _differing(self, row: RowView, cells: Mapping[str, Cell]) -> set[str]:
        """Return the columns in which the cells differ from a row's export, including any that the table lacks."""
        exported = dict.fromkeys(row.unmaterialized) | self.with_file_values(row, every_column=True).columns
        return {name for name, value in cells.items() if name not in exported or not same_value(value, exported[name])}

    def _in_own_file(self, row: RowView) -> Values:
        """Return what this device's file has in the cells without an event, or nothing if it lacks this row version."""
        history = self._history
        stored = history.rows.get(row.key)
        if stored is None or without_internal(stored.columns) != row.columns:
            return {}  # a past version, or another row with its id
        base = base_of(history.tx, RowId(history.table.no, stored.key_bytes))
        if base is None:
            return {}
        values = base.mesh_row
        return {name: values.get(name) for name in (*stored.cleared, *stored.unmaterialized)}
