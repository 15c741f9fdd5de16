"""Run one peer's `SyncSession` over its link, executing its effects in order (protocol §8).

The driver follows the contract of `meshnode.sync`, and sends stream bytes at once. No driver state outlives the link.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.delivery import session_setup
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.delivery.relay_watermarks import save_peer_watermarks_untrusted
from meshnode.engine.members.membership import accept_introduction_untrusted, accept_retirement_untrusted
from meshnode.errors import CloseCode, CorruptStateError, MeshError, ProtocolError
from meshnode.limits import HANDSHAKE_S, UNCOMMITTED_BYTES
from meshnode.mesh.replication.peer_status import PeerState
from meshnode.mesh.replication.session_jobs import (
    OutboundJob,
    PendingResults,
    Reply,
    VerifyAhead,
    run_commit,
    run_outbound,
    stream_failed,
    verified,
    verify_frame,
)
from meshnode.model.site import short_text
from meshnode.net.transport.interface import PEER_FULL, TOO_MANY_PEERS
from meshnode.net.transport.link import Link
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import Storage
from meshnode.store.delivery.backlog import backlog
from meshnode.store.sqlite.database import Tx
from meshnode.sync.effects import (
    Advance,
    Close,
    Commit,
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
    SendEvents,
)
from meshnode.sync.link_reports import BacklogReports
from meshnode.sync.session import SyncSession
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import ChangeNotifier, EarliestTimer, start_tracked
from meshnode.wire.frames import CompareFrame, IrohRecords, Pending, Progress
from meshnode.wire.stream_state import PATH, CommitResult, GroupName, PeerWatermark

NOTICE_PAUSE_S = 1.0  # minimum interval between writes of one link's notices
WATERMARK_PAUSE_S = 10.0  # minimum interval between writes of a peer's watermarks; memory is updated immediately
_CLOCK_RESOLUTION_S = 0.001  # a session's times are whole milliseconds

logger = logging.getLogger("meshnode.node")


class SessionEnd(msgspec.Struct, frozen=True):
    code: CloseCode | None
    reason: str
    local: bool  # this node closed it

    @property
    def name(self) -> str:
        return "silent" if self.code is None else self.code.name.lower().replace("_", "-")

    @property
    def by(self) -> str:
        return "here" if self.local else "peer"

    @property
    def why(self) -> str:
        """An explanation for the user, or an empty string after a normal close."""
        if self.code in (None, CloseCode.DONE, CloseCode.SHUTTING_DOWN, CloseCode.DUPLICATE):
            return ""
        if self.code is CloseCode.RETIRED and not self.local:
            return "another device says that this device was retired"
        if self.code is CloseCode.LIMIT and self.reason == TOO_MANY_PEERS and not self.local:
            return PEER_FULL
        return f"last connection closed: {self.reason or self.code.name.lower().replace('_', ' ')}"


class DriverHooks(msgspec.Struct, frozen=True):
    """Callbacks from a driver to the network."""

    on_start: Callable[[SessionDriver], Awaitable[None]]  # the link is established; the session opens afterward
    on_hello: Callable[[SessionDriver, PeerHello], None]
    on_commit: Callable[[SessionDriver, CommitResult], None]  # received frames were committed
    on_state_change: Callable[[SessionDriver], None]  # delivery state changed, so waiters should check again
    on_end: Callable[[SessionDriver, SessionEnd], None]
    on_rollback: Callable[[SessionDriver], None]  # the peer has events from this site that this node lacks
    on_comparison: Callable[[SessionDriver, CompareFrame], None]  # ProtocolError ends the link
    on_retirement_proof: Callable[[SessionDriver], None]  # the peer proved that this device is retired
    on_progress: Callable[[SessionDriver, Progress], None]  # ProtocolError ends the link
    on_iroh_records: Callable[[SessionDriver, IrohRecords], None]


class SessionDriver:
    """One live link and its session, from `start` until the link ends."""

    def __init__(
        self, link: Link, session: SyncSession, storage: Storage, hooks: DriverHooks, now_ms: Callable[[], int]
    ) -> None:
        self.link = link
        self.session = session
        self.offered = PeerFilter(sites=(link.site,))  # the tables that the peer wants; set by its hello
        self.differences: tuple[str, ...] = ()  # the lasting ones that the last comparison of rows found
        self._bye_reason = ""
        self._local_error = ""  # a local error, shown to the user but never sent to the peer
        self._storage = storage
        self._hooks = hooks
        self._now_ms = now_ms
        self._pending_notices: dict[str, tuple[int, str]] = {}  # kind -> (count, latest text)
        self._saving_notices = False
        self._saving_watermarks = False
        self._watermarks_saved = False  # at least once on this link
        self._verify_ahead = VerifyAhead(partial(verify_frame, storage))
        self._backlog_reports = BacklogReports()
        self._link_closed = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._unstarted_tasks = 0  # later jobs must not reach the writer before theirs
        self._timer = EarliestTimer(self._tick, _CLOCK_RESOLUTION_S)
        self._hello_timeout: asyncio.TimerHandle | None = None
        self._started = False
        link.on_control = self._on_control_bytes
        link.on_events = self._on_event_bytes
        link.on_closed = self._on_closed
        link.on_live = self.start

    @property
    def peer(self) -> bytes:
        return self.link.site

    # --- commands

    def start(self) -> None:
        """Load the stored stream state and send the hello. Called when the link becomes live."""
        if not self._started and not self.link.closed:
            self._started = True
            self._spawn(self._open())

    def open_to_non_member(self) -> None:
        """Let a peer that we dialed, and do not know as a member, introduce itself."""
        self._execute(self.session.open_to_non_member())

    def send_bye(self, code: CloseCode, reason: str) -> None:
        self._execute(self.session.send_bye(code, reason))
        if not self.link.closed:
            self.link.close(code, reason)

    def log_grew(self) -> None:
        """Offer events that were committed outside this session."""
        self._execute(self.session.log_grew(self._now_ms()))

    def set_connected_sites(self, sites: Iterable[bytes]) -> None:
        self._execute(self.session.linked(sites, self._now_ms()))

    def hurry(self) -> None:
        self._execute(self.session.hurry(self._now_ms()))

    def send_requests(self, bodies: Iterable[bytes]) -> None:
        self._execute(self.session.requests(bodies, self._now_ms()))

    def send_comparison(self, frame: CompareFrame) -> None:
        """Send the peer one frame of a comparison of events and rows, as `verify` and `wait` make."""
        self._execute(self.session.send(frame))

    def send_progress(self, frame: Progress) -> None:
        self._execute(self.session.send(frame))

    def send_iroh_records(self, frame: IrohRecords) -> None:
        self._execute(self.session.send(frame))

    def allow_sending(self, allowed: bool) -> None:
        self._execute(self.session.publish(allowed, self._now_ms()))

    def wake(self) -> None:
        self._execute(self.session.wake(self._now_ms()))

    def policy_changed(self, *, widened: bool) -> None:
        """Re-evaluate which events may be offered. Staged frames are rebuilt, unless the policy only `widened`."""
        self._execute(self.session.policy_changed(self._now_ms(), widened=widened))

    async def stopped(self) -> None:
        """Wait for running jobs to finish, including any that they start meanwhile."""
        while pending := [task for task in self._tasks if not task.done()]:
            await asyncio.wait(pending)

    # --- bytes in

    def _on_control_bytes(self, data: bytes) -> None:
        links_before, incoming_before = self.session.peer_links, self.session.incoming
        self._execute(self.session.control_untrusted(data, self._now_ms()))
        if self.session.incoming > incoming_before:
            # Prepare the signature verifiers for the announced backlog.
            self._storage.expect_events(self.session.incoming)
        if (self.session.peer_links, self.session.incoming) != (links_before, incoming_before):
            self._hooks.on_state_change(self)  # the peer may now need reports that it used to get directly
        self._apply_backpressure()

    def _on_event_bytes(self, data: bytes) -> None:
        self._execute(self.session.events_untrusted(data, self._now_ms()))
        self._apply_backpressure()
        self._verify_ahead.begin(self.session.queued)  # checks signatures while the frames wait for their commit

    def _apply_backpressure(self) -> None:
        """Pause the peer while too many received bytes are uncommitted (protocol §8.11)."""
        if self.session.uncommitted_bytes > UNCOMMITTED_BYTES:
            self.link.pause()
        else:
            self.link.resume()

    def _on_closed(self, code: CloseCode | None, reason: str, local: bool) -> None:
        self._timer.cancel()
        if self._hello_timeout is not None:
            self._hello_timeout.cancel()
        self._link_closed.set()
        self.session.send_bye(code or CloseCode.DONE, reason)  # stops running jobs from producing further effects
        self._verify_ahead.begin(())  # cancels the pending signature checks
        # The peer was told only "internal error" about a local failure, so prefer the real cause.
        ending = SessionEnd(code, self._local_error or self._bye_reason or reason, local)
        self._log(LogEvent.LINK_DOWN, code=ending.name, by=ending.by, reason=ending.reason)
        self._hooks.on_end(self, ending)

    def _log(self, event: LogEvent, **values: str) -> None:
        log_event(logger, logging.INFO, event, trace=False, peer=short_text(self.peer), **values)

    # --- effects out

    def _execute(self, effects: Iterable[Effect]) -> None:
        """Carry out the session's effects in order. Those that need the store run as tasks."""
        for effect in effects:
            match effect:
                case SendControl(data):
                    self.session.counts.sent(data)
                    self.link.send_control(data)
                case SendEvents(data):
                    self.session.counts.sent(data)
                    self.link.send_events(data)
                case Close(code, reason):
                    self.link.close(code, reason)
                case PeerBye(_, reason):
                    self._bye_reason = reason
                case PeerWatermarks():
                    self._schedule_watermark_save()
                    self._hooks.on_state_change(self)
                case PeerHello():
                    self._on_hello(effect)
                case PeerCompares(frame) | PeerProgress(frame):
                    self._dispatch_untrusted(frame)
                case PeerIrohRecords(frame):
                    self._hooks.on_iroh_records(self, frame)
                case Notice(kind, text):
                    self._queue_notice(kind, text)
                case Commit():
                    self._spawn(self._commit(effect, self._verify_ahead.take(effect.frames)))
                case Advance() if not self._unstarted_tasks:
                    # Submit now, so that staging can share the transaction of the write that caused it.
                    # With tasks yet to start, that would overtake their jobs, so the last case handles it.
                    self._spawn(self._finish_outbound(self._submit_outbound(effect)))
                case Introduced(records):
                    self._spawn(self._introduce(records))
                case RolledBack():
                    self._spawn(self._request_own_history(effect))
                case _:
                    self._spawn(self._run_outbound(effect))
        self._set_timer()

    def _dispatch_untrusted(self, frame: CompareFrame | Progress) -> None:
        try:
            if isinstance(frame, Progress):
                self._hooks.on_progress(self, frame)
            else:
                self._hooks.on_comparison(self, frame)
        except ProtocolError as error:
            self.link.close(error.code, str(error))

    def _on_hello(self, effect: PeerHello) -> None:
        self.offered = PeerFilter.of(effect.hello, effect.scope)
        # Discovery compares this boot id with the announced one, to notice that the peer has restarted.
        self.link.boot = effect.hello.boot
        self._spawn(
            self._storage.transact(
                lambda context, tx: session_setup.save_hello(context, tx, effect.hello, effect.clock_offset_ms),
                self.peer,
            )
        )
        self._spawn(self._report_backlog())  # staging can take a while, and the peer can prepare meanwhile
        self._log(LogEvent.LINK_UP, address=self.link.remote_address)
        self._hooks.on_hello(self, effect)

    # --- writer jobs, all in this peer's lane

    async def _open(self) -> None:
        await self._hooks.on_start(self)
        state = await self._storage.write(
            lambda engine: session_setup.open_link(engine.context, self.peer, PATH), self.peer
        )
        self._hello_timeout = asyncio.get_running_loop().call_later(HANDSHAKE_S, self._on_hello_timeout)
        self._execute(self.session.start(state, self._now_ms()))
        self._apply_backpressure()

    async def _request_own_history(self, job: RolledBack) -> None:
        """Ask the peer for the events that this node lost by being restored from an old copy (protocol §8.8)."""

        def request(engine: Engine) -> tuple[bytes, ...] | None:
            # The session knows our events as of its start. A later one may have reached the peer through a relay.
            if job.claimed is not None and session_setup.has_own_event(engine.context, job.claimed):
                return None
            # `everything` asks for other authors' events too: the peer will not offer those that we once said we had.
            return session_setup.request_own_history(engine.context, self.peer, PATH, everything=job.everything)

        if (requests := await self._storage.write(request, self.peer)) is None:
            return
        # The peer has an event of ours that we lack, so local writes wait for its answer.
        if job.claimed is not None and not self.link.closed:
            self._hooks.on_rollback(self)
        self.send_requests(requests)

    async def _commit(self, job: Commit, pending: dict[int, PendingResults]) -> None:
        checked = await verified(pending)
        result = await self._storage.write(
            lambda engine: run_commit(engine.context, self.peer, job, checked), self.peer
        )
        self._execute(self.session.committed(result, self._now_ms()))
        self._apply_backpressure()
        if result is not None:
            self._hooks.on_commit(self, result)

    def _submit_outbound(self, job: OutboundJob) -> Awaitable[Reply]:
        """Queue a job of the outbound stream. It has its place in the queue when this returns."""
        peer, offered = self.peer, self.offered
        # `Advance` settles acks and stages frames. As a `joinable` job, it may share another job's commit.
        return self._storage.submit(
            lambda engine: run_outbound(engine.context, peer, offered, job), peer, joinable=isinstance(job, Advance)
        )

    async def _run_outbound(self, job: OutboundJob) -> None:
        await self._finish_outbound(self._submit_outbound(job))

    async def _finish_outbound(self, submitted: Awaitable[Reply]) -> None:
        try:
            reply = await submitted
        except CorruptStateError as error:
            reply = stream_failed(error)
        self._execute(reply(self.session, self._now_ms()))
        self._hooks.on_state_change(self)
        # Count the backlog at intervals during a transfer, and once when it ends.
        if self._backlog_reports.should_count(self.session.in_flight, self._now_ms()):
            await self._report_backlog()

    async def _report_backlog(self) -> None:
        """Tell the peer how many events are still to come, so that it can show progress and prepare to verify them."""
        wants = self.offered.scope.contains
        now_ms = self._now_ms()
        context = self._storage.engine.context
        # Until the peer lists its connections, assume that it has the relayed events from their authors.
        others = frozenset(context.membership.by_site) - {context.site}
        linked = others if self.session.peer_links is None else self.session.peer_links
        try:
            pending = await self._storage.read(lambda tx: backlog(tx, self.peer, PATH, wants, now_ms, linked))
        except CorruptStateError:
            return  # the outbound stream reports it
        events = pending.events_behind if self.session.is_sending else 0
        if self._backlog_reports.should_report(events):
            self._execute(self.session.send(Pending(events)))

    async def _introduce(self, records: tuple[bytes, ...]) -> None:
        """Store the records if they admit the peer (protocol §7.2) or prove that this device is retired (§9.5)."""
        peer, key = self.peer, self.link.public_key

        def proves_our_retirement(context: Context, tx: Tx) -> bool:
            return accept_retirement_untrusted(context, tx, records, site=context.site, peer=peer)

        def proves_its_membership(context: Context, tx: Tx) -> bool:
            return accept_introduction_untrusted(context, tx, records, site=peer, public_key=key)

        if self.link.admitted and await self._storage.transact(proves_our_retirement, peer):
            self._hooks.on_retirement_proof(self)
        elif self.link.admitted or await self._storage.transact(proves_its_membership, peer):
            self.link.admit()
        else:
            self.link.close(CloseCode.NOT_A_MEMBER, "the presented records do not make this site a member")

    # --- notices

    def _queue_notice(self, kind: str, text: str) -> None:
        """Batch notices, so that a misbehaving peer costs at most one write per second."""
        before = self._pending_notices.get(kind)
        self._pending_notices[kind] = (1 if before is None else before[0] + 1, text)
        if not self._saving_notices:
            self._saving_notices = True
            self._spawn(self._store_notices())

    async def _store_notices(self) -> None:
        def store(notices: Mapping[str, tuple[int, str]], context: Context, _tx: Tx) -> None:
            for kind, (count, text) in notices.items():
                context.notices.add(kind, self.peer, "", text, count)

        while self._pending_notices:
            notices, self._pending_notices = self._pending_notices, {}
            await self._storage.transact(partial(store, notices), self.peer)
            await ChangeNotifier.wait(self._link_closed, NOTICE_PAUSE_S)
        self._saving_notices = False

    # --- watermarks of the peer

    def _schedule_watermark_save(self) -> None:
        """Save the peer's watermarks periodically, so that status can show them after a restart."""
        if not self._saving_watermarks:
            self._saving_watermarks = True
            self._spawn(self._store_watermarks())

    async def _store_watermarks(self) -> None:
        def store(watermarks: Mapping[GroupName, PeerWatermark], first: bool, context: Context, tx: Tx) -> None:
            save_peer_watermarks_untrusted(context, tx, self.peer, watermarks, anew=first)

        # The first report on a connection replaces the stored one, even if it is empty.
        while (watermarks := self.session.drain_peer_watermarks()) or not self._watermarks_saved:
            first = not self._watermarks_saved
            self._watermarks_saved = True
            await self._storage.transact(partial(store, watermarks, first), self.peer)
            await ChangeNotifier.wait(self._link_closed, WATERMARK_PAUSE_S)
        self._saving_watermarks = False

    # --- time and tasks

    def _on_hello_timeout(self) -> None:
        if self.session.hello is None:
            self.link.close(CloseCode.PROTOCOL_ERROR, f"no hello within {HANDSHAKE_S:g} s")

    def _set_timer(self) -> None:
        due = self.session.next_timer()
        if due is not None and not self.link.closed:
            self._timer.set(asyncio.get_running_loop().time() + max(0.0, (due - self._now_ms()) / 1000))

    def _tick(self) -> None:
        try:
            self._execute(self.session.timer(self._now_ms()))
        except Exception:  # the timer would not be set again
            self._close_after_fault()

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        start_tracked(self._guarded(work), self._tasks)
        self._unstarted_tasks += 1

    async def _guarded(self, work: Coroutine[None, None, None]) -> None:
        """Run a job. An exception closes only this link."""
        self._unstarted_tasks -= 1
        try:
            await work
        except ProtocolError as error:
            self.link.close(error.code, str(error))
        except MeshError as error:
            log_event(logger, logging.ERROR, LogEvent.LINK_FAULT, peer=short_text(self.peer), reason=str(error))
            # The first cause is kept for the local user. The peer is not told it.
            self._local_error = self._local_error or str(error)
            self.link.close(CloseCode.INTERNAL, "internal error")
        except Exception:
            self._close_after_fault()

    def _close_after_fault(self) -> None:
        log_event(logger, logging.ERROR, LogEvent.LINK_FAULT, trace=True, peer=short_text(self.peer))
        self.link.close(CloseCode.INTERNAL, "internal error")


def updated_peer_state(driver: SessionDriver, before: PeerState) -> PeerState:
    has_hello = driver.session.hello is not None
    return replace(
        before,
        linked=has_hello and not driver.link.closed,
        address=driver.link.remote_address,
        transport=driver.link.route.value,
        opened_by_us=driver.link.opened_by_us,
        note="",  # clears the reason for an earlier failure
        watermarks=dict(driver.session.peer_watermarks),
        # The newest event named in its hello counts only until its watermarks arrive.
        newest=None if driver.session.peer_sent_watermarks else before.newest,
        awaits_backlog=driver.session.awaits_backlog,
        offered=driver.offered if has_hello else None,
        links=driver.session.peer_links or frozenset(),
        stopped=before.stopped if driver.session.stopped is None else driver.session.stopped,  # outlasts a connection
        incoming=driver.session.incoming,
        differences=driver.differences,
    )
