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
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import CLOCK_BYTES, Rank


class DroppedCell(NamedTuple):
    """The store's value in a column that the file no longer has."""

    column: str
    rank: Rank
    value: Any


def unseen(
    workspace: Workspace, table: BoundTable, stored: StoreRow, shown: Values, seen: Mapping[str, bytes]
) -> Iterator[DroppedCell]:
    """Yield the cells whose value is not in `shown` under either name. `seen` has the clocks of those shown earlier."""
    for column, renamed_to in _columns(workspace, table, stored).items():
        rank = stored.state.columns[column]
        is_seen = seen.get(column) == rank[:CLOCK_BYTES]
        # A device that wrote under the new name may have missed the rename, and so replaced the value unseen.
        replacement = stored.state.columns.get(renamed_to or "")
        if is_seen and (replacement is None or replacement[SITE_OF_RANK] == workspace.context.site):
            continue
        value = read_cell(workspace.tx, table, stored, column)
        if is_seen and value is None:  # replacing a null has lost no value
            continue
        if not any(name in shown and same_value(value, shown[name]) for name in (column, renamed_to or column)):
            yield DroppedCell(column, rank, value)


def seen_clocks(
    workspace: Workspace, table: BoundTable, stored: StoreRow, old: BaseRow | None, values: Values
) -> dict[str, bytes]:
    """Return the clock of the write that the file has seen in each dropped or renamed column, for the row's next base.

    `old` is the previous base, and the next has `values`.
    """
    columns = _columns(workspace, table, stored)
    if not columns:
        return {}
    clocks = {name: stored.state.columns[name][:CLOCK_BYTES] for name in columns}
    if old is None:  # a new row's values are no edits, and matter only if a rename will keep them
        seen = {name: clocks[name] for name, renamed_to in columns.items() if renamed_to is None}
    else:
        seen = old.seen_dropped
    # The file has also seen the values of the old base, unless that row was hidden.
    shown = values if old is None or old.hidden else {**old.values, **values}
    for cell in unseen(workspace, table, stored, shown, seen):
        del clocks[cell.column]
    return clocks


def _columns(workspace: Workspace, table: BoundTable, stored: StoreRow) -> dict[str, str | None]:
    """Map each of a row's written columns that the file no longer has to its new name, or None."""
    binding = workspace.bindings[table.no]
    # Both map new names to old ones. After an unchecked rename, it is unknown whether the values were converted too.
    renames = binding.unchecked_renames | binding.renamed
    former = dict.fromkeys(binding.once_dropped) | {old: new for new, old in renames.items()}
    return {old: new for old, new in former.items() if old in stored.state.columns and old not in table.app.columns}
