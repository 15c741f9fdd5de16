"""Send a peer that is far behind the current rows first, and then their history (protocol §25).

Like live events, the current state goes ahead of the cursors without moving them. The stream then reads the log in
order as usual, and only skips what went ahead on this connection, or history that the peer declined.

=======  ===============  ======================================================  ============
stage    property         work                                                    last frame
=======  ===============  ======================================================  ============
state    `sends_state`    find the events of the current rows, and send them      `STATE_SENT`
history  `sends_history`  send the log in order                                   `CAUGHT_UP`
=======  ===============  ======================================================  ============

The progress exists three times. The stored `Sending` counts acknowledged frames, so a catch-up resumes after a
disconnect. `CatchUp._progress` adds the frames in flight, to decide what to stage next. `_Plan` holds the positions
that went ahead, in memory only: without it, the stream sends them again.

Leaving out history is the one step that loses information. It waits until the peer has acknowledged the state, and is
given up if the peer rejected or dropped any of it, or if no history cut can be signed to say what is missing.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, islice
from typing import Final

from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.engine.members.history_cuts import announce_cut
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.limits import CATCH_UP_ADOPTED_ROWS, CATCH_UP_BACKLOG
from meshnode.merge.covering_set import CoveringSet
from meshnode.merge.rows import RowState
from meshnode.model.changeset import mark_of, mark_of_rank, state_mark
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import ZERO, Hlc, Rank
from meshnode.store.blobs import waiting_rows
from meshnode.store.delivery import catch_ups, offers, outbound_stream, resend_queue
from meshnode.store.delivery.backlog import count_undelivered
from meshnode.store.delivery.catch_ups import Sending
from meshnode.store.delivery.outbound_stream import Items, Outbound, StagedRow, Stream
from meshnode.store.log import changesets, event_counts, event_log, gaps, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_heads, row_states
from meshnode.store.tables.affinity import acceptance
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.whole_rows import is_whole
from meshnode.wire.frames import Phase, Stage
from meshnode.wire.stream_state import Settlement

HISTORY_SHARE: Final = 4  # a catch-up pays off if one in this many events of the backlog may be history
ROWS_PER_EVENT: Final = 16  # reading this many row states costs about as much as delivering one event

_CATCH_UP_FRAMES: Final = (outbound_stream.AHEAD, outbound_stream.STATE_SENT, outbound_stream.CAUGHT_UP)
GATHER_ROWS: Final = 4096  # rows read per transaction
_NOT_ZERO: Final = re.compile(rb"[^\0]")


class _Plan:
    """What one connection sends ahead. Losing it only repeats events."""

    def __init__(self) -> None:
        self.is_active = False
        self.scan: StateScan | None = None
        self.examined_to = 0  # the scan's positions up to here were staged, or dropped from it
        self.left = 0  # how many remain
        self.cut: set[int] = set()  # the tables for which a history cut was signed


class CatchUpPlans(Cache):
    def __init__(self) -> None:
        self.by_stream: dict[tuple[int, str], _Plan] = {}

    def forget(self, stream: Stream) -> None:
        """Drop a stream's plan, because its connection or its epoch has changed."""
        self.by_stream.pop(stream.key, None)


def settle(tx: Tx, stream: Stream, row: StagedRow, ack: Settlement) -> None:
    """Store the progress that an ack confirms."""
    progress = catch_ups.sending(tx, stream.peer) if row.items.kind in _CATCH_UP_FRAMES else None
    if progress is None:
        return
    if ack.rejected or ack.dropped:
        progress = replace(progress, refused=True)  # the peer's state is incomplete, so no history may be left out
    catch_ups.save_sending(tx, stream.peer, _progress_after(progress, row.items))


def _progress_after(progress: Sending | None, items: Items) -> Sending | None:
    """Return the progress once the frame with `items` is acknowledged, or None if no catch-up is running then."""
    if progress is None or items.kind == outbound_stream.CAUGHT_UP:
        return None
    if items.kind == outbound_stream.STATE_SENT:
        return replace(progress, state_sent=True)
    if items.kind == outbound_stream.AHEAD and items.positions:  # a batch of current state
        return replace(progress, sent_to=items.positions[-1], sent=progress.sent + len(items.positions))
    return progress


