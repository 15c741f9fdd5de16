"""Find the values that were deleted before a reader was admitted. The reader gets only the delete (protocol §8.14)."""

from meshnode.model.event import Event
from meshnode.model.hlc import Hlc, Rank, hlc_of_rank
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.tables import row_states


class EarlierDeletes:
    """The deletes dated up to `admitted_at`, within one transaction."""

    def __init__(self, tx: Tx, admitted_at: Hlc) -> None:
        self._tx = tx
        self._admitted_at = admitted_at
        self._by_row: dict[tuple[int, bytes], Rank] = {}

    def erases(self, table_no: int, event: Event) -> bool:
        """Return whether an event has values, and one of these deletes outranks it."""
        if not event.columns or event.hlc > self._admitted_at:
            return False
        return event.rank < self.last(table_no, event.key_bytes)

    def last(self, table_no: int, key: bytes) -> Rank:
        """Return the rank of the last of these deletes in a row, or empty bytes."""
        if (table_no, key) not in self._by_row:
            self._by_row[table_no, key] = self._find_last(table_no, key)
        return self._by_row[table_no, key]

    def _find_last(self, table_no: int, key: bytes) -> Rank:
        # The merge state usually tells, which saves reading the row's history.
        state = row_states.get(self._tx, table_no, key)
        if state is not None and self._is_merged(table_no, key):
            if state.tombstone is None:
                return b""
            if hlc_of_rank(state.tombstone) <= self._admitted_at:
                return state.tombstone
        for _, event in event_log.newest_of_row(self._tx, table_no, key, up_to=self._admitted_at):
            if event.columns is None:
                return event.rank
        return b""

    def _is_merged(self, table_no: int, key: bytes) -> bool:
        held = fetch_cached(self._tx, "SELECT 1 FROM meshnode_held WHERE table_no = ? AND events > 0", (table_no,))
        return not (held or waiting_rows.ranks(self._tx, table_no, key))
