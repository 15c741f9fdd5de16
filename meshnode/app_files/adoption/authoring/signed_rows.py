"""Give the bases of signed rows the clocks of their events, which are known only once those are in the log."""

from collections.abc import Mapping

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.store_rows import StoreRow, claim_order
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import CLOCK_BYTES, rank_bytes
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.pending_rows import RowId

type BaseChange = tuple[RowId, BaseRow | None, BaseRow | None]
"""A row, its stored base and its next one."""


class SignedRows:
    """The rows that are signed from now on, in this transaction.

    Events are written in batches, behind the rows that are being decided. The bases of a page of new rows are therefore
    *held* for the length of another page, and then stored once, with their clocks. Others are stored a second time.
    """

    def __init__(self, workspace: Workspace) -> None:
        self.is_current: dict[RowId, bool] = {}  # whether each needs no checkout
        self._workspace = workspace
        self._earlier = rank_bytes(workspace.context.clock, b"\xff" * 16, b"")  # above the ranks of earlier events
        self._held: list[BaseChange] = []
        self._without_clocks: dict[RowId, None] = {}  # an ordered set

    def add(self, rows: Mapping[RowId, bool], held: list[BaseChange]) -> None:
        """Take the rows of a page, and whether each needs no checkout. Store the bases that were held until now."""
        self.store_held()
        self.is_current.update(rows)
        self._without_clocks.update(dict.fromkeys(rows))
        self._held = held

    def store_held(self) -> None:
        """Store the held bases. Those whose cells have all been merged by now get their clocks."""
        tx, held, self._held = self._workspace.tx, self._held, []
        keys = pending_rows.by_table(row for row, _, _ in held)
        states = {table_no: row_states.load(tx, table_no, each) for table_no, each in keys.items()}
        for row, _, base in held:
            state, _ = states[row.table_no].get(row.key, (None, None))
            key_names = self._workspace.tables[row.table_no].key_names
            if base and state and base.values.keys() <= {*state.columns, *key_names}:
                self._set_clocks(row, base, state)
                del self._without_clocks[row]
        base_rows.replace_all(tx, held)

    def finish(self) -> None:
        """Give all remaining bases their clocks, after the last event."""
        self.store_held()
        tx = self._workspace.tx
        for table_no, keys in pending_rows.by_table(self._without_clocks).items():
            for chunk in row_states.chunks(keys):
                states, changes = row_states.load(tx, table_no, chunk), []
                for key, base in base_rows.stream(tx, table_no, [key for key in chunk if key in states]):
                    self._set_clocks(RowId(table_no, key), signed := replace(base), states[key][0])
                    changes.append((RowId(table_no, key), base, signed))
                base_rows.replace_all(tx, changes)

    def _set_clocks(self, row: RowId, base: BaseRow, state: RowState) -> None:
        """Record the new events in a base. One that needs no checkout also gets its `order`, as one would give it."""
        site, earlier = self._workspace.context.site, self._earlier
        ranks = state.columns.items()
        own = {name: rank[:CLOCK_BYTES] for name, rank in ranks if rank > earlier and rank[SITE_OF_RANK] == site}
        base.set_clocks(base.clocks | own if base.usual_clock or base.other_clocks else own)
        if self.is_current[row]:
            base.order = claim_order(self._workspace.tables[row.table_no], StoreRow(state, base.values, whole=True))
