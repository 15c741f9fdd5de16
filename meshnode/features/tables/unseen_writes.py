"""Keep what an edit overwrites without having seen it, as a conflict, where ancestry cannot show that.

The edit is signed after the writes that arrived since its base was read, so it would pass for a deliberate replacement.

Ancestry normally reveals the conflict. It cannot if one of the two writes was made without ancestry, as by an older
release, or if the overwritten event has left the log.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import NamedTuple

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.detection import ConflictDetector
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.engine.core.context import Context
from meshnode.model.conflict import Side, Status
from meshnode.model.hlc import Rank
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.value_lookup import lookup_values


class _Unseen(NamedTuple):
    table: queries.Table
    key: bytes
    column: str | None  # None for a delete
    side: Side


class UnseenWrites:
    """Collects the unseen writes before a transaction's events are signed, and records them afterwards."""

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context = context
        self._tx = tx
        self._found: list[_Unseen] = []

    def add_cells(
        self, table: queries.Table, stored: queries.StoredRow, columns: Iterable[str], known: Container[str]
    ) -> None:
        """Add the current values of these cells, and those in their open conflicts, which the edit would end.

        The caller has itself written the current values of the `known` cells.
        """
        key = stored.key_bytes
        conflicts = conflict_store.watched(self._tx, table.destination.no, stored.key_bytes)
        for name in columns:
            rank = stored.state.columns[name]
            # The other device's side of each conflict. One that is `derived` from ancestry needs no copy.
            sides = [
                conflict.theirs
                for conflict in conflicts
                if conflict.column == name and conflict.status is Status.OPEN and not conflict.derived
            ]
            if name not in known and stored.row is not None:
                logged = lookup_values(self._tx, self._context.sites, {name: rank})
                sides.append(Side(rank, logged.get(name, stored.row.columns[name])))
            self._found += [_Unseen(table, key, name, side) for side in sides if self._needs_record(side.rank)]

    def add_delete(self, table: queries.Table, stored: queries.StoredRow) -> None:
        """Add another device's delete of the row, which arrived after the caller had read it."""
        assert stored.state.tombstone is not None
        if self._needs_record(stored.state.tombstone):
            self._found.append(_Unseen(table, stored.key_bytes, None, Side(stored.state.tombstone, None)))

    def _needs_record(self, rank: Rank) -> bool:
        """Return whether a conflict with this write must be recorded here, because ancestry will not reveal it."""
        return not derives_conflict_with(self._context, self._tx, rank)

    def record(self) -> None:
        """Record a conflict between each collected write and the one that has replaced it."""
        if not self._found:
            return
        detector = ConflictDetector(self._context, self._tx, local=True)
        for table, key, column, theirs in self._found:  # `column` is None if their write is a delete
            state = row_states.get(self._tx, table.destination.no, key)
            if state is None:
                continue
            rank = state.upsert if column is None else state.columns.get(column)  # of the write that replaced it
            if rank is not None:
                written = {name: each for name, each in state.columns.items() if each == rank}
                values = lookup_values(self._tx, self._context.sites, written)
                ours = Side(rank, values if column is None else values[column])
                detector.add_known(
                    self._context.tables.numbered(self._tx, table.destination.no), key, column, ours, theirs
                )
        detector.finish()
