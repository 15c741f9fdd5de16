"""Track which writes a file has seen in the columns that a migration has dropped or renamed.

Devices on an older version keep editing those columns. The file cannot show such an edit, so its delete of the row must
conflict with it. The base has no values in those columns, and keeps the clock of each write that it had instead.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from meshnode.features.adoption.file.tables import Values, same_value
from meshnode.features.adoption.sync.base_rows import BaseRow
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.store_rows import StoreRow, read_cell
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.hlc import CLOCK_BYTES, Rank


class DroppedCell(NamedTuple):
    """The store's value in a column that the file no longer has."""

    column: str
    rank: Rank
    value: Any


def unseen(
    workspace: Workspace, table: BoundTable, stored: StoreRow, shown: Values, seen: Mapping[str, bytes]
) -> Iterator[DroppedCell]:
    """Yield the cells whose value is not in `shown` under either name, and whose clock is not in `seen`."""
    for column, renamed_to in _columns(workspace, table, stored).items():
        rank = stored.state.columns[column]
        if seen.get(column) == rank[:CLOCK_BYTES]:
            continue
        value = read_cell(workspace.tx, table, stored, column)
        if not any(name in shown and same_value(value, shown[name]) for name in (column, renamed_to or column)):
            yield DroppedCell(column, rank, value)


def seen_clocks(
    workspace: Workspace, table: BoundTable, stored: StoreRow, old: BaseRow | None, values: Values
) -> dict[str, bytes]:
    """Return `seen_dropped` for the base that follows `old` and has these values."""
    clocks = {name: stored.state.columns[name][:CLOCK_BYTES] for name in _columns(workspace, table, stored)}
    if clocks and old is not None:  # the values with which a row first arrives are no edits to it
        for cell in unseen(workspace, table, stored, {**old.values, **values}, old.seen_dropped):
            del clocks[cell.column]
    return clocks


def _columns(workspace: Workspace, table: BoundTable, stored: StoreRow) -> dict[str, str | None]:
    """Map each of a row's written columns that the file no longer has to its new name, or None."""
    binding = workspace.bindings[table.no]
    former = dict.fromkeys(binding.once_dropped) | {old: new for new, old in binding.renamed.items()}
    return {old: new for old, new in former.items() if old in stored.state.columns and old not in table.app.columns}