class CatchUp:
    """One stream's catch-up, if it has any, within one transaction. `at` has the cursors after the staged frames."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        stream: Stream,
        offered: PeerFilter,
        linked: frozenset[bytes] | None,
        at: Outbound,
        staged: Sequence[StagedRow],
    ) -> None:
        self._context = context
        self._tx = tx
        self._stream = stream
        self._peer_filter = offered  # the peer's scope and features
        self._linked = linked or frozenset()  # the sites that the peer is connected to
        self._outbound = at
        self._cursors = at.cursors
        plans = context.cache(CatchUpPlans).by_stream
        if stream.key not in plans:
            plans[stream.key] = self._make_plan(may_begin=all(row.items.kind not in _CATCH_UP_FRAMES for row in staged))
        self._plan = plans[stream.key]
        self._progress = catch_ups.sending(tx, stream.peer) if self._plan.is_active else None
        self._plan.is_active = self._progress is not None
        self._is_state_acknowledged = self._progress is not None and self._progress.state_sent
        for row in staged:
            self.note_staged(row.items)
        # A peer with an open request may have dropped events, and its answer relies on the stream to send the rest.
        self._may_skip = self._progress is not None and not resend_queue.answers(tx, stream, 1)

    def note_staged(self, items: Items) -> None:
        self._progress = _progress_after(self._progress, items)

    @property
    def is_running(self) -> bool:
        return self._progress is not None

    # --- Beginning

    def _make_plan(self, *, may_begin: bool) -> _Plan:
        """Decide whether to begin, continue or abandon a catch-up, and store the decision.

        `may_begin` is False while frames of an earlier catch-up are in flight.
        """
        plan = _Plan()
        tx = self._tx
        peer = self._stream.peer
        progress = catch_ups.sending(tx, peer)
        is_sending_state = progress is not None and not progress.state_sent
        may_begin = may_begin and not (is_sending_state or self._has_partial_state())
        if may_begin and self._is_worthwhile(progress.last if progress else 0):
            start = self._lower_cursor
            omits = not self._peer_filter.history  # the peer has declined history
            if progress is None:
                progress = Sending(start, start, omits=omits)
            else:
                # The peer fell far behind again during the history, so send it the current rows once more.
                progress = replace(progress, sent=0, state_sent=False, omits=omits and progress.omits)
            catch_ups.save_sending(tx, peer, progress)
        plan.is_active = progress is not None
        return plan

    @property
    def _lower_cursor(self) -> int:
        """The log position up to which the stream has passed both this site's events and relayed ones."""
        return min(self._cursors)

    def _has_partial_state(self) -> bool:
        """Return whether this node awaits a third member's current rows, or the insert of a row that has an edit.

        A peer treats the state that it is sent as complete, so it would show those rows in part.
        """
        if changesets.exist(self._tx, changesets.MISSING_WRITE):
            return True
        others = self._context.membership.by_site.keys() - {self._stream.peer}
        return bool(changesets.incomplete(self._tx, (state_mark(site).changeset for site in others)))

    def _has_incomplete_changeset(self) -> bool:
        """Return whether any changeset is incomplete here, apart from the peer's own, which it has whole."""
        return any(not changeset.startswith(self._stream.peer) for changeset in changesets.incomplete(self._tx))

    def _is_worthwhile(self, state_sent_to: int) -> bool:
        """Return whether the backlog is long, and may hold enough history to justify reading every row's state.

        `state_sent_to` is the log position as of which a running catch-up has already sent the rows, or 0.
        """
        tx, context = self._tx, self._context
        backlog_bound = context.next_position - 1 - max(self._lower_cursor, state_sent_to)
        if backlog_bound <= CATCH_UP_BACKLOG:  # saves the exact count
            return False
        in_scope = self._peer_filter.scope.contains
        backlog, _ = count_undelivered(tx, self._stream, self._outbound, in_scope, context.env.wall_ms(), self._linked)
        if backlog <= CATCH_UP_BACKLOG:
            return False
        rows = row_states.count(tx)
        # An adopted file gets the whole state in one transaction, which would lock out its application for too long.
        if tx.adopted and min(rows, backlog) > CATCH_UP_ADOPTED_ROWS:
            return False
        history_events = event_counts.total(tx) - rows
        return history_events * HISTORY_SHARE >= backlog and rows <= backlog * ROWS_PER_EVENT

    # --- Current state

    @property
    def sends_state(self) -> bool:
        """Whether current state remains to be staged."""
        return self._progress is not None and not self._progress.state_sent

    def scan_state(self) -> bool:
        """Run one step of finding the current rows' events. Return whether the scan is complete."""
        plan, progress = self._plan, self._progress
        assert progress is not None
        if plan.scan is None:
            plan.scan = StateScan(self._context, max(progress.sent_to, self._lower_cursor))
        if not plan.scan.is_complete:
            plan.scan.step(self._context, self._tx)
            if plan.scan.is_complete:
                plan.left = plan.scan.positions.count
                # Record the log position and clock as of which the scanned state is current.
                last, clock = self._context.next_position - 1, self._context.clock
                self._update(last=last, until=clock, is_partial=self._has_incomplete_changeset())
        return plan.scan.is_complete

    def take_state(self, allowed: TableFilter, most: int) -> offers.FrameContent:
        """Return up to `most` further events of current state, in log order. The last result is `exhausted`."""
        plan = self._plan
        assert plan.scan is not None
        positions = plan.scan.positions
        candidates = islice(positions.after(plan.examined_to), offers.SKIP_ROWS)
        batch, examined = offers.events_at(self._tx, candidates, allowed, most, self._goes_ahead)
        for position in set(examined).difference(batch.positions):
            positions.discard(position)  # the stream must not skip it
        plan.left -= len(examined)
        if examined:
            plan.examined_to = max(plan.examined_to, examined[-1])
        batch.exhausted = not plan.left
        return batch

    def _goes_ahead(self, position: int, site_no: int, table_no: int, hlc: Hlc) -> bool:
        """Return whether the peer needs this event from this node, rather than from its author."""
        author = self._context.sites.site_of(self._tx, site_no)
        if author == self._stream.peer or position <= self._cursors.of(own=author == self._context.site):
            return False  # the peer wrote it, or was sent it before
        omits_history = self._progress is not None and self._progress.omits
        # An author that is connected to the peer (`_linked`) can send it, unless history is to be left out: the peer
        # must first acknowledge the state that replaces that history.
        if author not in self._linked or omits_history:
            return True
        # The author could send it, but the peer shows our state in one step, so that must have whole rows, whole
        # changesets with all that overwrote them, and whole adopted files.
        assert self._plan.scan is not None
        return not self._plan.scan.is_divisible or table_no in self._tx.adopted or mark_of(author, hlc) is not None

    def announce_next_cut(self) -> bool:
        """Sign a cut for one more table whose history is to be left out (protocol §21.4). Return False if none is left.

        If it cannot be signed, the history is sent after all.
        """
        tx, context = self._tx, self._context
        for entry in context.tables.registered(tx) if self.omits_to else ():
            # A table is sent if the policy allows more than 0 days of it, and the peer's scope includes it.
            is_sent = context.policy.days(entry.table_class) and self._peer_filter.scope.contains(
                entry.schema, entry.name
            )
            if is_sent and entry.no is not None and entry.no not in self._plan.cut:
                self._plan.cut.add(entry.no)
                author_sums = announce_cut(context, tx, entry)  # checksums by author; empty if there are no events
                cut = schema_records.cut_by(tx, context.site, entry.schema, entry.name)
                if author_sums and (cut is None or cut.authors != author_sums):  # the new cut was not stored
                    self._update(omits=False)
                return True
        return False

    def _update(self, **changes: object) -> None:
        """Change the stored progress, and that which includes the frames in flight."""
        stored = catch_ups.sending(self._tx, self._stream.peer)
        assert stored is not None
        assert self._progress is not None
        catch_ups.save_sending(self._tx, self._stream.peer, replace(stored, **changes))
        self._progress = replace(self._progress, **changes)

    # --- History

    @property
    def sends_history(self) -> bool:
        """Whether the current state is staged, and the end of the catch-up is not."""
        return self._progress is not None and self._progress.state_sent

    @property
    def omits_to(self) -> int:
        """The log position up to which history is left out, or 0.

        The catch-up does not end until the relayed events up to this position have been offered to the peer.
        """
        progress = self._progress
        if progress is None or progress.refused or self._peer_filter.history:
            return 0  # no catch-up, or the peer refused part of the state, or it wants history
        return progress.last if progress.omits else 0

    @property
    def awaits_state_ack(self) -> bool:
        """Whether history must wait until the peer has the state.

        Verifying it would slow down the peer's merge, and it may be left out only once what replaces it is accepted.
        """
        return self.sends_history and not self._is_state_acknowledged

    def skip(self) -> Callable[[int], bool] | None:
        """Return a test for log positions that went ahead or are declined history, or None if all must be sent."""
        # Nothing may be skipped while a request by the peer awaits its answer.
        if not (self._may_skip and self.sends_history):
            return None
        superseded = Superseded(self._context, self._tx, self._stream.peer, self.omits_to)
        return lambda position: self.went_ahead(position) or superseded.omit(position)

    def went_ahead(self, position: int) -> bool:
        """Return whether an event was staged as current state on this connection."""
        plan = self._plan
        return plan.scan is not None and position <= plan.examined_to and position in plan.scan.positions

    def phase(self, items: Items, cursor: int) -> Phase | None:
        """Return the progress to report in a batch, after which the stream is at log position `cursor`.

        Events that are resent while the state is being scanned count as state too. The end of the state completes their
        changesets, so the peer must show them together with the rows that have overwritten the rest.
        """
        before = self._progress
        if before is None:
            return None
        omits = self.omits_to > 0
        progress = _progress_after(before, items)
        # The peer stops waiting for the changesets up to this clock. After a partial state, it must go on waiting.
        complete_to = ZERO if before.is_partial else before.until
        if progress is None:
            return Phase(Stage.DONE, 0, 0, complete_to, omits)
        if not progress.state_sent:
            return Phase(Stage.STATE, progress.sent, progress.sent + self._plan.left, progress.until, omits)
        total = max(progress.last - progress.start, 0)
        return Phase(Stage.HISTORY, min(max(cursor - progress.start, 0), total), total, complete_to, omits)


