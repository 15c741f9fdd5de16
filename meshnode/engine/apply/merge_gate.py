"""Decide which applied events are merged into their rows now, and which wait (protocol §4.6, §24.2).

Events are logged, acknowledged and relayed as usual. Only merging waits, so a row's state and its table always agree.
An event waits:

- while its changeset is incomplete, or it is part of the current rows that a catch-up is still sending;
- while its row would need the content of a large value that has not arrived;
- while it edits a row that has not arrived (`early_edits.py`);
- behind an older waiting event of its row, because it may have been computed from that one;
- while another event of its changeset waits, unless that one lacks a large value that is no longer expected.

Changesets do not delay adopted tables, whose checkout does the waiting. Nor do they delay this device's own events,
because its next write would claim to have seen them. Nor does any event wait for its changeset once more than
`WAITING_EVENTS` are waiting.

The gate lists each row's unmerged events, oldest first, with a count of how many are `ready`. It starts with all,
and only ever lowers the counts, until no rule above applies to a ready event. The rest are stored as waiting. A batch
usually lists only the rows that it writes. A *review* lists every row with a waiting event, and so can release whole
changesets.

Suppose that a transfer is one changeset of two events, T1 for Ann's account and T2 for Bob's. T1 arrives with E, a
later edit of Ann's account, and F, an edit of Cy's:

| Row | Events | Ready | Why                                              |
|-----|--------|-------|--------------------------------------------------|
| Ann | T1, E  | 0     | The changeset lacks T2, and E is behind T1       |
| Cy  | F      | 1     | Nothing connects it with the transfer            |

The batch with T2 completes the changeset. The gate then reviews the waiting events, finds no reason to delay any, and
yields T1 and E for Ann and T2 for Bob, which are merged in one transaction.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import islice
from typing import Final

import msgspec

from meshnode.engine.apply import early_edits
from meshnode.engine.apply.changesets import GIVE_UP_MS
from meshnode.engine.apply.parsed_events import ParsedEvents
from meshnode.engine.core.context import Context
from meshnode.limits import WAITING_EVENTS
from meshnode.merge.rows import merge_events
from meshnode.model.blobs import LargeValue
from meshnode.model.changeset import mark_of_rank, state_mark
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, Rank, hlc_of_rank
from meshnode.store.blobs import content, references, waiting_rows
from meshnode.store.blobs.content import Problem
from meshnode.store.log import changesets
from meshnode.store.log.changesets import Tally
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.pending_rows import RowId
from meshnode.wire.frames import Stage

type Ranked = list[tuple[Rank, Event]]

LARGE_ROWS_PER_STEP: Final = 2  # each has at least a megabyte to write; rows in a changeset are not counted
_ROWS_PER_READ: Final = 16  # released rows whose events are read together; each may have a megabyte
_REVIEW_RATIO: Final = 16  # a batch starts a review only if at most this many events wait per row or event it handles


class _Row(msgspec.Struct, gc=False):
    """A row's unmerged events, oldest first."""

    table: ReplicatedTable
    events: dict[Rank, int | None]  # each with the missing blob that it was found to wait for, if any
    arriving: dict[Rank, Event]
    stored: Collection[Rank]  # the events that are stored as waiting
    changesets: list[bytes | None] = []  # by event, the changeset that it must be merged with
    ready: int = 0  # this many of the first events may be merged
    checked: int = 0  # the value of `ready` at the last check that found no blob missing


