"""The sans-I/O state machine for one authenticated connection (protocol §8). `meshnode.sync` describes its use.

A connection carries two independent event streams, one in each direction, and a control stream for the hellos, acks,
naks, requests and watermarks. `Sender` and `Receiver` each own one direction. The session decodes frames, routes them,
and passes through these stages:

========  ==================  ===================================================================
stage     condition           the peer's frames
========  ==================  ===================================================================
unknown   not `_admitted`     only an `introduce` is accepted; the driver decides on its records
loading   `_sender` is None   are kept until `start` brings the stored state
greeting  `hello` is None     the hello must come next; event frames are kept until it does
running   otherwise           are routed to the sender and the receiver
leaving   `_leaving`          the peer said `bye`, so no more jobs start
closed    `_closed`           are ignored
========  ==================  ===================================================================

Frames must be kept because the peer does not wait for this node's disk, and because QUIC does not order one stream
against another: events can arrive before the hello.

Inputs that can cause work go through `_process`, which turns a ProtocolError into a `Close` and then starts the jobs
that are due.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from msgspec.structs import replace

from meshnode.codec.framing import FrameReader, frame
from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import FRAME_BYTES, HELLO_BYTES, INTRODUCE_BYTES
from meshnode.model.hlc import ZERO, beyond_skew
from meshnode.sync.effects import (
    Close,
    Effect,
    Introduced,
    Notice,
    PeerBye,
    PeerCompares,
    PeerHello,
    PeerIrohRecords,
    PeerProgress,
    PeerWatermarks,
    RolledBack,
    SendControl,
)
from meshnode.sync.frame_counts import FrameCounts
from meshnode.sync.handshake import (
    HelloInfo,
    RestoreDetector,
    check_hello_untrusted,
    control_message,
    hello_effects,
    holds_more,
    own_hello,
    truncate_label,
    without_skew,
)
from meshnode.sync.link_reports import LinkReporter
from meshnode.sync.receiver import EarlyFrames, Receiver
from meshnode.sync.sender import Sender
from meshnode.sync.watermarks import ReceivedWatermarks, SentWatermarks
from meshnode.wire.frame_decoder import decode_control_untrusted, decode_events_untrusted
from meshnode.wire.frames import (
    FEATURES,
    Ack,
    Bye,
    CompareFrame,
    ControlFrame,
    Hello,
    Introduce,
    IrohRecords,
    Links,
    Nak,
    Open,
    Pending,
    Progress,
    Request,
    Watermarks,
    digest,
)
from meshnode.wire.stream_state import (
    AdvanceResult,
    CommitResult,
    GroupName,
    LinkState,
    OutboundStream,
    PeerWatermark,
    ReceivedFrame,
    StagedFrame,
)

type _Work = Callable[[], list[Effect]]


class SyncSession:
    """Performs the handshake, then routes frames to the sender and the receiver."""

    def __init__(self, greeting: HelloInfo, peer: bytes, *, admitted: bool = True) -> None:
        self.peer = peer
        self.hello: Hello | None = None
        self.outdated_hello: Hello | None = None  # one that was refused because it lacks a feature
        self.counts = FrameCounts()  # the driver may replace this with the node's shared counters
        self._greeting = greeting
        self._admitted = admitted
        self._introduced = False
        self._closed = False
        self._leaving = False
        self._publishing_paused = False
        self._state = LinkState(None, None)
        self._sender: Sender | None = None
        self._receiver = Receiver(None)
        # A non-member may send only a hello and an introduce, which have smaller size limits.
        self._control = FrameReader(FRAME_BYTES if admitted else max(HELLO_BYTES, INTRODUCE_BYTES))
        self._events = FrameReader(FRAME_BYTES)
        self._early = EarlyFrames()
        self._restore_detector = RestoreDetector(greeting.site)
        self._requested: dict[bytes, None] = {}  # our history requests on this connection, as CBOR; an ordered set
        self._links = LinkReporter(peer)
        self._sent_watermarks = SentWatermarks()
        self._received_watermarks = ReceivedWatermarks()
        self.incoming = 0
        """The number of events that the peer last said it has yet to deliver."""
        self.stopped: str | None = None
        """Why the outbound stream is stopped (protocol §8.9), "" if it is running, or None if not yet tried."""

    # --- State.

    @property
    def closed(self) -> bool:
        """Whether the session has ended and ignores further input."""
        return self._closed

    @property
    def in_flight(self) -> int:
        return self._sender.in_flight if self._sender else 0

    @property
    def newest_live_acked(self) -> int:
        return self._sender.newest_live_acked if self._sender else 0

    @property
    def may_publish(self) -> bool:
        """Whether events may be sent (protocol §8.8)."""
        return not self._publishing_paused

    @property
    def is_sending(self) -> bool:
        return self._sender is not None and self._sender.is_sending

    @property
    def uncommitted_bytes(self) -> int:
        """The size of received, uncommitted event frames. The driver uses it for back-pressure."""
        return self._receiver.uncommitted_bytes + self._early.event_bytes

    @property
    def queued(self) -> tuple[ReceivedFrame, ...]:
        """Frames waiting to be committed. The driver may verify their signatures in advance."""
        return self._receiver.queued

    @property
    def peer_watermarks(self) -> dict[GroupName, PeerWatermark]:
        """The watermarks that the peer reported on this connection, for `status` and `wait`."""
        return self._received_watermarks.entries

    def drain_peer_watermarks(self) -> dict[GroupName, PeerWatermark]:
        """Return a bounded batch of the peer's watermarks that advanced since the last call, for storing."""
        return self._received_watermarks.drain_advanced()

    @property
    def peer_sent_watermarks(self) -> bool:
        """Whether the peer has reported watermarks, which it first does once its whole backlog is on the way."""
        return self._received_watermarks.has_reported

    @property
    def awaits_backlog(self) -> bool:
        """Whether older events may be missing even if the newest are here, since `live` frames send those first."""
        return self.hello is not None and self._receiver.awaits_backlog(self._received_watermarks)

    def next_timer(self) -> int | None:
        """Return when `timer` is next due, in wall-clock milliseconds, or None."""
        if self._closed or self._leaving or self._sender is None or self.hello is None:
            return None
        due = [self._sender.next_timer(), self._sent_watermarks.next_timer(), self._links.next_timer()]
        return min((each for each in due if each is not None), default=None)

    @property
    def peer_links(self) -> frozenset[bytes] | None:
        """The peer's connections, or None if it has not reported them (protocol §14)."""
        return self._sender.peer_links if self._sender else None

    # --- Inputs from the connection.

    def open_to_non_member(self) -> list[Effect]:
        """Open the control stream of a link that we dialed, or an unknown peer could not introduce itself on it.

        The frame has no records, because the peer may not be a member.
        """
        # Only one `introduce` is allowed, so `start` must not send another.
        self._greeting = replace(self._greeting, introduce=())
        return [control_message(Introduce(records=()))]

    def start(self, state: LinkState, now_ms: int) -> list[Effect]:
        """Send our hello. The peer must be a member, and `state` is its stored delivery state."""
        if self._closed or self._sender is not None:
            return []
        self._admitted = True
        self._control.set_limit(FRAME_BYTES)  # a non-member's frames had a lower limit
        self._state = state
        # The smaller site id offers sooner, so that the two sides do not offer each other the same events.
        self._sender = Sender(state.outbound, state.past_epochs, offers_first=self._greeting.site < self.peer)
        self._receiver = Receiver(state.inbound, state.link)
        effects: list[Effect] = []
        if state.outbound_fault is not None:  # our stored stream is unreadable, but receiving still works
            effects.extend(self._stop_sending(state.outbound_fault))
        self._sender.set_paused(self._publishing_paused, now_ms)
        if self._greeting.introduce:
            effects.append(control_message(Introduce(records=self._greeting.introduce)))
        effects.append(control_message(own_hello(self._greeting, state, self._receiver.position, now_ms)))
        early = self._early.take_control()
        return effects + self._process(lambda: self._control_frames_untrusted(early, now_ms), now_ms)

    def control_untrusted(self, data: bytes, now_ms: int) -> list[Effect]:
        return self._process(lambda: self._control_frames_untrusted(self._control.feed(data), now_ms), now_ms)

    def events_untrusted(self, data: bytes, now_ms: int) -> list[Effect]:
        return self._process(lambda: self._event_frames_untrusted(self._events.feed(data)), now_ms)

    def timer(self, now_ms: int) -> list[Effect]:
        """Run the work that `next_timer` scheduled. Safe to call at any time."""
        return self._start_due_jobs(now_ms)

    def send_bye(self, code: CloseCode, reason: str) -> list[Effect]:
        """Close the session. A `bye` with the reason is sent first, unless the peer's hello has yet to arrive."""
        if self._closed:
            return []
        self._shut_down()
        bye: list[Effect] = [control_message(Bye(code=int(code), reason=truncate_label(reason)))] if self.hello else []
        return [*bye, Close(code, reason)]

    # --- Inputs from this node.

    def log_grew(self, now_ms: int) -> list[Effect]:
        """Handle events or records committed outside this session."""
        if self._sender is not None:
            self._sender.log_grew(now_ms)
            self._sender.want_watermarks()
            self._sent_watermarks.postpone(now_ms)  # deferred watermarks wait for a pause in writes
        return self._start_due_jobs(now_ms)

    def wake(self, now_ms: int) -> list[Effect]:
        if self._sender is not None:
            self._sender.wake(now_ms)
        return self._start_due_jobs(now_ms)

    def linked(self, sites: Iterable[bytes], now_ms: int) -> list[Effect]:
        self._links.set_links(sites)
        return self._start_due_jobs(now_ms)

    def hurry(self, now_ms: int) -> list[Effect]:
        """Send delayed offers now, because a caller is waiting for the peer to catch up."""
        if self._sender is not None:
            self._sender.hurry()
        return self._start_due_jobs(now_ms)

    def requests(self, bodies: Iterable[bytes], now_ms: int) -> list[Effect]:
        """Send this node's outstanding requests (CBOR frames), each once per connection, after the peer's hello."""
        fresh = [body for body in bodies if body not in self._requested]
        self._requested.update(dict.fromkeys(fresh))
        return [] if self.hello is None or self._closed else self._send_requests(fresh)

    def send(self, message: CompareFrame | Progress | Pending | IrohRecords) -> list[Effect]:
        """Send a frame that does not affect delivery. It is dropped before the peer's hello and after the end."""
        return [] if self.hello is None or self._closed else [control_message(message)]

    def publish(self, allowed: bool, now_ms: int) -> list[Effect]:
        """Allow or pause sending events. It pauses while another copy of this device may be running (protocol §8.8)."""
        self._publishing_paused = not allowed
        if self._sender is None:
            return []
        effects = self._sender.set_paused(self._publishing_paused, now_ms)
        return self._process(lambda: effects, now_ms)

    def policy_changed(self, now_ms: int, *, widened: bool) -> list[Effect]:
        """Apply a policy change. Staged frames are rebuilt unless the policy only `widened`.

        The transaction that changed the policy has already queued the events skipped before.
        """
        if self._sender is not None:
            self._sender.refilter(now_ms, widened=widened)
        return self._start_due_jobs(now_ms)

    # --- Job results.

    def advanced(self, result: AdvanceResult | None, now_ms: int) -> list[Effect]:
        """Send the frames that an `Advance` job has stored. None means that another session took over the stream."""
        return self._process(lambda: self._advanced(result, now_ms), now_ms)

    def resent(self, frames: tuple[StagedFrame, ...] | None, now_ms: int) -> list[Effect]:
        """Handle the result of `Resend`. None means that the staged frames no longer pass the peer's filter."""
        return self._process(lambda: self._started_sender().resent(frames, now_ms), now_ms)

    def epoch_opened(self, stream: OutboundStream | None, now_ms: int) -> list[Effect]:
        """Handle the result of `NewEpoch`. None means that another session changed the stored epoch."""
        self._sent_watermarks = SentWatermarks()  # reports tied to the old epoch may never have taken effect
        return self._process(lambda: self._started_sender().epoch_opened(stream), now_ms)

    def answer_stored(self, stored: bool, now_ms: int) -> list[Effect]:
        """Handle the result of `Answer`. False means that the peer has too many unanswered requests."""
        self._started_sender().answer_stored()
        notice = Notice("request-limit", "the peer has too many unanswered requests")
        return self._process(lambda: [] if stored else [notice], now_ms)

    def committed(self, result: CommitResult | None, now_ms: int) -> list[Effect]:
        """Acknowledge the frames that a `Commit` has stored, and schedule the watermark reports that follow from it.

        `result` is None if another connection took over the stream.
        """
        sender = self._started_sender()
        if result is not None and result.only_own_events and not sender.delays_offers:
            # Nothing goes back to their author but its watermark, so one job after a pause in writes is enough.
            self._sent_watermarks.defer(now_ms)
            self._sent_watermarks.postpone(now_ms)
        elif result is not None:
            sender.want_watermarks()
            if result.claimed:  # we adopted some of the peer's watermarks
                sender.watermarks_advanced(now_ms)
            if result.added:
                self._sent_watermarks.postpone(now_ms)  # deferred watermarks wait for a pause in writes
            if result.added or result.offered:  # our cursors can pass the events that the peer has shown it has
                sender.log_grew_by_peer(now_ms)
            if result.answered:  # our open history request may have kept us from adopting its watermarks
                self._received_watermarks.requeue_claims()
        return self._process(lambda: self._committed(result), now_ms)

    def stream_failed(self, reason: str, now_ms: int) -> list[Effect]:
        """Stop sending because a job found unreadable state. Receiving continues (protocol §8.9)."""
        return self._process(lambda: self._stop_sending(reason), now_ms)

    # --- Frames.

    def _control_frames_untrusted(self, frames: Sequence[bytes], now_ms: int) -> list[Effect]:
        """Handle control frames in order. Until `start` is called, buffer all but a non-member's introduction."""
        effects: list[Effect] = []
        try:
            for index, cbor in enumerate(frames):
                if self._sender is None and (self._introduced or self._admitted):
                    self._early.keep_control_untrusted(frames[index:])
                    return effects
                effects.extend(self._control_frame_untrusted(cbor, now_ms))
        except ProtocolError as error:
            return effects + self._fail(error)  # earlier frames still take effect
        return effects

    def _control_frame_untrusted(self, cbor: bytes, now_ms: int) -> list[Effect]:
        """Decode and handle one control frame, enforcing the order: an optional introduce, the hello, then the rest."""
        message = decode_control_untrusted(cbor)
        self.counts.received(cbor)
        if isinstance(message, Introduce):
            return self._introduce_untrusted(message)
        if not self._admitted:
            raise ProtocolError("the site is not a member of this mesh", CloseCode.NOT_A_MEMBER)
        if isinstance(message, Hello):
            return self._hello_untrusted(message, now_ms)
        if self.hello is None:
            raise ProtocolError("the hello must come first")
        return self._message_untrusted(message, now_ms)

    def _message_untrusted(self, message: ControlFrame, now_ms: int) -> list[Effect]:
        if isinstance(message, CompareFrame):
            return [PeerCompares(message)]
        match message:
            case Ack():
                return self._ack_untrusted(message, now_ms)
            case Nak():
                self._started_sender().nak_untrusted(message, now_ms)
            case Request():
                if not self._started_sender().request_untrusted(message):
                    return [Notice("request-limit", "the peer sends requests faster than they can be answered")]
            case Watermarks():
                return self._watermarks_untrusted(message, now_ms)
            case Links():
                self._started_sender().set_peer_links(frozenset(message.sites))
            case Progress():
                return [PeerProgress(message)]
            case Pending():
                self.incoming = message.events
            case IrohRecords():
                return [PeerIrohRecords(message)]
            case Bye():
                self._leaving = True
                return [PeerBye(message.code, message.reason)]
        return []

    def _introduce_untrusted(self, message: Introduce) -> list[Effect]:
        """Pass on the membership records with which the peer proves that it has joined."""
        if self._introduced or self.hello is not None:
            raise ProtocolError("an introduce frame must come first and only once")
        self._introduced = True
        return [Introduced(tuple(message.records))]

    def _hello_untrusted(self, hello: Hello, now_ms: int) -> list[Effect]:
        """Check for a restore of this node, send our requests and resume the outbound stream."""
        if self.hello is not None:
            raise ProtocolError("a second hello")
        scope = check_hello_untrusted(hello, self.peer)
        if not set(FEATURES).issubset(hello.features):
            self.outdated_hello = hello
            # The peer shows this reason in its own status.
            raise ProtocolError(f"meshnode is too old to sync: upgrade it on {hello.name}", CloseCode.VERSION)
        # If the peer has a newer event by this device (`claimed`) than we do (`known`), we were restored.
        claimed = hello.max_hlc.get(self._greeting.site, ZERO)
        hello, skewed = without_skew(hello, now_ms)
        self.hello = hello
        known = max(self._state.own_newest, dict(self._state.max_hlc).get(self._greeting.site, ZERO))
        outstanding = (*self._requested, *self._state.requests)
        self._restore_detector.hello_received(
            claimed, skewed=self._greeting.site not in hello.max_hlc, known=known, outstanding=outstanding
        )
        effects: list[Effect] = [PeerHello(hello, scope, hello.wall - now_ms, claimed)]
        effects.extend(hello_effects(hello, skewed, known, self._greeting.site, now_ms))
        if holds_more(hello.inbound, self._state.outbound, self._state.past_epochs):
            effects.append(RolledBack(None, everything=True))  # the lost frames may have included offers
        # Send the requests that were made before this hello, and then the stored ones that are not among them.
        effects.extend(self._send_requests(self._requested))
        effects.extend(self.requests(self._state.requests, now_ms))
        effects.extend(self._started_sender().hello_received(hello.inbound, now_ms))
        self._started_sender().want_watermarks()
        return effects + self._event_frames_untrusted(self._early.take_events())

    def _ack_untrusted(self, ack: Ack, now_ms: int) -> list[Effect]:
        """Pass an ack to the sender. If the peer's clock is too far ahead, the ack counts but causes a notice."""
        self._started_sender().ack_untrusted(ack, now_ms)
        if beyond_skew(ack.hlc.physical, now_ms):
            return [Notice("skew", "a timestamp in the peer's ack is too far in the future")]
        return []

    def _watermarks_untrusted(self, message: Watermarks, now_ms: int) -> list[Effect]:
        """Record how far the peer has applied each author's events, with a notice if some are deferred as too new."""
        skewed = self._received_watermarks.take_untrusted(message, now_ms)
        effects: list[Effect] = [PeerWatermarks(len(message.entries))]
        if skewed:
            effects.append(Notice("skew", f"{skewed} watermarks are too far in the future"))
        return effects

    def _event_frames_untrusted(self, frames: Sequence[bytes]) -> list[Effect]:
        if self.hello is None:  # the event stream may overtake the control stream
            self._early.keep_events_untrusted(frames)
            return []
        effects: list[Effect] = []
        try:
            for cbor in frames:
                effects.extend(self._event_frame_untrusted(cbor))
        except ProtocolError as error:
            return effects + self._fail(error)  # earlier frames still take effect
        return effects

    def _event_frame_untrusted(self, cbor: bytes) -> list[Effect]:
        """Pass a frame of the event stream to the receiver. An `open` names the epoch of the frames that follow."""
        message = decode_events_untrusted(cbor)
        self.counts.received(cbor)
        if isinstance(message, Open):
            self._receiver.open_untrusted(message)
            return []
        return self._receiver.frame_untrusted(message, digest(cbor), len(cbor))

    # --- Helpers.

    def _committed(self, result: CommitResult | None) -> list[Effect]:
        """Acknowledge committed frames, and request our own history if the peer has events that we lost."""
        effects = self._receiver.committed(result)
        if result is not None:
            effects.extend(self._restore_detector.claim_received(result.own_ahead, self._requested))
            effects.extend(self._restore_detector.requests_answered(result.answered, result.own_newest))
        return effects

    def _advanced(self, result: AdvanceResult | None, now_ms: int) -> list[Effect]:
        """Pass the result of an `Advance` job to the sender, and report any watermarks that came with it."""
        effects = self._started_sender().advanced(result, now_ms)
        if not self._started_sender().is_stalled:
            self.stopped = ""  # clears the reason for an earlier stop
        if result is not None and result.watermarks is not None:
            # These authors reach the peer without a relay, so their watermarks can wait.
            direct = {self._greeting.site, self.peer, *(self.peer_links or ())}
            entries = self._sent_watermarks.select_due(result.watermarks, direct, now_ms)
            # The report names our last staged frame, because the peer may adopt it only once it has that frame.
            effects.extend(
                map(control_message, self._sent_watermarks.messages(entries, *self._started_sender().last_staged))
            )
        return effects

    def _report_links(self, now_ms: int) -> list[Effect]:
        """Tell the peer whom we are connected to, if due. The first report may be empty."""
        report = self._links.due(now_ms) if self.hello is not None else None
        return [] if report is None else [control_message(report)]

    def _send_requests(self, bodies: Iterable[bytes]) -> list[Effect]:
        return [SendControl(frame(body)) for body in bodies]

    def _stop_sending(self, reason: str) -> list[Effect]:
        self._started_sender().stop()
        self.stopped = reason
        return [Notice("unreadable-state", reason)]

    def _started_sender(self) -> Sender:
        assert self._sender is not None, "the session was not started"
        return self._sender

    def _process(self, work: _Work, now_ms: int) -> list[Effect]:
        """Process one input, then start any jobs that are due. A ProtocolError closes only this connection."""
        if self._closed:
            return []
        try:
            effects = work()
        except ProtocolError as error:
            effects = self._fail(error)
        if any(isinstance(effect, Close) for effect in effects):
            self._shut_down()
            # Valid acks that preceded the error are dropped. The peer repeats them on the next connection.
            return effects
        return [*effects, *self._start_due_jobs(now_ms)]

    def _start_due_jobs(self, now_ms: int) -> list[Effect]:
        if self._closed or self._leaving or self._sender is None:
            return []
        effects = [*self._time_passed(now_ms), *self._report_links(now_ms)]
        return [*effects, *self._receiver.pump(self._received_watermarks), *self._sender.pump(now_ms)]

    def _time_passed(self, now_ms: int) -> Iterator[Effect]:
        """Release our delayed watermarks if they are due, and accept the peer's that were too far in the future."""
        if self._sent_watermarks.release_if_due(now_ms):
            self._started_sender().watermarks_advanced(now_ms)
        accepted = self._received_watermarks.time_passed(now_ms)
        if accepted:
            yield PeerWatermarks(accepted)
        # Likewise for a claim that the peer has newer events of ours than we know, as after a restore.
        yield from self._restore_detector.time_passed(now_ms, self._requested)

    def _fail(self, error: ProtocolError) -> list[Effect]:
        self._shut_down()
        return [Close(error.code, truncate_label(str(error)))]

    def _shut_down(self) -> None:
        """Close and free the peer's buffered data, since running jobs may keep the session alive for long."""
        self._closed = True
        self._early.clear()
        self._control, self._events = FrameReader(), FrameReader()
        self._receiver.release()
