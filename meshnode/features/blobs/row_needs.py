"""Work out which blobs a row needs, as opposed to those that only its history refers to."""

from __future__ import annotations

from functools import cached_property

from meshnode.merge.rows import merge_events
from meshnode.model.blobs import Blob, blobs_in
from meshnode.store.blobs import references, waiting_rows
from meshnode.store.blobs.content import StoredBlob
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import row_states
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_values, waiting_events


class RowNeeds:
    """The needs of the rows in one snapshot. Each row is read once."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._sites = SiteNumbers()
        self._conflicts = ConflictNeeds(tx)
        self._values: dict[RowId, set[Blob]] = {}

    def includes(self, stored: StoredBlob) -> bool:
        """Return whether a missing blob is a row's current value, a waiting value, or part of an open conflict."""
        return self.is_row_value(stored) or any(
            stored.blob in self._conflicts.blobs(row) for row in references.rows(self._tx, stored.no)
        )

    def is_row_value(self, stored: StoredBlob) -> bool:
        """Return whether a missing blob is a row's current or waiting value."""
        return waiting_rows.wait_for(self._tx, stored.no) or any(
            stored.blob in self._blobs_of_values(row) for row in references.rows(self._tx, stored.no)
        )

    @cached_property
    def of_conflicts(self) -> dict[RowId, set[Blob]]:
        """The blobs that resolving a row's open conflicts may write, for the rows that lack any content."""
        rows = (row for row in self._conflicts.open_rows() if references.of_row_exist(self._tx, *row, missing=True))
        return {row: self._conflicts.blobs(row) for row in rows}

    def _blobs_of_values(self, row: RowId) -> set[Blob]:
        """Return the blobs of a row's current and waiting values.

        A local write does not rule out a waiting value, because the two conflict once the row is merged.
        """
        if row not in self._values:
            tx, sites = self._tx, self._sites
            state = row_states.get(tx, *row)
            current = lookup_values(tx, sites, state.columns if state else {})
            events = waiting_events(tx, sites, *row)
            waiting = merge_events(None, ((event.rank, event.columns) for event in events)).values
            self._values[row] = blobs_in([*current.values(), *waiting.values()])
        return self._values[row]