class MergeGate:
    """Sorts one batch's events, together with the waiting events that they depend on or may release."""

    def __init__(
        self, context: Context, tx: Tx, positions: dict[bytes, int], *, local: bool = False, stage: Stage | None = None
    ) -> None:
        """`local` writes go ahead of waiting events, as if those had not arrived, so the writer can read them back."""
        self._context = context
        self._tx = tx
        self._positions = positions  # by event id; gains the log positions of the released events
        self._parsed = context.cache(ParsedEvents)
        self._local = local
        self._in_catch_up = stage is not None
        self._is_state = stage is Stage.STATE  # the batch has current rows of a catch-up
        self._rows: dict[RowId, _Row] = {}
        self._members: dict[bytes, list[tuple[_Row, int]]] = {}  # by changeset, each event's row and index there
        self._sees_all = False  # this is a review: every waiting event is in `_rows`
        self.has_more = False  # rows with large values were left for the next step

    def add(self, table: ReplicatedTable, events: Mapping[bytes, Ranked]) -> None:
        """Add a table's arriving events, by row key."""
        if self._is_state and self._newest_state and table.no not in self._tx.adopted:
            authors = {event.site for ranked in events.values() for _, event in ranked}
            if self._context.site not in authors:  # all must wait, so there is nothing to sort
                self._enqueue([(table.no, key, *each) for key, ranked in events.items() for each in ranked])
                return
        waiting = {} if self._local else waiting_rows.of_rows(self._tx, table.no, list(events))
        for key, ranked in events.items():
            arriving = dict(ranked)  # a replayed event may be waiting already
            unmerged = {**waiting.get(key, {}), **dict.fromkeys(arriving)}
            self._rows[RowId(table.no, key)] = _Row(table, unmerged, arriving, waiting.get(key, ()))

    def add_all_waiting(self) -> None:
        """Add the waiting events of all usable tables, so that any of them can be released."""
        self._sees_all = True
        self._context.pending.has_waiting_rows = False
        for entry in self._context.tables.registered(self._tx):
            if table := self._context.destination(self._tx, entry):
                for key, waiting in waiting_rows.of_rows(self._tx, table.no).items():
                    self._rows.setdefault(RowId(table.no, key), _Row(table, waiting, {}, stored=waiting))

    def admit(self, completed: Mapping[bytes, int]) -> Iterator[tuple[ReplicatedTable, bytes, Ranked]]:
        """Yield each row's events that are to be merged now, and store the others as waiting.

        `completed` has the changesets that need not wait any longer because of this batch, with their sizes.
        """
        waiting = waiting_rows.count_events(self._tx)
        is_full = waiting > WAITING_EVENTS and not self._local
        if not (self._sees_all or self._local) and (is_full or self._is_review_due(completed, waiting)):
            self.add_all_waiting()
        for row in self._rows.values():
            row.ready = len(row.events)
            if row.ready > 1:
                row.events = dict(sorted(row.events.items()))
        has_blobs = references.exist(self._tx)
        may_wait = has_blobs or not self._sees_all or changesets.exist(self._tx)
        if may_wait and not (is_full or self._local):
            self._note_changesets()
            self._delay(list(self._blocked_events(completed)))
        if has_blobs:
            self._delay_for_content()
        while not self._is_state and (early := self._early_edits()):
            self._delay(early)
            self._delay_for_content()
        self._update_queue(has_waiting=bool(waiting))
        ready = [(key, row) for (_, key), row in self._rows.items() if row.ready]
        for start in range(0, len(ready), _ROWS_PER_READ):
            yield from self._with_events(ready[start : start + _ROWS_PER_READ])

    def _is_review_due(self, completed: Mapping[bytes, int], waiting: int) -> bool:
        """Return whether to review now: this batch has completed a changeset, and the queue is not too long for it."""
        if not completed or (self._in_catch_up and self._newest_state):
            return False
        # Reviewing a long queue after every batch would take quadratic time. The peer's next watermarks review it.
        return waiting <= _REVIEW_RATIO * (len(self._rows) + sum(completed.values()))

    def _update_queue(self, *, has_waiting: bool) -> None:
        """Queue the arriving events that are delayed, and take the waiting ones that are ready off the queue."""
        tx, delayed, released, pending = self._tx, [], [], self._context.pending
        for at, row in self._rows.items():
            if self._local and has_waiting and waiting_rows.make_due(tx, at):
                pending.waiting_rows = True  # this write may have replaced the large value that the row waits for
            for index, rank in enumerate(row.events):
                if index >= row.ready:
                    pending.has_waiting_rows = True
                    if rank in row.arriving:
                        delayed.append((*at, rank, row.arriving[rank]))
                elif rank in row.stored:
                    released.append((*at, rank))
        waiting_rows.remove_events(tx, released)
        self._enqueue(delayed)

    def _enqueue(self, events: Sequence[tuple[int, bytes, Rank, Event]]) -> None:
        """Store events as waiting, given each one's table number, row key and rank."""
        waiting_rows.add(self._tx, [each[:3] for each in events])
        self._context.pending.has_waiting_rows |= bool(events)
        for _, _, rank, event in events:
            if position := self._positions.get(event.event_id):
                self._parsed.keep(rank, position, event)

    # --- Changesets

    def _note_changesets(self) -> None:
        for row in self._rows.values():
            for index, rank in enumerate(row.events):
                mark = None if self._is_exempt(row, rank) else mark_of_rank(rank)
                row.changesets.append(mark.changeset if mark else None)
                if mark:
                    self._members.setdefault(mark.changeset, []).append((row, index))

    def _blocked_events(self, completed: Collection[bytes]) -> Iterator[tuple[_Row, int]]:
        """Yield the row and index of the events that must wait, whatever becomes of the others."""
        # Outside a review, even a completed changeset waits, because its earlier events may not be in `_rows`.
        for changeset in {*self._awaited(self._members), *(() if self._sees_all else completed)}:
            yield from self._members.get(changeset, ())
        for at in early_edits.waiting_among(self._tx, self._rows):
            yield self._rows[at], 0
        # Nothing in an event says that it is among a catch-up's current rows. While those are arriving, an event counts
        # as one if it is no newer than the newest of them, and either waits already or comes in a catch-up.
        for row in self._rows.values():
            for index, rank in enumerate(row.events) if row.stored or self._in_catch_up else ():
                has_waited = rank not in row.arriving
                is_state = (has_waited or self._in_catch_up) and rank[:CLOCK_BYTES] <= self._newest_state
                if has_waited and row.changesets[index] and not self._sees_all:
                    # The rest of its changeset may not be in `_rows`, so only a review can release it. If it lacks a
                    # blob, ask for a review, since this batch may have overwritten that value.
                    self._context.pending.waiting_rows |= row.events[rank] is not None
                    yield row, index
                elif is_state and not self._is_exempt(row, rank):
                    yield row, index

    @cached_property
    def _newest_state(self) -> bytes:
        """The newest clock among the current rows that catch-ups are still sending, or empty bytes."""
        states = self._awaited(state_mark(site).changeset for site in self._context.membership.by_site)
        return max((tally.newest for tally in states.values()), default=b"")

    def _is_exempt(self, row: _Row, rank: Rank) -> bool:
        return row.table.no in self._tx.adopted or rank[SITE_OF_RANK] == self._context.site

    def _awaited(self, among: Iterable[bytes]) -> dict[bytes, Tally]:
        """Return the tallies of those changesets that are incomplete, and not too large to wait for."""
        tallies = changesets.incomplete(self._tx, among)
        return {changeset: tally for changeset, tally in tallies.items() if tally.seen <= WAITING_EVENTS}

    def _delay(self, events: list[tuple[_Row, int]]) -> None:
        """Let these events wait, and with them the later events of their rows and the rest of their changesets."""
        while events:
            row, index = events.pop()
            for changeset in row.changesets[index : row.ready]:
                if changeset:
                    events += self._members.pop(changeset, ())
            row.ready = min(row.ready, index)

    def _early_edits(self) -> list[tuple[_Row, int]]:
        """Return the first event of each row whose ready events would create only part of it.

        Suppose that an edit arrives without the row's insert, followed by a delete. Together they need no insert. But
        if the delete waits for its changeset, the edit must wait too, or it would appear as a partial row.
        """
        early = []
        for (table_no, key), row in self._rows.items():
            if 0 < row.ready < len(row.events):
                state = row_states.get(self._tx, table_no, key)
                if early_edits.missing_write(self._context, row.table, state, self._ready_events(key, row)):
                    early.append((row, 0))
        return early

    # --- Large values

    def _delay_for_content(self) -> None:
        """Delay the rows that would lack a large value, and their changesets while that value is still expected.

        A row that thereby has fewer ready events is checked again: they may need a large value that a delayed event
        would have overwritten.
        """
        tx = self._tx
        rows = {at: row for at, row in self._rows.items() if row.ready and references.of_row_exist(tx, *at)}
        large_rows = 0
        while unchecked := [(at, row) for at, row in rows.items() if row.ready not in (0, row.checked)]:
            for at, row in unchecked:
                ranks = list(row.events)[: row.ready]
                blob_no = self._known_blob(row, ranks)
                if blob_no is None and self._sees_all and not (row.arriving or any(row.changesets) or row.checked):
                    large_rows += 1
                    if large_rows > LARGE_ROWS_PER_STEP:
                        self.has_more, row.ready = True, 0
                        continue
                if blob_no is None and (blob_no := self._missing_blob(at.key, row)) is not None:
                    waiting_rows.add(tx, [(*at, rank) for rank in ranks], blob_no)
                if blob_no is None:
                    row.checked = row.ready
                elif self._is_expected(blob_no, ranks[0]):
                    self._delay([(row, 0)])
                else:
                    row.ready = 0

    @staticmethod
    def _known_blob(row: _Row, ranks: Iterable[Rank]) -> int | None:
        """Return the missing blob that exactly these events were found to need before, which saves loading them."""
        blobs = {row.events[rank] for rank in ranks}
        return blobs.pop() if len(blobs) == 1 else None

    def _missing_blob(self, key: bytes, row: _Row) -> int | None:
        """Return the number of a blob that the row would need after its ready events and the store lacks, or None.

        A blob that is not known yet is recorded as missing.
        """
        tx, table = self._tx, row.table
        writes = ((rank, each.columns and table.accepted(each.columns)) for rank, each in self._ready_events(key, row))
        for value in merge_events(row_states.get(tx, table.no, key), writes).values.values():
            if type(value) is LargeValue and not content.has(tx, value.blob):
                return content.expect(tx, value.blob)
        return None

    def _is_expected(self, blob_no: int, written: Rank) -> bool:
        """Return whether a blob is arriving, or so recent that a member which has it may soon connect again."""
        problem = content.problem_of(self._tx, blob_no)
        is_recent = self._context.env.wall_ms() - hlc_of_rank(written).physical <= GIVE_UP_MS
        return problem is Problem.NONE or (problem is Problem.UNAVAILABLE and is_recent)

    # --- Reading waiting events

    def _ready_events(self, key: bytes, row: _Row) -> Ranked:
        return next((ranked for _, _, ranked in self._with_events([(key, row)])), [])

    def _with_events(self, rows: Sequence[tuple[bytes, _Row]]) -> Iterator[tuple[ReplicatedTable, bytes, Ranked]]:
        """Yield these rows' ready events. Skip a waiting one that is gone, revoked or no longer fits the table."""
        keys = {rank: key for key, row in rows for rank in islice(row.events, row.ready) if rank not in row.arriving}
        logged, judge = self._parsed.take(self._tx, keys), self._context.membership.judge
        for key, row in rows:
            ranked = []
            for rank in islice(row.events, row.ready):
                if rank in row.arriving:
                    ranked.append((rank, row.arriving[rank]))
                elif rank in logged:
                    position, event = logged[rank]
                    self._positions[event.event_id] = position
                    if judge(event.site, event.hlc) is None and row.table.takes(event):
                        ranked.append((rank, event))
            if ranked:
                yield row.table, key, ranked
