"""Keep the loser when an arriving event meets a write of this device, and one of them has no ancestry (protocol §5.9).

Such events were signed before their author began a period. Two writes *meet* if they are neighbors in a cell's history.
If they have different values, or one is a delete, the conflict is stored:

| The arriving event | Conflict                     | Because                                                |
|--------------------|------------------------------|--------------------------------------------------------|
| Loses              | Certain                      | This device had not seen it                            |
| Wins               | Possible, if it lacks claims | Nothing shows that its author had seen the other write |

A winner with claims does not name a write without them. Its author finds that conflict, by the first rule.

Only the two authors compare their writes, so a device that replays an old log lists nothing.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

from meshnode.engine.conflicts import stored_conflicts
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.merge.heads import KEY_ONLY, Kind, RowHeads, Write
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK, Side
from meshnode.model.event import Event
from meshnode.model.hlc import LAST, Rank
from meshnode.store.log import event_log, removed_ranges, watermarks
from meshnode.store.log.own_events import ReturnedPositions
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import HeadReader


class _Meeting(NamedTuple):
    """Two writes to one column. The winner is its author's latest there."""

    column: str
    loser: Write
    winner: Write


class Arrivals:
    """Compares the events that have arrived for one table with this device's writes.

    `just_logged` has the IDs of the events in the current batch. The others had to wait for their merge.
    """

    def __init__(self, context: Context, tx: Tx, table: ReplicatedTable, just_logged: Container[bytes]) -> None:
        self._context = context
        self._tx = tx
        self._table = table
        self._just_logged = just_logged
        self._periods = periods(context, tx)
        self._reader = HeadReader(tx, context.sites, table, self._periods)
        own_period = self._periods.latest.get(context.site)
        self._own_start = own_period.after if own_period else LAST  # this device's later writes all have ancestry
        self._sites_to_trim: set[int] = set()

    def compare(self, events: Mapping[bytes, Sequence[tuple[Rank, Event]]], before: row_states.Loaded) -> None:
        """Store the conflicts of rows that have new events. `before` has the rows' earlier states."""
        context, tx = self._context, self._tx
        if context.newest.get(tx, context.sites.number(tx, context.site)) is None:
            return  # this device has written nothing
        for key, (state, _) in before.items():
            arrived = {rank for rank, event in events[key] if self._may_conflict(event) and not self._is_repeat(event)}
            if not arrived or not self._may_meet_own_write(state, arrived):
                continue
            try:
                self._compare_row(key, state, arrived, batch=dict(events[key]))
            except (CorruptStateError, EnvelopeError) as error:  # must not block the events
                context.record_notice(tx, "unreadable-state", None, str(error), table=self._table.text)
        stored_conflicts.trim(context, tx, self._sites_to_trim)

    def _may_conflict(self, event: Event) -> bool:
        """Return whether another device's event may lack ancestry, or lose to a write of this device that does."""
        is_old = event.hlc <= self._own_start or self._periods.start(event.rank) is None
        return is_old and event.site != self._context.site

    def _is_repeat(self, event: Event) -> bool:
        """Return whether an event was here before and has been compacted since, as its author's watermark shows."""
        if event.event_id not in self._just_logged:
            return False
        group = watermarks.load(self._tx, self._context.sites.number(self._tx, event.site), self._table.no)
        return group is not None and event.hlc <= group.applied and removed_ranges.any_recorded(self._tx)

    def _may_meet_own_write(self, state: RowState, arrived: set[Rank]) -> bool:
        """Return whether the row's history must be read. Events that arrive in order meet only its winners."""
        winners = state.ranks()
        return any(rank[SITE_OF_RANK] == self._context.site or rank > min(arrived) for rank in winners)

    def _compare_row(self, key: bytes, state: RowState, arrived: set[Rank], batch: Container[Rank]) -> None:
        """Store a conflict for each cell with two values, and one for each delete with the edits that it meets."""
        row, heads = RowId(self._table.no, key), self._reader.of_history(key, state)
        against_delete: dict[tuple[Write, bytes], list[_Meeting]] = {}  # by the delete, and the author of the edits
        for meeting in self._meetings(heads, arrived, batch):
            column, loser, winner = meeting
            deletes = [each for each in (loser, winner) if each.kind is Kind.DELETE]
            if len(deletes) == 1:
                editor = winner.site if deletes[0] is loser else loser.site
                against_delete.setdefault((deletes[0], editor), []).append(meeting)
            elif not deletes and not loser.adds_nothing_to(winner, column):
                sides = (Side(each.rank, each.cells[column]) for each in (loser, winner))
                self._record(row, column, *sides, meetings=[meeting])
        for (delete, _), meetings in against_delete.items():
            self._record(row, None, _edited_row(meetings, delete), Side(delete.rank, None), meetings=meetings)

    def _meetings(self, heads: RowHeads, arrived: set[Rank], batch: Container[Rank]) -> Iterator[_Meeting]:
        """Yield the pairs that the table above describes, except where the loser's author has written again."""
        listed = {*self._table.listed_columns, KEY_ONLY}
        for column in sorted(listed.intersection(heads.columns)):
            writes = [each for each in heads.history(column) if _sets(each, column)]
            latest = {each.site: each for each in reversed(writes)}
            for later, earlier in pairwise(writes):
                if latest[earlier.site] is not earlier or not (later.is_logged and earlier.is_logged):
                    continue
                if earlier.rank in arrived:
                    own, lacks_ancestry = later, earlier.claims is None or later.claims is None
                else:
                    own, lacks_ancestry = earlier, later.rank in arrived and later.claims is None
                if lacks_ancestry and own.rank not in batch and self._was_written_here(own):
                    yield _Meeting(column, earlier, latest[later.site])

    def _was_written_here(self, write: Write) -> bool:
        """Return whether this device signed a write. After a restore, its old ones return as part of an old log."""
        if write.site != self._context.site:
            return False
        positions = event_log.positions_of(self._tx, [write.rank])
        return write.claims is not None or not any(each in self._returned for each in positions)

    @cached_property
    def _returned(self) -> ReturnedPositions:
        return ReturnedPositions(self._tx)

    def _record(self, row: RowId, column: str | None, one: Side, other: Side, *, meetings: list[_Meeting]) -> None:
        own = self._context.site
        ours, theirs = (one, other) if one.site == own else (other, one)
        certain = any(each.winner.site == own for each in meetings)
        self._sites_to_trim.add(
            stored_conflicts.record(self._context, self._tx, row, column, ours, theirs, certain=certain)
        )


def _sets(write: Write, column: str) -> bool:
    """Return whether a write deletes the row or gives the column a value. Internal cells alone are no value."""
    if write.kind is Kind.UPSERT:
        return column in write.cells and not (column == KEY_ONLY and write.payload)
    return write.kind is Kind.DELETE


def _edited_row(meetings: Sequence[_Meeting], delete: Write) -> Side:
    """Return the side of a conflict with a delete that has the edits."""
    edits = {each.column: each.winner if each.loser is delete else each.loser for each in meetings}
    newest = max(each.rank for each in edits.values())
    edits.pop(KEY_ONLY, None)
    values = {name: each.cells[name] for name, each in edits.items()}
    return Side(newest, values, cells={name: each.rank for name, each in edits.items()})
