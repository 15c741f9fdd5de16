"""Work out what a revert does to the cells with a merge rule, where it takes edits out instead of going back."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from meshnode.engine.conflicts import conflict_store
from meshnode.merge.differences import UnmergeableError
from meshnode.merge.edits import NOT_IN_LOG
from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.merge.inverses import InvertibleCell
from meshnode.merge.rows import RowState
from meshnode.model.ancestry import PREVIOUS_WRITE, UNKNOWN_WRITE, Ranges, reading
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import Status
from meshnode.model.event import Cell, Event
from meshnode.model.hlc import CLOCK_BYTES
from meshnode.review.history.table_history import Cutoff, PastRow, TableHistory, time_of
from meshnode.store.blobs import large_values
from meshnode.store.log import event_log


class CellReverts(NamedTuple):
    """The outcome for one row, by column."""

    undoes: dict[str, Ranges]  # the writes that a new value takes out
    values: dict[str, Cell]  # without those writes
    problems: dict[str, str]  # why that value is unknown, although other writes are merged with them


class MergedCells:
    """Reads the ancestry of one table's events. `_columns` are its columns with a merge rule."""

    def __init__(self, history: TableHistory) -> None:
        self._history = history
        self._columns = history.table.merged_columns

    def is_write_back(self, event: Event) -> bool:
        write = self._history.reader.write_of(event) if self._columns else None
        return write is not None and any(map(write.is_write_back, write.cells))

    def builds_on_revoked(self, event: Event) -> bool:
        """Return whether an event changed a value whose write is revoked, so that its old value is unknown."""
        claims = self._history.reader.claims(event.rank, event.ancestry) if self._columns else None
        parents = (clock for claim in (claims or {}).values() for clock in claim.parents or ())
        return any(map(self._history.membership.is_revoked, parents))

    def changed_after(self, state: RowState, at_ms: int) -> list[str]:
        """Return the columns with a rule that were written after a time."""
        return [name for name in self._columns if time_of(state.columns.get(name)) > at_ms]

    def revert(
        self, past: PastRow, state: RowState, cutoff: Cutoff, only: Callable[[bytes], bool] | None
    ) -> CellReverts:
        """Take the edits that a cutoff excludes out of a row's cells, or `only` those of one transaction."""
        found, history, key = CellReverts({}, {}, {}), self._history, past.key_bytes
        columns = self.changed_after(state, cutoff.at_ms)
        if not columns or not past.state.exists or cutoff.excludes(state.tombstone):
            return found
        heads = RowHeads(self._writes_since(key, cutoff.at_ms, columns))
        conflicts = [each for each in conflict_store.derived(history.tx, history.table.no, key) if each.watched]
        for name in columns:
            cell = InvertibleCell(heads, name, history.table.merge_rules[name], partial(large_values.load, history.tx))
            recent = [each for each in cell.writes.values() if cutoff._replace(site=None).excludes(each.rank)]
            default = None if 0 <= time_of(past.state.columns.get(name)) <= cutoff.at_ms else cell.written_default()
            edits = [each for each in recent if not each.is_write_back(name) and each is not default]
            if only is None:  # revoked writes never come back, so the inverses that removed them stay
                unwanted = [
                    each for each in edits if cutoff.excludes(each.rank) and not self._is_correction(each, name)
                ]
            else:
                unwanted = [each for each in edits if only(each.rank)]
            if only is not None and not unwanted:
                continue
            found.undoes[name] = undoes = cell.ranges_of(unwanted)
            # A device's edit that has lost for good is not in the value, and needs no undoing.
            may_lose = any(each.column == name and (only or each.status is Status.UNLISTED) for each in conflicts)
            try:
                winner = cell.writes.get(state.columns[name][:CLOCK_BYTES])
                if winner is None:
                    raise UnmergeableError(NOT_IN_LOG)
                if may_lose and any(each.rank not in winner.included(name) for each in unwanted):
                    raise UnmergeableError("it is in a conflict, or is still being merged")
                value, undone = cell.without(winner, undoes.__contains__, reading((cutoff.at_ms + 1, 0)))
                if only and not undone.bounds and all(map(cell.is_root, unwanted)):
                    continue  # a value that was set is no edit to take out, so the cell's values decide
                if not isinstance(value, LargeValue):
                    found.undoes[name] = undone
                    if value is not None or name in past.values:  # an unwritten cell goes back to its default
                        found.values[name] = value
            except UnmergeableError as error:
                # Otherwise the value of that time will do.
                if recent != unwanted and any(not cell.is_root(each) for each in recent):
                    found.problems[name] = str(error)
        return found

    def _is_correction(self, write: Write, column: str) -> bool:
        undoes, membership = write.undoes(column), self._history.membership
        return undoes is not None and any(map(membership.is_revoked, undoes.last_clocks(membership.by_site)))

    def _writes_since(self, key: bytes, at_ms: int, columns: list[str]) -> Iterator[Write]:
        """Yield a row's writes after a time, and earlier ones as far as their parents. Stop at a delete."""
        oldest_parent = UNKNOWN_WRITE
        for _, event in event_log.newest_of_row(self._history.tx, self._history.table.no, key, annotations=True):
            write, is_recent = self._history.reader.write_of(event), event.hlc.physical > at_ms
            if write.kind is Kind.DELETE or not (is_recent or write.rank >= oldest_parent):
                return
            claims = filter(None, (write.claim(name) for name in columns if is_recent and name in write.cells))
            parents = (clock for claim in claims for clock in claim.parents or () if clock != PREVIOUS_WRITE)
            oldest_parent = min([oldest_parent, *parents])
            yield write
