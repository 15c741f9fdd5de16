"""Complete the exported rows of an adopted table with the values that only the application's file has.

A cell without an event is null in the store, while the file may show a default, or the value from before a rename.
Importing that null would erase the value on every device.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from meshnode.api.views.common import RowView, Values
from meshnode.features.adoption.sync import base_rows
from meshnode.features.history.table_history import TableHistory
from meshnode.features.history.unwritten import UnwrittenCells
from meshnode.model.tokens import without_internal
from meshnode.store.tables.queries import presentable


def with_file_values(history: TableHistory, rows: Iterable[RowView], *, every_column: bool) -> Iterator[RowView]:
    """Yield the rows with their cleared cells filled in, and with `every_column` also those that were never written."""
    unwritten = UnwrittenCells(history)
    for row in rows:
        names = [*row.cleared, *(row.unmaterialized if every_column else ())]
        if not names or row.incomplete:  # no file shows an incomplete row
            yield row
            continue
        written = {name: value for name, value in row.columns.items() if name not in names}
        shown = unwritten.shown(written) | _in_own_file(history, row)
        yield replace(row, columns=row.columns | {name: presentable(shown.get(name)) for name in names})


def _in_own_file(history: TableHistory, row: RowView) -> Values:
    """Return what this device's file has in the cells that lack an event, or nothing if it lacks this row version."""
    stored = history.rows.get(row.key)
    if stored is None or without_internal(stored.columns) != row.columns:  # a past version, or another row with its id
        return {}
    base = base_rows.get(history.tx, (history.table.no, stored.key_bytes))
    if base is None:
        return {}
    values = base.mesh_row
    return {name: values.get(name) for name in (*stored.cleared, *stored.unmaterialized)}
