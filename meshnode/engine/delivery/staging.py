"""Build and store a stream's next frames, each with the cursors that follow it (protocol §8).

A `FrameStager` lives for one transaction. It continues from the last staged frame, and takes from these sources in
order until the window is full:

=======================  ==========================================================================
source                   why here
=======================  ==========================================================================
new and resent records   an event must never overtake the record that authorizes it
live events              they are meant to overtake the backlog, and have their own room
queued resends           the peer wanted or requested them, or has yet to accept them
current state            the peer becomes usable before the history arrives
new events, then offers  the log in order: `cursor` for events, `offer_cursor` for offered ones
the end of a catch-up    it tells the peer that the history has been sent
`answered`               it tells the peer that everything it requested has been sent
=======================  ==========================================================================

Own and relayed events leave in log order, so that an edit follows the write that it edits. Own events therefore stop at
a relayed one whose offer is due or unanswered, and then share frames with those that the peer wants.

Live events are this node's newest (protocol §18). They are sent again in log order, and the peer ignores duplicates.
The stream cursor thus stays a single number, and no live state needs to be stored.

Staging runs on the writer thread, so every scan is bounded, even if the peer's filter lets nothing through. The
`_pending` flags mark a scan that has to continue in another transaction. Until then the stream is not
`caught_up` and reports no watermarks, which would claim events that are not staged yet.
"""

from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.delivery import backfill, live_events
from meshnode.engine.delivery.batch_cache import BatchCache, BatchContent
from meshnode.engine.delivery.catch_up import CatchUp
from meshnode.engine.delivery.offer_planner import OfferPlanner, PeerCache, PeerCaches
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.limits import BATCH_EVENTS, LIVE_BACKLOG, LIVE_BACKLOG_BYTES, LIVE_EVENTS
from meshnode.model.event import Event
from meshnode.store.delivery import backfills, frontier, offers, outbound_stream, resend_queue
from meshnode.store.delivery.outbound_stream import Items, Outbound, StagedRow, Stream
from meshnode.store.delivery.schema_filter import SchemaFilter, resend_if_changed
from meshnode.store.log import large_events, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.wire import frames
from meshnode.wire.offer_encoding import pack
from meshnode.wire.stream_state import StagedFrame


class LiveCursor(msgspec.Struct):
    """One connection's progress with live events. `room` is the number of frames that may be staged."""

    after: int = 0  # events up to this position were sent live or left to the backlog
    room: int = 0
    newest_staged: int = 0  # the position of the last event that this job has put in a live frame


def _no_events() -> BatchContent:
    """Return the content of a frame that only marks the end of a catch-up's stage."""
    return BatchContent(offers.FrameContent.after(0))


