"""One row's captured change on its way to events, and what has been decided about it."""

from collections.abc import Callable

import msgspec

from meshnode.app_files.adoption.authoring.comparison import Comparison
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.store.tables.pending_rows import RowId


class Decision(msgspec.Struct):
    base: BaseRow | None  # the row's next base, or None if it has left the file
    changes: list[LocalChange] = []
    comparison: Comparison | None = None  # if the store has the row
    postponed: list[str] = []  # the columns to compare after a migration or a download
    uncertain: list[str] = []  # the `sum` columns that an insert or a migration set, and that may hold an increment
    parent_cells: Values = {}  # the file's reference cells, if the row has conflicts
    lacks_content: bool = False  # some of the change is decided once a large value has arrived
    is_current: bool = False  # no checkout is needed, unless another row wants one of its unique values


class CapturedChange:
    """What the steps of `row_changes.decide` share. `stored` is the store's row, and `at_ms` the time of the write."""

    def __init__(
        self,
        workspace: Workspace,
        row: RowId,
        base: BaseRow,
        stored: StoreRow | None,
        at_ms: int,
        find_duplicates: Callable[[RowId], list[tuple[bytes, BaseRow]]],
    ) -> None:
        self._find_duplicates = find_duplicates
        self.workspace = workspace
        self.table = workspace.tables[row.table_no]
        self.row = row
        self.base = base
        self.stored = stored
        self.at_ms = at_ms
        self.decision = Decision(None, comparison=Comparison(workspace, row, base, stored, at_ms) if stored else None)

    @property
    def comparison(self) -> Comparison:
        assert self.decision.comparison is not None
        return self.decision.comparison

    def duplicates(self) -> list[tuple[bytes, BaseRow]]:
        """Return the hidden rows that this one stands for. They get its writes, so that they stay one row."""
        return self._find_duplicates(self.row)

    def can_carry(self, column: str, value: object) -> bool:
        """Return whether an event can carry a value. `unsynced_rows` reports those that it cannot."""
        return not limits.value_problem(value, column, len(self.row.key))