class PositionSet:
    """A set of log positions above `floor`, at one bit per position."""

    def __init__(self, floor: int) -> None:
        self.floor = floor
        self.count = 0
        self._bits = bytearray()

    def __contains__(self, position: int) -> bool:
        index, bit = divmod(position - self.floor, 8)
        return 0 <= index < len(self._bits) and bool(self._bits[index] >> bit & 1)

    def add(self, position: int) -> None:
        if position > self.floor and position not in self:
            index, bit = divmod(position - self.floor, 8)
            self._bits.extend(bytes(max(index + 1 - len(self._bits), 0)))
            self._bits[index] |= 1 << bit
            self.count += 1

    def discard(self, position: int) -> None:
        if position in self:
            index, bit = divmod(position - self.floor, 8)
            self._bits[index] ^= 1 << bit
            self.count -= 1

    def after(self, position: int) -> Iterator[int]:
        index = max(position - self.floor, 0) // 8
        while found := _NOT_ZERO.search(self._bits, index):
            index = found.end()
            first = self.floor + found.start() * 8  # the position of this byte's lowest bit
            bits = self._bits[found.start()]
            yield from (first + bit for bit in range(8) if bits >> bit & 1 and first + bit > position)


class _Rows:
    """Tells which rows cannot be shown from their winning events alone, within one transaction."""

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context = context
        self._tx = tx
        self._tables: dict[int, ReplicatedTable | str] = {}

    def needs_history(self, table_no: int, state: RowState) -> bool:
        """Return whether a row was written after its delete, but not in every column (protocol §5.10).

        Only its history then tells whether it was inserted again or just edited, and what its other values were.
        """
        if state.tombstone is None or not state.exists:
            return False
        if table_no not in self._tables:
            self._tables[table_no] = open_replicated_table(self._tx, self._context.tables.numbered(self._tx, table_no))
        table = self._tables[table_no]  # a string if the table is unusable, so its columns are unknown
        return isinstance(table, str) or not is_whole(state, table.columns)


