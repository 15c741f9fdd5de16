"""Work out which blobs a row needs, as opposed to those that only its history refers to."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import OpenPair
from meshnode.merge.rows import fold
from meshnode.model.blobs import Blob, blob_of, reference_in
from meshnode.store.blobs import references, waiting_rows
from meshnode.store.blobs.content import StoredBlob
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_values, waiting_events
from meshnode.store.tables.whole_rows import undeleted


class RowNeeds:
    """The needs of the rows in one snapshot. Each row is read once."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._sites = SiteNumbers()
        self._values: dict[RowId, set[Blob]] = {}

    def includes(self, stored: StoredBlob) -> bool:
        """Return whether a missing blob is a row's current value, a waiting value, or part of an open conflict."""
        if waiting_rows.wait_for(self._tx, stored.no):
            return True
        return any(
            stored.blob in self.of_conflicts.get(row, ()) or stored.blob in self._of_values(row)
            for row in references.rows(self._tx, stored.no)
        )

    @cached_property
    def of_conflicts(self) -> dict[RowId, set[Blob]]:
        """The blobs that resolving a row's open conflicts may write, for the rows that lack any content."""
        found: dict[RowId, set[Blob]] = {}
        for pair in conflict_store.open_with_blobs(self._tx, missing=True):
            found.setdefault((pair.table_no, pair.key_bytes), set()).update(_blobs_in(self._choices(pair)))
        return found

    def _choices(self, pair: OpenPair) -> list[object]:
        """Return both sides' values. Choosing a write over a delete also restores the rest of the row."""
        tx, sites = self._tx, self._sites
        if pair.column is not None:
            return [value for rank in pair.ranks for value in lookup_values(tx, sites, {pair.column: rank}).values()]
        events = [event for _, event in event_log.of_row(tx, pair.table_no, pair.key_bytes)]
        written = [value for event in events if event.rank in pair.ranks for value in (event.columns or {}).values()]
        return [*written, *undeleted(events).values()]

    def _of_values(self, row: RowId) -> set[Blob]:
        """Return the blobs of a row's current and waiting values.

        A local write does not rule out a waiting value, because the two conflict once the row is merged.
        """
        if row not in self._values:
            tx, sites = self._tx, self._sites
            state = row_states.get(tx, *row)
            current = lookup_values(tx, sites, state.columns if state else {})
            events = waiting_events(tx, sites, *row)
            waiting = fold(None, ((event.rank, event.columns) for event in events)).values
            self._values[row] = _blobs_in([*current.values(), *waiting.values()])
        return self._values[row]


def _blobs_in(values: Iterable[object]) -> set[Blob]:
    return {blob_of(found) for found in map(reference_in, values) if found is not None}