class FrameStager:
    """Stages one stream's frames within one transaction.

    Each source has a *step*: a method that stages at most one frame, and returns whether to call it again.
    """

    def __init__(
        self,
        context: Context,
        tx: Tx,
        stream: Stream,
        outbound: Outbound,
        staged: Sequence[StagedRow],
        offered: PeerFilter,
        *,
        batch: int = BATCH_EVENTS,
        linked: frozenset[bytes] | None = None,
        offer_to: int = 0,
    ) -> None:
        self.frames: list[StagedFrame] = []
        self.caught_up = False
        at = outbound.after(staged)  # continue after the frames that are in flight
        self.cursor = at.cursor
        self.record_cursor = at.record_cursor
        self.offer_cursor = at.offer_cursor
        self._context = context
        self._tx = tx
        self._stream = stream
        self._epoch = outbound.epoch
        self._no = staged[-1].no if staged else outbound.settled_no  # number of the latest frame
        self._batch = batch
        self._ordered_frames = 0  # frames among `frames` that are not live
        self._log_scan_pending = False  # the scan limit was hit on filtered rows; continue in the next transaction
        self._offer_scan_pending = False  # the offer scan is unfinished; continue in the next transaction
        self._stored_offer_cursor = at.offer_cursor  # the offer cursor stored with the latest frame
        self._offers_settled_to = outbound.offer_cursor  # wanted events up to here are queued or staged
        self._in_flight = bool(staged)  # frames of earlier transactions await their acks
        self._backfill_stepped = False  # this transaction has run its one backfill step
        self._backfill_pending = False  # a backfill needs more steps
        self._stopped_at: int | None = None  # the position after which own events wait for an offer, if they do
        self._cut_unstaged = False  # a backfill has signed a history cut, which must precede its events
        self._offers_in_flight = [each.items for each in staged if each.items.kind == outbound_stream.OFFERED]
        self._own_no = context.sites.number(tx, context.site)  # only this site's events are sent without an offer
        self._allowed = TableFilter.now(context, tx, offered)
        self._schema = SchemaFilter(tx, context.policy, offered.scope.contains, context.membership.by_site)
        unsendable = context.membership.unsendable(context.env.wall_ms())
        self._records = offers.RecordFilter(unsendable, self._schema)
        self._linked = linked  # the sites that the peer is connected to; None if unknown
        self._offer_to = offer_to  # delayed offers are due up to this log position
        self._planner: OfferPlanner | None = None
        self._vector_clock: dict[bytes, int] | None = None
        self._catch_up = CatchUp(context, tx, stream, offered, linked, at, staged)

    def fill(self, room: int, live: LiveCursor) -> bool:
        """Stage up to `room` ordered frames, plus live frames. Return whether more ordered frames may follow.

        `cursor` moves past filtered events even if nothing is staged.
        """
        if room > 0:
            # Scan first, so that the frames store the new offer cursor.
            self._scan_offers(self._begin_offering(self.offer_cursor))
        # A changed filter may allow schema records that the stream has already skipped.
        resend_if_changed(self._tx, self._stream, self._schema, self._allowed.text, self.record_cursor)
        records_done = self._run_steps(room, self._new_records, self._resent_records)
        if live.room and (records_done or self._all_records_staged()):
            self._stage_live(live)
        steps = (self._resent_events, self._state, self._new_events, self._offers, self._end_history, self._answers)
        events_done = records_done and self._run_steps(room, *steps)
        self.caught_up = (
            events_done and self._stopped_at is None and not (self._offer_scan_pending or self._backfill_pending)
        )
        if self._vector_clock is not None:  # each frame of events has advanced this node's counter, so store it
            frontier.write_local(self._tx, self._vector_clock, self._context.site)
        awaits_peer = events_done and self._stopped_at == self._in_order_to and not self._offer_scan_pending
        return self._backfill_pending or not (self.caught_up or awaits_peer or self._scan_awaits_ack())

    def _scan_awaits_ack(self) -> bool:
        """Return whether an unfinished scan must wait: its progress cannot be stored while frames are in flight."""
        offer_scan_moved = self._offer_scan_pending and self.offer_cursor != self._stored_offer_cursor
        return (self._log_scan_pending or offer_scan_moved) and (self._in_flight or bool(self.frames))

    def _run_steps(self, room: int, *steps: Callable[[], bool]) -> bool:
        """Run the steps in order while there is room. Return whether all are exhausted."""
        for step in steps:
            while self._ordered_frames < room and step():
                pass
            if self._ordered_frames >= room or self._log_scan_pending:
                return False
        return True

    # --- Live events

    def _all_records_staged(self) -> bool:
        """Return whether all records are staged. No event may overtake one."""
        after = offers.records_after(self._tx, self.record_cursor, self._records)
        return not after.positions and not resend_queue.due(self._tx, self._stream, resend_queue.RECORD, 1)

    def _stage_live(self, live: LiveCursor) -> None:
        """Stage new own events as live frames, unless the cursor will reach them soon.

        `live.room` limits the frames. `live.after` is advanced to the last log position that was handled.
        """
        end = self._context.next_position - 1
        may_be_long = end - min(self.cursor, self._in_order_to) > LIVE_BACKLOG or self._has_many_resends()
        last_large = 0 if may_be_long else self._end_of_large_backlog()
        if not (may_be_long or last_large):
            return  # without a backlog, an ordinary write need not search for live events
        after = max(live.after, self.cursor, last_large)
        positions = live_events.pending_positions(self._context, self._tx, after) if after < end else []
        if positions and not (last_large or self._has_long_backlog(end)):
            return
        for _ in range(live.room):
            run = live_events.next_run(self._context, self._tx, positions, self._is_sent)
            batch, examined = offers.events_at(self._tx, run, self._allowed, LIVE_EVENTS)
            if batch.positions:
                self._stage_events(outbound_stream.LIVE, BatchContent(batch))
                live.newest_staged = batch.positions[-1]
            for position in batch.positions:
                self._peer_cache.sent_live.add(position, position)
            live.after = examined[-1] if examined else end
            positions = [position for position in positions if position > live.after]
        if not positions:
            live.after = end

    def _is_sent(self, position: int, event: Event) -> bool:
        """Return whether an event is staged already, or the peer is known to have it."""
        if event.site == self._stream.peer or position in self._peer_cache.positions:
            return True
        if position in self._peer_cache.sent_live or self._catch_up.went_ahead(position):
            return True
        sent_to = self.cursor if event.site == self._context.site else self._offers_settled_to
        return position <= sent_to and not resend_queue.contains(self._tx, self._stream, position)

    @property
    def _peer_cache(self) -> PeerCache:
        return self._context.cache(PeerCaches)[self._stream.key]

    def _has_long_backlog(self, end: int) -> bool:
        """Return whether over LIVE_BACKLOG events wait before log position `end`, or many wait to be resent.

        Also moves the cursor past filtered events. A live frame stores that cursor like any other frame.
        """
        author = self._own_no
        upcoming = offers.events_after(self._tx, self.cursor, self._stream.no, self._allowed, end, 1, author_no=author)
        self.cursor = upcoming.positions[0] - 1 if upcoming.positions else upcoming.scanned_to
        backlog = end - self.cursor
        if backlog > LIVE_BACKLOG:  # delayed offers do not count
            backlog = len(offers.newest_of(self._tx, author, self.cursor, LIVE_BACKLOG + 1))
        return max(backlog, end - self._in_order_to) > LIVE_BACKLOG or self._has_many_resends()

    def _end_of_large_backlog(self) -> int:
        """Return the position of the last large event if over LIVE_BACKLOG_BYTES of them wait, or else 0."""
        size, last = large_events.after(self._tx, self.cursor) if self._in_flight else (0, 0)
        return last if size > LIVE_BACKLOG_BYTES else 0

    def _has_many_resends(self) -> bool:
        return len(resend_queue.due(self._tx, self._stream, resend_queue.EVENT, LIVE_BACKLOG + 1)) > LIVE_BACKLOG

    def with_cursors(self, outbound: Outbound) -> Outbound:
        """Return `outbound` with its cursors past the skipped rows. Valid only if nothing is in flight."""
        return replace(outbound, cursor=self.cursor, record_cursor=self.record_cursor, offer_cursor=self.offer_cursor)

    # --- Results of the offer scan

    @property
    def _in_order_to(self) -> int:
        """The log position up to which own events overtake no offer that is due or unanswered."""
        if self._planner is None or self._catch_up.is_running:  # the current state has whole rows
            return self._context.next_position - 1
        return self._planner.nothing_due_to(min(each.positions) for each in self._offers_in_flight)

    @property
    def delayed_authors(self) -> frozenset[bytes]:
        """The authors of events that wait to be offered."""
        return frozenset() if self._planner is None else self._planner.delayed_authors

    @property
    def passed_known_event(self) -> bool:
        """Whether the offer cursor passed an event that the peer may already have."""
        return self._planner is not None and self._planner.passed_known_event

    @property
    def seen_to(self) -> int | None:
        """The last log position if the offer scan is complete, otherwise None."""
        return self._context.next_position - 1 if self._planner is not None and self._planner.scanned else None

    @property
    def may_report(self) -> bool:
        """Whether watermarks may be sent. They must follow any events wanted from an offer (protocol §14)."""
        return self.caught_up and not self._offers_in_flight

    # --- Steps

    def _new_records(self) -> bool:
        """Stage a frame of the records beyond the record cursor, unless the peer's filter excludes them all."""
        batch = offers.records_after(self._tx, self.record_cursor, self._records)
        self.record_cursor = batch.scanned_to
        if batch.positions:
            self._stage_records(outbound_stream.RECORDS, batch)
        return not batch.exhausted

    def _resent_records(self) -> bool:
        due = resend_queue.due(self._tx, self._stream, resend_queue.RECORD, BATCH_EVENTS)
        if not due:
            return False
        batch, examined = offers.records_at(self._tx, due, self._records)
        resend_queue.remove(self._tx, self._stream, resend_queue.RECORD, examined)
        if batch.positions:
            self._stage_records(outbound_stream.RECORDS_RESENT, batch)
        return True

    def _resent_events(self) -> bool:
        """Stage a frame of events from the resend queue, or refill that from a backfill."""
        if self._cut_unstaged:  # a backfill has left out history; the record that says so must go first
            self._cut_unstaged = self._new_records()
            return True
        due = resend_queue.due(self._tx, self._stream, resend_queue.EVENT, self._batch)
        if not due:
            return self._backfill()
        own = self._own_events_before(due[-1])
        if not own.exhausted:  # further own events precede the rest
            due = [position for position in due if position <= own.scanned_to]
        positions = sorted({*due, *own.positions})
        batch, examined = offers.events_at(self._tx, positions, self._allowed, self._batch)
        resend_queue.remove(self._tx, self._stream, resend_queue.EVENT, examined)
        self.cursor = own.scanned_to if batch.exhausted else max(self.cursor, min(own.scanned_to, examined[-1]))
        if batch.positions:
            self._stage_events(outbound_stream.EVENTS_RESENT, BatchContent(batch))
        self._log_scan_pending = not positions
        return not self._log_scan_pending

    def _own_events_before(self, position: int) -> offers.FrameContent:
        """Return the next own events that belong before a queued one, which may be an edit of their rows."""
        last = min(position, self._in_order_to)
        if last <= self.cursor or self._catch_up.is_running:
            return offers.FrameContent([], [], self.cursor, exhausted=True)
        query = self._tx, self.cursor, self._stream.no, self._allowed, self._context.next_position - 1, self._batch
        return offers.events_after(*query, author_no=self._own_no, up_to=last)

    def _backfill(self) -> bool:
        """Refill the resend queue with at most one backfill step per transaction."""
        if self._backfill_stepped or not backfills.any_pending(self._tx, self._stream):
            return False
        self._backfill_stepped = True
        generation = schema_records.generation(self._tx)
        self._backfill_pending = backfill.step(self._context, self._tx, self._stream)
        self._cut_unstaged = schema_records.generation(self._tx) != generation  # whether the step signed a history cut
        return True

    def _state(self) -> bool:
        """Stage a catch-up's current state, which moves no cursor (protocol §25)."""
        catch_up = self._catch_up
        if not catch_up.sends_state:
            self._log_scan_pending = catch_up.awaits_state_ack  # holds back the later steps
        elif self._offers_in_flight or not catch_up.scan_state():  # the state builds on what the peer wants of those
            self._log_scan_pending = True
        else:
            batch = catch_up.take_state(self._allowed, self._batch)
            if batch.positions:
                self._stage_events(outbound_stream.AHEAD, BatchContent(batch))
            elif batch.exhausted and not catch_up.announce_next_cut():
                self._stage_events(outbound_stream.STATE_SENT, _no_events())
            else:  # this page was filtered out, or a new history cut must be staged first
                self._log_scan_pending = True
            return not self._log_scan_pending
        return False

    def _end_history(self) -> bool:
        """Stage the frame that ends a catch-up, once no offer or backfill can add to its history."""
        # History up to the position `omits_to` is skipped only during the catch-up, so the offers must pass it first.
        offers_left = self.offer_cursor < self._catch_up.omits_to
        is_pending = offers_left or self._offers_in_flight or self._offer_scan_pending or self._backfill_pending
        if self._catch_up.sends_history and not is_pending:
            self._stage_events(outbound_stream.CAUGHT_UP, _no_events())
        return False

    def _new_events(self) -> bool:
        """Stage the next events in log order. A batch that skips events is specific to this peer, and not cached."""
        last, end = self._in_order_to, self._context.next_position - 1
        self._stopped_at = last if last < end and self._has_own_event_after(max(last, self.cursor)) else None
        if self.cursor == end or (self._stopped_at is not None and self.cursor >= last):
            return False
        query = self._tx, self.cursor, self._stream.no, self._allowed, end, self._batch
        if (skip := self._catch_up.skip()) is None:
            content = self._context.cache(BatchCache).events_after(*query, self._own_no)
        else:
            content = BatchContent(offers.events_after(*query, author_no=self._own_no, skip=skip))
        if self._stopped_at is not None and content.events.scanned_to > last:
            content = BatchContent(offers.events_after(*query, author_no=self._own_no, up_to=last))
        batch = content.events
        self.cursor = batch.scanned_to
        if batch.positions:
            self._stage_events(outbound_stream.EVENTS, content)
        # The scan reached its bound without finding anything to send, so it continues in the next transaction.
        self._log_scan_pending = not batch.positions and not batch.exhausted
        return not (batch.exhausted or self._log_scan_pending)

    def _has_own_event_after(self, position: int) -> bool:
        return bool(offers.newest_of(self._tx, self._own_no, position, 1))

    def _offers(self) -> bool:
        planner = self._planner
        assert planner is not None  # `fill` creates it whenever there is room
        if not planner.scanned:
            self._scan_offers(planner)
        if not planner.has_due_events:
            return False
        positions, offered_events = planner.take(self._catch_up.skip())
        self.offer_cursor = planner.cursor
        if positions:
            frame = frames.Offer(epoch=self._epoch, no=self._no + 1, events=pack(offered_events))
            self._offers_in_flight.append(items := Items(outbound_stream.OFFERED, tuple(positions)))
            self._store_frame(items, frame)
        # `take` reads a bounded part of the log. If that had nothing to offer, continue in the next transaction.
        self._log_scan_pending = not positions and planner.has_due_events
        return not (self._log_scan_pending or self._offer_scan_pending)

    def _scan_offers(self, planner: OfferPlanner) -> None:
        """Run one bounded search for events to offer, and adopt the cursor that it has moved past the others."""
        self._offer_scan_pending = not planner.scan()
        self.offer_cursor = planner.cursor

    def _begin_offering(self, cursor: int) -> OfferPlanner:
        """Create the offer planner. It delays no offer within history that a catch-up leaves out."""
        self._planner = OfferPlanner(
            self._context,
            self._tx,
            self._stream,
            cursor,
            allowed=self._allowed,
            linked=self._linked,
            due_to=max(self._offer_to, self._catch_up.omits_to),
        )
        return self._planner

    def _answers(self) -> bool:
        """Stage the `answered` frame for the peer's oldest request, once all backfills are done."""
        waiting = resend_queue.answers(self._tx, self._stream, 1)
        if not waiting or self._backfill_pending or self._stopped_at is not None:
            return False
        resend_queue.remove_answer(self._tx, self._stream, waiting[0])
        frame = frames.Answered(epoch=self._epoch, no=self._no + 1, id=waiting[0])
        self._store_frame(Items(outbound_stream.ANSWERED, (), waiting[0]), frame)
        return True

    # --- Frames.

    def _stage_records(self, kind: int, batch: offers.FrameContent) -> None:
        frame = frames.Records(epoch=self._epoch, no=self._no + 1, records=batch.data)
        self._store_frame(Items(kind, tuple(batch.positions)), frame)

    def _stage_events(self, kind: int, content: BatchContent) -> None:
        """Stage a frame of events, with the changes of this node's vector clock."""
        items = Items(kind, tuple(content.events.positions))
        if self._vector_clock is None:
            self._vector_clock = frontier.read(self._tx)
        clock = frontier.tick(self._vector_clock, self._context.site)
        connected = {self._stream.peer, *(self._linked or ())}  # the peer learns their counters directly
        clock = self._peer_cache.frontier_delta(clock, self._context.site, connected)
        no, events = self._no + 1, content.events.data
        frame: frames.Frame
        if kind == outbound_stream.LIVE:
            frame = frames.Live(epoch=self._epoch, no=no, clock=clock, events=events)
        else:
            phase = self._catch_up.phase(items, self._read_to)
            deflated = content.deflated()
            if deflated is not None:
                frame = frames.DeflatedBatch(epoch=self._epoch, no=no, clock=clock, deflated=deflated, phase=phase)
            else:
                frame = frames.BatchFrame(epoch=self._epoch, no=no, clock=clock, events=events, phase=phase)
        self._store_frame(items, frame)
        self._catch_up.note_staged(items)

    @property
    def _read_to(self) -> int:
        """The log position up to which everything is staged, apart from delayed offers."""
        planner = self._planner
        return min(self.cursor, planner.cursor) if planner is not None and planner.has_due_events else self.cursor

    def _store_frame(self, items: Items, frame: frames.Frame) -> None:
        """Store a frame under the next number, with the cursors that apply once it is acknowledged."""
        cbor = frames.encode_frame(frame)
        self._no += 1
        if items.kind != outbound_stream.LIVE:
            self._ordered_frames += 1
        row = StagedRow(
            self._no,
            frames.digest(cbor),
            self.cursor,
            self.record_cursor,
            items,
            self._allowed.text,
            expires_ms=self._allowed.take_expiry(),
            offer_cursor_after=self.offer_cursor,
        )
        self._stored_offer_cursor = self.offer_cursor
        outbound_stream.add_staged(self._tx, self._stream, row, cbor)
        self.frames.append(StagedFrame(row.staged, cbor))
