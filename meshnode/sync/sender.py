"""The sending half of a session: staging, acks and naks (protocol §8, "Sender"). Pure.

Only an ack moves the stored cursor past a frame's events, so a crash or a lost connection can repeat events but never
skip them. When the two sides disagree about the frames, the sender discards the staged ones and opens a new epoch. It
starts at the settled cursor if the peer still has everything that it acknowledged, and otherwise at genesis.

`Sender` mirrors the stored stream and does no I/O. Inputs only record pending work. `pump` turns that work into one
store job at a time (`_busy`), so results arrive in order and many inputs share one transaction.

The phase is not one variable, because the conditions overlap: a paused stream may also need a new epoch, and must
remember that. The first row that applies decides the next job:

=========  ===============  ======================================  ==========================================
phase      condition        jobs                                    ends
=========  ===============  ======================================  ==========================================
waiting    no hello yet     none                                    with the peer's hello
stopped    `_stopped`       settle acks                             at the next cycle, unless it is paused
paused     `_paused`        settle acks                             with `set_paused(False)`
opening    `_opening`       settle acks, `NewEpoch` at `_open_at`   with `epoch_opened`
resending  `_resend_from`   settle acks, `Resend`                   when the job starts
streaming  otherwise        `Answer` each request, then `Advance`   with one of the inputs below
=========  ===============  ======================================  ==========================================

==========================================================  ========================================================
input                                                       next phase
==========================================================  ========================================================
a hello from which the stream can resume (`sync.handshake`) resending if frames are unsettled, otherwise streaming
any other hello                                             opening at genesis
a nak for a settled frame: the peer has lost data           opening at genesis
a nak for a staged frame                                    resending
a nak for a frame that was never staged                     opening at the settled cursor
staged frames that the policy or the peer no longer allows  opening at the settled cursor
`stop`: the stored stream is unreadable                     stopped, then opening at the settled cursor
`set_paused(True)`: this node may be a duplicate            paused, then as after the hello
==========================================================  ========================================================

A peer could make this node replay its log endlessly, so the epochs that a peer forces are rate-limited.
"""

from collections import deque
from collections.abc import Iterable

from meshnode.codec.framing import frame
from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import CYCLE_MS, GENESIS_REWIND_MS, LIVE_FRAMES, REQUESTS_PER_PEER, WINDOW_FRAMES
from meshnode.sync.effects import Advance, Answer, Close, Effect, NewEpoch, Resend, RewindPoint, SendEvents
from meshnode.sync.handshake import rewind_wait_ms, same_stream
from meshnode.sync.send_window import OfferDelay, SendWindow
from meshnode.wire.frames import Ack, Inbound, Nak, Open, Request, encode_frame
from meshnode.wire.stream_state import AdvanceResult, OutboundStream, ReplacedEpoch, Settlement, Staged, StagedFrame

RETRY_MS = 1_000  # initial backoff for events rejected twice; doubles up to `CYCLE_MS`
REOPEN_MS = 1_000  # minimum interval between epochs forced by naks, unless a frame is settled in between
RESCAN_MS = 500  # delay before scanning the log for a peer after that peer itself added events
WATERMARKS_MS = 1_000  # minimum interval between watermark reports, so that one covers many acks

_TAKEN_OVER = Close(CloseCode.DUPLICATE, "another connection carries this stream")


def _is_due(at_ms: int, now_ms: int, span_ms: int) -> bool:
    """Return whether a deadline set at most `span_ms` ahead has passed, or the wall clock stepped back."""
    return now_ms >= at_ms or at_ms > now_ms + span_ms


def _check_indexes_untrusted(ack: Ack, staged: Staged) -> None:
    """Check that `rejected` indexes only events that the frame carries, and `wanted` only those that it offers."""
    if (ack.wanted is not None) is not staged.offers:
        raise ProtocolError("wanted must be present in the ack of an offer, and only there")
    if any(index >= staged.items for index in ack.rejected) or (ack.rejected and staged.offers):
        raise ProtocolError("an ack rejects an event that the frame does not carry")
    if any(index >= staged.items for index in ack.wanted or ()):
        raise ProtocolError("an ack wants an event that the frame does not offer")


