"""Send a peer that is far behind the current rows first, and then their history (profile §25, feature `state`).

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

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.engine.delivery.current_state import StateScan, Superseded
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.engine.members.history_cuts import announce_cut
from meshnode.limits import CATCH_UP_ADOPTED_ROWS, CATCH_UP_BACKLOG
from meshnode.model.changeset import mark_of
from meshnode.model.hlc import Hlc
from meshnode.store.delivery import catch_ups, offers, outbound_stream, resend_queue
from meshnode.store.delivery.backlog import count_undelivered
from meshnode.store.delivery.catch_ups import Sending
from meshnode.store.delivery.outbound_stream import Items, Outbound, StagedRow, Stream
from meshnode.store.log import event_counts, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.wire.frames import FEATURE_STATE, Phase, Stage
from meshnode.wire.stream_state import Settlement

HISTORY_SHARE: Final = 4  # a catch-up pays off if one in this many events of the backlog may be history
ROWS_PER_EVENT: Final = 16  # reading this many row states costs about as much as delivering one event

_CATCH_UP_FRAMES: Final = (outbound_stream.AHEAD, outbound_stream.STATE_SENT, outbound_stream.CAUGHT_UP)


class _Plan:
    """What one connection sends ahead. Losing it only repeats events."""

    def __init__(self) -> None:
        self.is_active = False
        self.scan: StateScan | None = None
        self.examined_to = 0  # the scan's positions up to here were staged, or dropped from it
        self.left = 0  # how many remain
        self.cut: set[int] = set()  # the tables for which a history cut was signed


class CatchUpPlans(Cache):
    """The plan of each stream, by site number and path."""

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
        """Account for a frame that is in flight."""
        self._progress = _progress_after(self._progress, items)

    # --- Beginning

    def _make_plan(self, *, may_begin: bool) -> _Plan:
        """Decide whether to begin, continue or abandon a catch-up, and store the decision.

        `may_begin` is False while frames of an earlier catch-up are in flight.
        """
        plan = _Plan()
        tx = self._tx
        peer = self._stream.peer
        progress = catch_ups.sending(tx, peer)
        if FEATURE_STATE not in self._peer_filter.features:  # the peer does not support catch-ups, so abandon any
            if progress is not None:
                catch_ups.save_sending(tx, peer, None)
            return plan
        is_sending_state = progress is not None and not progress.state_sent
        if may_begin and not is_sending_state and self._is_worthwhile(progress.last if progress else 0):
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
        return min(self._outbound.cursors)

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

    def _cursor_of(self, author: bytes) -> int:
        return self._outbound.cursors.of(own=author == self._context.site)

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
                self._update(last=self._context.next_position - 1, until=self._context.clock)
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
        if author == self._stream.peer or position <= self._cursor_of(author):
            return False  # the peer wrote it, or was sent it before
        omits_history = self._progress is not None and self._progress.omits
        # An author that is connected to the peer (`_linked`) can send it, unless history is to be left out: the peer
        # must first acknowledge the state that replaces that history.
        if author not in self._linked or omits_history:
            return True
        # The author could send it, but the peer shows our state in one step, so that must have the events of all
        # changesets and adopted files.
        return table_no in self._tx.adopted or mark_of(author, hlc) is not None

    def announce_next_cut(self) -> bool:
        """Sign a cut for one more table whose history is to be left out (profile §21.4). Return False if none is left.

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
        """Whether history must wait, because it may be left out only once the peer has accepted what replaces it."""
        return self.sends_history and self.omits_to > 0 and not self._is_state_acknowledged

    def skip(self) -> Callable[[int], bool] | None:
        """Return a test for log positions that went ahead or are declined history, or None if all must be sent."""
        # Nothing may be skipped while a request by the peer awaits its answer.
        if not (self._may_skip and self.sends_history):
            return None
        scan, examined_to = self._plan.scan, self._plan.examined_to
        superseded = Superseded(self._context, self._tx, self._stream.peer, self.omits_to)

        def can_skip(position: int) -> bool:
            went_ahead = scan is not None and position <= examined_to and position in scan.positions
            return went_ahead or superseded.omit(position)

        return can_skip

    def phase(self, items: Items, cursor: int) -> Phase | None:
        """Return the progress to report in a batch, after which the stream is at log position `cursor`."""
        before = self._progress
        if before is None or not before.last:  # no catch-up, or its state is still being scanned
            return None
        omits = self.omits_to > 0
        progress = _progress_after(before, items)
        if progress is None:
            return Phase(Stage.DONE, 0, 0, before.until, omits)
        if not progress.state_sent:
            return Phase(Stage.STATE, progress.sent, progress.sent + self._plan.left, progress.until, omits)
        total = max(progress.last - progress.start, 0)
        return Phase(Stage.HISTORY, min(max(cursor - progress.start, 0), total), total, progress.until, omits)
