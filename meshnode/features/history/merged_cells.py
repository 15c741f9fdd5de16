"""Find the cells in which a merge rule has combined edits, so that one of them cannot be reverted alone."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from itertools import takewhile

from meshnode.features.history.table_history import Cutoff, PastRow, TableHistory, time_of
from meshnode.merge.heads import Write
from meshnode.merge.rows import RowState
from meshnode.model.ancestry import Periods
from meshnode.model.event import Event
from meshnode.store.log import schema_records
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables.row_heads import HeadReader


class MergedCells:
    """Reads the ancestry of one table's events. `_columns` are its columns with a merge rule."""

    def __init__(self, history: TableHistory) -> None:
        self._history = history
        self._columns = history.table.merged_columns

    def written_back(self, events: Iterable[Event]) -> set[str]:
        """Return the columns to which these events write the result of a merge."""
        writes = map(self._reader.write_of, events) if self._columns else ()
        return {name for write in writes for name in write.cells if _is_write_back(write, name)}

    def changed_after(self, state: RowState, at_ms: int) -> bool:
        """Return whether a cell with a rule was written after a time."""
        return any(time_of(state.columns.get(name)) > at_ms for name in self._columns)

    def are_inseparable(self, past: PastRow, cutoff: Cutoff) -> bool:
        """Return whether leaving out one device's events would keep one of its edits, or lose another device's."""
        # A cutoff without a site reverts the edits of all devices, so nothing has to be separated.
        if cutoff.site is None or not self._columns:
            return False
        events = self._history.events(past.key_bytes)
        since_delete = takewhile(lambda event: event.columns is not None or cutoff.excludes(event.rank), events)
        writes = [self._reader.write_of(event) for event in since_delete][::-1]
        return any(_is_inseparable([w for w in writes if name in w.cells], name, cutoff) for name in self._columns)

    @cached_property
    def _reader(self) -> HeadReader:
        tx = self._history.tx
        return HeadReader(tx, SiteNumbers(), self._history.table, Periods(schema_records.announcements(tx)))


def _is_write_back(write: Write, column: str) -> bool:
    return (claim := write.claim(column)) is not None and claim.is_write_back


def _is_inseparable(writes: list[Write], column: str, cutoff: Cutoff) -> bool:
    """Return whether resetting a merged cell to its last kept write would not undo exactly the excluded edits.

    For example, A adds 1 and then B adds 2. Reverting only A cannot use B's value, which includes A's 1.
    """
    kept = [each for each in writes if not cutoff.excludes(each.rank)]
    if not kept or not kept[-1].is_mergeable(column):
        return False
    edits = [each.rank for each in writes if not _is_write_back(each, column)]
    in_current, in_target = writes[-1].included(column), kept[-1].included(column)
    # Going back to that value would lose an edit that should stay.
    if any(rank in in_current and rank not in in_target for rank in edits if not cutoff.excludes(rank)):
        return True
    # The target is usable if some kept write has the same value and includes no undone edit, as after an earlier
    # revert.
    undone = list(filter(cutoff.excludes, edits))
    with_target_value = (each.included(column) for each in kept if each.agrees_with(kept[-1], column))
    return all(any(rank in included for rank in undone) for included in with_target_value)
