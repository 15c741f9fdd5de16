"""Give the bases of signed rows the clocks of their events, which are known only once those are in the log."""

from collections.abc import Mapping, Sequence, Set

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.store_rows import StoreRow, claim_order
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import CLOCK_BYTES, rank_bytes
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.pending_rows import RowId

type BaseChange = tuple[RowId, BaseRow | None, BaseRow | None]
"""A row, its stored base and its next one."""


class SignedRows:
    """The rows that are signed from now on, in this transaction.

    Events are written in batches, behind the rows that are being decided. So the bases of a page are *held* until the
    next page is read, and most are then stored once, with their clocks. The others are stored a second time at the end.
    """

    def __init__(self, workspace: Workspace) -> None:
        self.is_current: dict[RowId, bool] = {}  # whether each needs no checkout
        self._workspace = workspace
        self._earlier = rank_bytes(workspace.context.clock, b"\xff" * 16, b"")  # above the ranks of earlier events
        self._held: list[BaseChange] = []
        self._without_clocks: dict[RowId, None] = {}  # an ordered set
        self._columns: dict[RowId, Set[str]] = {}  # those that a held row's only event writes

    def expect(self, row: RowId, changes: Sequence[LocalChange]) -> None:
        """Note the changes that are being signed for a row."""
        if len(changes) == 1 and changes[0].columns:
            self._columns[row] = changes[0].columns.keys()

    def add(self, rows: Mapping[RowId, bool], bases: list[BaseChange]) -> None:
        """Take the rows of a page, whether each needs no checkout, and the bases that it has not stored."""
        self.is_current.update(rows)
        self._without_clocks.update(dict.fromkeys(rows))
        self._held = [(row, before, after) for row, before, after in bases if after]
        removed = [(row, before, after) for row, before, after in bases if not after]
        base_rows.replace_all(self._workspace.tx, removed)
        for row, _, _ in removed:
            del self._without_clocks[row]

    def store_held(self, *, is_all_merged: bool = False) -> None:
        """Store the held bases. Those whose events have been merged by now get their clocks."""
        tx, bases = self._workspace.tx, {row: after for row, _, after in self._held if after}
        for table_no, keys in pending_rows.by_table(bases).items():
            for key, (state, _) in row_states.load(tx, table_no, keys).items():
                row, clocks = RowId(table_no, key), self._new_clocks(state)
                if is_all_merged or (row in self._columns and clocks.keys() >= self._columns[row]):
                    self._set_clocks(row, bases[row], state, clocks)
                    del self._without_clocks[row]
        base_rows.replace_all(tx, self._held)
        self._held, self._columns = [], {}

    def finish(self) -> None:
        """Give all remaining bases their clocks, after the last event."""
        self.store_held(is_all_merged=True)
        tx = self._workspace.tx
        for table_no, keys in pending_rows.by_table(self._without_clocks).items():
            for chunk in row_states.chunks(keys):
                states, changes = row_states.load(tx, table_no, chunk), []
                for key, base in base_rows.load_deferred(tx, table_no, [*states]).items():
                    row, signed, (state, _) = RowId(table_no, key), replace(base), states[key]
                    self._set_clocks(row, signed, state, self._new_clocks(state))
                    changes.append((row, base, signed))
                base_rows.replace_all(tx, changes)

    def _new_clocks(self, state: RowState) -> dict[str, bytes]:
        """Return the clocks of a row's cells that this transaction has written."""
        site, earlier, ranks = self._workspace.context.site, self._earlier, state.columns.items()
        return {name: rank[:CLOCK_BYTES] for name, rank in ranks if rank > earlier and rank[SITE_OF_RANK] == site}

    def _set_clocks(self, row: RowId, base: BaseRow, state: RowState, new: dict[str, bytes]) -> None:
        """Record the new events in a base. One that needs no checkout also gets its `order`, as one would give it."""
        base.set_clocks(base.clocks | new if base.usual_clock or base.other_clocks else new)
        if self.is_current[row]:
            base.order = claim_order(self._workspace.tables[row.table_no], StoreRow(state, base.values, whole=True))