class Sender:
    """The in-memory state of one outbound stream. Stopping or pausing it changes no stored state."""

    def __init__(self, outbound: OutboundStream | None, past_epochs: Iterable[bytes], *, offers_first: bool) -> None:
        # The stored stream, including acks that no job has settled yet.
        self._epoch: bytes | None = None
        self._settled_no = 0
        self._settled_digest = b""
        self._unsettled: deque[Staged] = deque()
        self._rewound_ms = 0  # when the stream last restarted at genesis
        self._replaces: tuple[ReplacedEpoch, ...] = ()  # points in earlier epochs from which the peer may resume
        self._past_epochs = set(past_epochs)  # late acks for these are ignored, not errors
        if outbound is not None:
            self._load(outbound)
        self._known_no = self._last_no()  # the last frame known to be staged
        # Pending work, which `pump` turns into jobs.
        self._acks: list[Settlement] = []
        self._opening: RewindPoint | None = None
        self._open_at = 0
        self._reopened_at: int | None = None  # the last forced epoch, until a frame is settled
        self._resend_from: int | None = None
        self._requests: deque[Request] = deque()
        self._stage_wanted = False  # the log may have something to send
        self._live_wanted = False  # there may be live events to send
        self._rescan_at: int | None = None  # when to scan the log after the peer itself added to it
        self._retry_rejected = False  # the next staging also offers rejected events again
        self._watermarks_wanted = False
        self._watermarks_asked = False  # the running job was asked to return them
        self._watermarks_blocked = False  # they cannot be reported until the next ack or cycle
        self._watermarks_at = 0
        # Offers of relayed events.
        self._offer_delay = OfferDelay(first=offers_first)
        self.peer_links: frozenset[bytes] | None = None  # the peer's connections, as it reported them
        # Backoff for rejected events.
        self._has_rejections = False
        self._retry_at = 0
        self._retry_backoff_ms = 0
        self._cycle_at = 0
        # Flow control and live events.
        self._window = SendWindow()
        self._has_backlog = False  # there was more to stage than there was room
        self._live_after = 0  # events up to this log position are no longer sent live
        self._newest_live = 0  # the position of the last one that was, in this epoch
        # Whether jobs may start.
        self._busy = False
        self._has_hello = False
        self._peer_position: Inbound | None = None  # from the peer's hello
        self._sent_open = False  # whether we sent an `open` on this connection
        self._stopped = False
        self._paused = False

    # --- State.

    @property
    def last_staged(self) -> tuple[bytes, int]:
        """The epoch and number of the last staged frame (protocol §8, `watermarks.after`)."""
        return self._epoch or bytes(8), self._known_no

    @property
    def in_flight(self) -> int:
        """The number of staged frames that are not settled."""
        return len(self._unsettled)

    @property
    def newest_live_acked(self) -> int:
        """The log position of the last event that was sent live, or 0 unless all live frames are acknowledged."""
        return 0 if any(each.live for each in self._unsettled) else self._newest_live

    @property
    def delays_offers(self) -> bool:
        """Whether offers wait for a pause in the log's growth, which only a scan can tell."""
        return self._offer_delay.next_timer is not None

    @property
    def is_stalled(self) -> bool:
        """Whether the stream is stopped because its stored state is unreadable."""
        return self._stopped

    @property
    def idle(self) -> bool:
        """Whether there are no staged frames and no pending or running jobs."""
        return not (self._busy or self._unsettled or self._acks or self._stage_wanted or self._opening)

    @property
    def is_sending(self) -> bool:
        """Whether frames await an ack, or are about to be staged."""
        return bool(self._unsettled) or not (self.idle or self._paused or self._stopped)

    def next_timer(self) -> int | None:
        """Return when `pump` must next be called if no input arrives."""
        if self._busy or self._paused or not self._has_hello:
            return None
        if self._stopped:
            return self._cycle_at
        if self._opening is not None:
            return self._open_at
        due = [self._cycle_at]
        if self._rescan_at is not None:
            due.append(self._rescan_at)
        if self._can_report_watermarks:
            due.append(self._watermarks_at)
        if self._offer_delay.next_timer is not None:
            due.append(self._offer_delay.next_timer)
        return min(due)

    @property
    def _can_report_watermarks(self) -> bool:
        """Whether a watermark report is wanted and possible. It must follow the backlog, so it needs room to stage."""
        return self._wants_report and not self._watermarks_blocked and self._room() > 0

    @property
    def _wants_report(self) -> bool:
        """Whether to report watermarks. That waits until the peer has listed its connections."""
        # No offer is sent before then, and the peer would mistake the report for the end of our backlog.
        return self._watermarks_wanted and self.peer_links is not None

    # --- Inputs.

    def hello_received(self, inbound: Inbound | None, now_ms: int) -> list[Effect]:
        """Resume the epoch or start a new one, according to the peer's hello (protocol §8, "Resuming")."""
        self._has_hello = True
        self._live_wanted = True
        self._peer_position = inbound
        self._cycle_at = now_ms + CYCLE_MS
        return self._resume_or_restart(now_ms)

    def set_peer_links(self, sites: frozenset[bytes]) -> None:
        """Record the peer's connections. If it lost one, stop delaying that author's events: it needs them from us."""
        may_have_lost_one = self.peer_links is None or self.peer_links - sites
        self.peer_links = sites
        if may_have_lost_one:
            self._stage_wanted = True
            # Earlier reports left out the authors whose offers were delayed.
            self._watermarks_wanted = True

    def hurry(self) -> None:
        self._offer_delay.hurry()
        self._stage_wanted = True

    def ack_untrusted(self, ack: Ack, now_ms: int) -> None:
        """Settle the oldest frame, or ignore a stale ack. Any other ack raises ProtocolError (protocol §8)."""
        if self._stopped and self._epoch is None:
            return  # the cursor is unreadable, so the ack cannot be matched
        if ack.epoch != self._epoch:
            if ack.epoch not in self._past_epochs:
                raise ProtocolError("an ack names an unknown epoch")
            return
        if 0 < ack.no <= self._settled_no:  # a resent frame is acknowledged twice
            if ack.no == self._settled_no and ack.digest != self._settled_digest:
                raise ProtocolError("an ack's digest differs from the settled frame's")
            return
        oldest = self._unsettled[0] if self._unsettled else None
        if oldest is None or (ack.no, ack.digest) != (oldest.no, oldest.digest):
            raise ProtocolError("an ack is not for the oldest unsettled frame")
        _check_indexes_untrusted(ack, oldest)
        self._unsettled.popleft()
        self._settled_no, self._settled_digest = ack.no, ack.digest
        self._window.settled(ack.no, now_ms, more=self._has_backlog)
        self._acks.append(Settlement(ack.no, ack.digest, tuple(ack.rejected), ack.wanted or (), ack.dropped))
        self._reopened_at = None  # progress lifts the rate limit on reopening
        self._watermarks_blocked = False
        if ack.rejected and not oldest.live:  # rejected live events return with the backlog
            self._note_rejection(now_ms)

    def nak_untrusted(self, nak: Nak, now_ms: int) -> None:
        """Send again from `expected` if that is staged; otherwise begin a new epoch (protocol §8)."""
        if nak.epoch != self._epoch or self._opening is not None or self._stopped:
            return  # the nak is about an epoch that has been or will be replaced
        if nak.expected <= self._settled_no:  # the peer has lost acknowledged frames; 0 means the whole epoch
            self._schedule_epoch("genesis", now_ms)
        elif nak.expected <= self._known_no:
            if self._resend_from is None or nak.expected < self._resend_from:
                self._resend_from = nak.expected
        else:  # the peer expects a frame that is not staged
            self._schedule_epoch("settled", now_ms)

    def request_untrusted(self, request: Request) -> bool:
        """Queue a request. Return False if the queue is full; the peer repeats the request when it reconnects."""
        if len(self._requests) >= REQUESTS_PER_PEER:
            return False
        self._requests.append(request)
        return True

    def log_grew(self, now_ms: int) -> None:
        """Schedule staging because the log grew, including rejected events whose backoff has ended."""
        if self._has_rejections and self.idle and _is_due(self._retry_at, now_ms, CYCLE_MS):
            self._retry_rejected = True
        self._stage_wanted = True
        self._live_wanted = True
        self._rescan_at = None

    def log_grew_by_peer(self, now_ms: int) -> None:
        """Schedule staging after `RESCAN_MS`: events that came from this peer are not urgent to relay back."""
        if self._rescan_at is None:
            self._rescan_at = now_ms + RESCAN_MS

    def watermarks_advanced(self, now_ms: int) -> None:
        """Report watermarks without delay. Used for rare changes, such as adopting a peer's claims."""
        self._watermarks_wanted = True
        self._watermarks_at = now_ms

    def want_watermarks(self) -> None:
        """Report watermarks once everything is staged (protocol §6)."""
        self._watermarks_wanted = True

    def refilter(self, now_ms: int, *, widened: bool) -> None:
        """Stage again after a policy change. Discard staged frames, which may violate it, unless it only `widened`."""
        if self._epoch is not None and self._unsettled and not widened:
            self._schedule_epoch("settled", now_ms, forced=False)
        self.log_grew(now_ms)

    def set_paused(self, paused: bool, now_ms: int) -> list[Effect]:
        """Pause or resume publishing. While paused, acks still settle but nothing is staged, sent or opened."""
        resumes = self._paused and not paused
        self._paused = paused
        return self._resume_or_restart(now_ms) if resumes and self._has_hello else []

    def stop(self) -> None:
        """Stop the stream without moving its cursor, because its state is unreadable (protocol §8.9).

        It is retried from the settled cursor once per cycle, in case it was repaired.
        """
        self._stopped = True
        self._busy = False

    def wake(self, now_ms: int) -> None:
        """Start a sync cycle now, which also retries a stopped stream."""
        self._cycle_at = now_ms
        self._retry_at = now_ms

    # --- Jobs.

    def pump(self, now_ms: int) -> list[Effect]:
        """Return the next job, if one is due and none is running."""
        if self._busy or not self._has_hello:
            return []
        if self._stopped and not self._retry_stopped(now_ms):
            return []
        if _is_due(self._cycle_at, now_ms, CYCLE_MS):
            self._start_cycle(now_ms)
        if self._rescan_at is not None and _is_due(self._rescan_at, now_ms, RESCAN_MS):
            self.log_grew(now_ms)
        if self._offer_delay.end_if_due(now_ms):
            self._stage_wanted = True
        job = self._next_job(now_ms)
        if job is None:
            return []
        self._busy = True
        return [job]

    def _retry_stopped(self, now_ms: int) -> bool:
        """Restart a stopped stream if its cycle is due. Return whether a job may run, if only to settle acks."""
        if not self._paused and _is_due(self._cycle_at, now_ms, CYCLE_MS):
            self._stopped = False
            self._schedule_epoch("settled", now_ms, forced=False)
        return not self._stopped or bool(self._acks)

    def advanced(self, result: AdvanceResult | None, now_ms: int) -> list[Effect]:
        """Send the newly staged frames. None means that another connection took over the stream."""
        self._busy = False
        if result is None:
            return [_TAKEN_OVER]
        self._forget_settled(result.settled_no)  # another session for this peer may have settled some
        self._has_backlog = result.more
        self._stage_wanted = self._stage_wanted or result.more
        self._live_after = result.live_after
        self._newest_live = result.newest_live or self._newest_live
        if self._watermarks_asked:
            self._watermarks_blocked = result.watermarks is None
            if self._watermarks_blocked:  # events remain to be staged first, so ask again after the next ack
                self._watermarks_wanted = True
                self._watermarks_at = now_ms
        # `seen_to` is set if the job scanned the log for offers. Events left `waiting` start the delay.
        if result.seen_to is not None:
            self._offer_delay.log_scanned(result.seen_to, now_ms, waiting=result.waiting, more=result.more)
        new_frames = self._track_staged(result.frames)
        if self._opening is not None or self._resend_from is not None or self._paused:
            return []  # they go out with the resend, or are discarded
        return self._send(new_frames, now_ms)

    def resent(self, frames: tuple[StagedFrame, ...] | None, now_ms: int) -> list[Effect]:
        """Resend staged frames. None means that they were staged under an outdated filter and must be discarded."""
        self._busy = False
        if frames is None:
            self._schedule_epoch("settled", now_ms, forced=False)
            return []
        self._track_staged(frames)
        if self._opening is not None or self._paused:  # the stream changed while the job ran
            return []
        return self._send([each for each in frames if each.staged.no > self._settled_no], now_ms)

    def epoch_opened(self, outbound: OutboundStream | None) -> list[Effect]:
        """Announce a newly stored epoch and start staging. None means that another connection took over the stream."""
        self._busy = False
        if outbound is None:
            return [_TAKEN_OVER]
        if self._epoch is not None:
            self._past_epochs.add(self._epoch)
        self._load(outbound)
        self._known_no = self._last_no()
        self._acks.clear()  # they refer to frames discarded with the old epoch
        self._opening = None
        self._resend_from = None
        self._stage_wanted = self._retry_rejected = True
        self._live_after = self._newest_live = 0
        self._live_wanted = True
        self._window.forget_all()
        return [] if self._paused else [self._open_frame()]

    def answer_stored(self) -> None:
        """Start staging the answer to a request, now that it is queued durably."""
        self._busy = False
        self._stage_wanted = True

    # --- Decisions.

    def _resume_or_restart(self, now_ms: int) -> list[Effect]:
        """Resume the stream where the peer's hello says it is, or else schedule a new epoch."""
        self._stage_wanted = self._retry_rejected = True
        if self._stopped or self._paused:
            return []
        # Once this connection has sent an `open`, as before a pause, the position in the hello is outdated.
        # An epoch that has just started at genesis can be used even though the peer has not seen it.
        can_resume = self._epoch is not None and (self._sent_open or self._same_stream() or self._just_rewound(now_ms))
        if not can_resume:
            self._schedule_epoch("genesis", now_ms)
            return []
        self._resend_from = self._settled_no + 1 if self._unsettled else None
        return [self._open_frame()]

    def _just_rewound(self, now_ms: int) -> bool:
        """Return whether the stream restarted at genesis moments ago, but the peer disconnected before seeing it.

        That epoch can be used as it is, whereas another restart would have to wait for the rate limit.
        """
        unknown_to_peer = self._peer_position is None or self._peer_position.epoch != self._epoch
        # `_replaces` is empty for an epoch that starts at genesis.
        unused = self._settled_no == 0 and not self._replaces
        return unknown_to_peer and unused and rewind_wait_ms(self._rewound_ms, now_ms) > 0

    def _same_stream(self) -> bool:
        """Return whether the last frame in the peer's hello is one from which this stream can continue."""
        assert self._epoch is not None
        return same_stream(
            self._peer_position,
            self._epoch,
            self._settled_no,
            self._settled_digest,
            tuple(self._unsettled),
            self._replaces,
        )

    def _start_cycle(self, now_ms: int) -> None:
        """Start a cycle. This happens at least every 30 s, even if the log seems unchanged (protocol §8)."""
        self._cycle_at = now_ms + CYCLE_MS
        self._stage_wanted = True
        self._watermarks_blocked = False
        self._watermarks_wanted = True  # earlier reports left out the authors whose offers were delayed
        if not self._has_rejections:
            self._retry_backoff_ms = 0
        self._retry_rejected = self._retry_rejected or _is_due(self._retry_at, now_ms, CYCLE_MS)

    def _next_job(self, now_ms: int) -> Effect | None:
        """Return the most urgent job, following the table of phases above, or None."""
        cannot_stage = self._opening is not None or self._resend_from is not None or self._paused or self._stopped
        if self._acks and cannot_stage:
            return self._advance_job(now_ms, room=0)  # settle first: a new epoch starts at the settled cursor
        if self._paused or self._stopped:
            return None
        if self._opening is not None:
            return NewEpoch(self._epoch, self._opening) if _is_due(self._open_at, now_ms, GENESIS_REWIND_MS) else None
        if self._resend_from is not None:
            assert self._epoch is not None
            first = max(self._resend_from, self._settled_no + 1)
            self._resend_from = None
            return Resend(self._epoch, first)
        if self._requests:
            return Answer(self._requests.popleft())
        room, live_room = self._room(), self._live_room()
        report_due = self._can_report_watermarks and _is_due(self._watermarks_at, now_ms, WATERMARKS_MS)
        if self._acks or report_due or (room > 0 and self._stage_wanted) or (live_room > 0 and self._live_wanted):
            return self._advance_job(now_ms, room, live_room)
        return None

    def _room(self) -> int:
        """Return how many backlog frames may be staged. Part of the window is reserved for live frames."""
        live_in_flight = sum(each.live for each in self._unsettled)
        reserved = max(LIVE_FRAMES - live_in_flight, 0)
        free = WINDOW_FRAMES - len(self._unsettled) - reserved
        return max(min(free, self._window.room), 0)

    def _live_room(self) -> int:
        live = sum(each.live for each in self._unsettled)
        return min(LIVE_FRAMES - live, WINDOW_FRAMES - len(self._unsettled))

    def _advance_job(self, now_ms: int, room: int, live_room: int = 0) -> Effect | None:
        """Return the job that settles acks and stages up to `room` frames, and clear the work that it takes over.

        `live_room` is the number of live frames that it may stage. Retries of rejected events and watermark reports
        stay pending while there is no `room`. Returns None if no epoch is open.
        """
        if self._epoch is None:
            return None
        job = Advance(
            epoch=self._epoch,
            settled=tuple(self._acks),
            known_no=self._known_no,
            room=room,
            retry=self._retry_rejected and room > 0,
            watermarks=self._wants_report and room > 0 and _is_due(self._watermarks_at, now_ms, WATERMARKS_MS),
            batch=self._window.events,
            live_after=self._live_after,
            live_room=live_room,
            linked=self.peer_links,
            offer_to=self._offer_delay.due_to,
        )
        self._acks.clear()
        if live_room:
            self._live_wanted = False
        if room > 0:
            self._stage_wanted = self._retry_rejected = False
        if job.retry:
            self._has_rejections = False
        self._watermarks_asked = job.watermarks
        if job.watermarks:
            self._watermarks_wanted = False
            self._watermarks_at = now_ms + WATERMARKS_MS
        return job

    def _schedule_epoch(self, at: RewindPoint, now_ms: int, *, forced: bool = True) -> None:
        """Schedule a new epoch. Those `forced` by the peer are rate-limited; others start at once."""
        # A scheduled epoch is replaced only by one that goes further back, or starts sooner.
        if self._opening is not None and (at == "settled" or (forced and self._opening == "genesis")):
            return
        wait = 0
        if forced and self._reopened_at is not None:
            wait = min(max(self._reopened_at + REOPEN_MS - now_ms, 0), REOPEN_MS)
        if forced and at == "genesis":
            wait = max(wait, rewind_wait_ms(self._rewound_ms, now_ms))
        self._opening = at
        self._open_at = now_ms + wait
        if forced:
            self._reopened_at = self._open_at

    def _note_rejection(self, now_ms: int) -> None:
        self._has_rejections = True
        self._retry_at = now_ms + self._retry_backoff_ms
        self._retry_backoff_ms = min(max(2 * self._retry_backoff_ms, RETRY_MS), CYCLE_MS)

    def _open_frame(self) -> SendEvents:
        assert self._epoch is not None
        self._sent_open = True
        return SendEvents(frame(encode_frame(Open(epoch=self._epoch, next=self._settled_no + 1))))

    def _send(self, frames: Iterable[StagedFrame], now_ms: int) -> list[Effect]:
        effects: list[Effect] = []
        for each in frames:
            self._window.sent(each.staged.no, each.load, now_ms)
            effects.append(SendEvents(frame(each.cbor)))
        return effects

    def _load(self, outbound: OutboundStream) -> None:
        self._epoch = outbound.epoch
        self._settled_no = outbound.settled_no
        self._settled_digest = outbound.settled_digest
        self._unsettled = deque(outbound.staged)
        self._rewound_ms = outbound.rewound_ms
        self._replaces = outbound.replaces

    def _last_no(self) -> int:
        """Return the number of the newest frame of this epoch, whether settled or not."""
        return self._unsettled[-1].no if self._unsettled else self._settled_no

    def _track_staged(self, frames: Iterable[StagedFrame]) -> list[StagedFrame]:
        """Track and return the new frames staged by the last job or by another session for this peer."""
        new_frames = [each for each in frames if each.staged.no > self._known_no]
        self._unsettled.extend(each.staged for each in new_frames)
        if new_frames:
            self._known_no = new_frames[-1].staged.no
        return new_frames

    def _forget_settled(self, settled_no: int) -> None:
        """Drop frames that an overlapping session for this peer has settled."""
        while self._unsettled and self._unsettled[0].no <= settled_no:
            settled = self._unsettled.popleft()
            self._settled_no, self._settled_digest = settled.no, settled.digest
            self._window.forget(settled.no)