class StateScan:
    """Collects the log positions of the current rows' events, in bounded steps.

    This and `Superseded` work from the rows' merge states, which name the winning events. A covering backfill reads the
    whole log instead, which would make the time to current rows depend on the history.
    """

    def __init__(self, context: Context, after: int) -> None:
        self.positions = PositionSet(after)
        self.is_complete = False
        self.is_divisible = True  # no event is in a changeset, or shares its row with another author's
        self._first_new_position = context.next_position
        self._last_row = (0, b"")  # table number and key of the last row read

    def step(self, context: Context, tx: Tx) -> None:
        """Read the next rows. The result is the state as of the transaction that completes the scan."""
        rows = _Rows(context, tx)
        page = row_states.page_of_all(tx, self._last_row, GATHER_ROWS)
        # The losing sides of conflicts count as current too.
        ranks = list(row_heads.between(tx, self._last_row, page[-1][:2])) if page else []
        for table_no, key, packed in page:
            self._last_row = table_no, key
            try:
                state = row_states.unpack_state(packed)
                of_row = state.ranks()
                if rows.needs_history(table_no, state):
                    of_row = {event.rank for _, event in event_log.of_row(tx, table_no, key, annotations=True)}
            except CorruptStateError, EnvelopeError:
                continue  # this row's events are sent in order
            ranks += of_row
            self.is_divisible = self.is_divisible and _stand_alone(of_row)
        for position in event_log.positions_of(tx, ranks):
            self.positions.add(position)
        if len(page) < GATHER_ROWS:
            # Events that arrived during the scan may have changed rows that were already read.
            arrived = range(self._first_new_position, context.next_position)
            # An unmerged event is in no row's state, so the peer would show it without what it waits for here.
            unmerged = set(event_log.positions_of(tx, waiting_rows.all_ranks(tx)))
            for position in chain(arrived, () if self.is_divisible else _latest_events(context, tx)):
                if position not in unmerged:
                    self.positions.add(position)
            self.is_complete = True


def _latest_events(context: Context, tx: Tx) -> Iterator[int]:
    """Yield the position of each other author's latest event, even if it was overwritten.

    The peer could not otherwise tell that this node has all of that author's changesets, and would wait.
    """
    for site in context.membership.by_site.keys() - {context.site}:
        if (site_no := context.sites.find(tx, site)) is not None and (hlc := event_log.newest(tx, site_no)):
            yield event_log.position_up_to(tx, site_no, hlc) or 0


def _stand_alone(ranks: set[Rank]) -> bool:
    """Return whether a row's events have one author, and are in no changeset."""
    return len({rank[SITE_OF_RANK] for rank in ranks}) < 2 and not any(map(mark_of_rank, ranks))


class Superseded:
    """Recognizes events that the winners up to log position `last` make redundant, within one transaction.

    The peer's own events supersede nothing here, because it needs the events that they beat to see its conflicts.
    """

    def __init__(self, context: Context, tx: Tx, peer: bytes, last: int) -> None:
        self._context = context
        self._tx = tx
        self._peer = peer
        self._last = last
        self._rows = _Rows(context, tx)
        self._winners: dict[tuple[int, bytes], list[Event]] = {}
        self._thinned_tables: set[int] = set()

    def omit(self, position: int) -> bool:
        """Return whether the event can be left out: later winners replace it, and no conflict depends on it.

        If so, record that the table must be resent should a winner ever be revoked.
        """
        event = event_log.read_row(self._tx, position) if position <= self._last else None
        if event is None or event.site == self._peer:
            return False
        table_no = self._context.tables.entry(self._tx, event.schema, event.table).no
        if table_no is None:  # the table was never stored, so it has no winners
            return False
        # `acceptance` says which STRICT types take a value. A winner that the peer's column refuses replaces nothing.
        covering = CoveringSet(acceptance)
        for winner in self._winners_of(table_no, event.key_bytes):
            if winner.rank > event.rank:
                covering.needs(winner.columns)  # called to add the winner to the set
        if covering.needs(event.columns) or event.rank in row_heads.get(self._tx, table_no, event.key_bytes):
            return False
        if table_no not in self._thinned_tables:
            self._thinned_tables.add(table_no)
            gaps.note_sent_covering(self._tx, table_no)
        return True

    def _winners_of(self, table_no: int, key: bytes) -> list[Event]:
        if (table_no, key) not in self._winners:
            if len(self._winners) >= GATHER_ROWS // 16:  # events may be large
                self._winners.clear()
            self._winners[table_no, key] = list(self._read_winners(table_no, key))
        return self._winners[table_no, key]

    def _read_winners(self, table_no: int, key: bytes) -> Iterator[Event]:
        """Yield a row's winning events, latest first. Yield none if the row needs its history."""
        try:
            state = row_states.get(self._tx, table_no, key)
        except CorruptStateError:
            return  # all of this row's events are sent
        if state is None or self._rows.needs_history(table_no, state):
            return
        for rank in sorted(state.ranks(), reverse=True):
            for position in event_log.positions_of(self._tx, [rank]):
                event = event_log.read_row(self._tx, position) if position <= self._last else None
                if event is not None and event.rank == rank and self._can_supersede(event):
                    yield event

    def _can_supersede(self, event: Event) -> bool:
        """Return whether a winner may justify leaving out older events: it is neither revoked nor the peer's own."""
        is_revoked = self._context.membership.judge(event.site, event.hlc) is not None
        return not (is_revoked or event.site == self._peer)
