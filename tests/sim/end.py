"""Drive a `SyncSession` over a simulated connection, with effects in order and jobs on the writer (see `sync`).

The process may crash before any effect. No state here outlives the connection.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from support.store_jobs import Job, Lane, Reply, run_job

from meshnode.engine.core.signature_verification import verify_untrusted
from meshnode.engine.delivery import session_setup
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.delivery.relay_watermarks import save_peer_watermarks_untrusted
from meshnode.engine.members.membership import accept_introduction_untrusted
from meshnode.errors import CloseCode, MeshError, ProtocolError
from meshnode.limits import INTRODUCE_S
from meshnode.mesh.clock.recovery import recover_if_confirmed
from meshnode.sync.effects import (
    Advance,
    Close,
    Commit,
    Effect,
    Introduced,
    Notice,
    PeerBye,
    PeerHello,
    PeerProgress,
    PeerWatermarks,
    RolledBack,
    SendControl,
    SendEvents,
)
from meshnode.sync.session import SyncSession
from meshnode.wire.frames import BatchFrame, Live, Progress
from meshnode.wire.stream_state import PATH, CommitResult
from sim.network import Side
from sim.schedule import MS, SECOND, Timer

if TYPE_CHECKING:
    from sim.process import Process


class End:
    """One node's end of a connection."""

    def __init__(self, process: Process, side: Side, *, admitted: bool) -> None:
        self.process, self.side, self.peer = process, side, side.peer
        self.lane = Lane(process.context, self.peer.site)
        self.session = SyncSession(process.greeting(self.peer.site), self.peer.site, admitted=admitted)
        self.session.linked(process.linked_to, process.wall_ms())  # must be set before the first frame
        self._admitted = admitted
        self._timer: Timer | None = None
        self._noticed: dict[str, tuple[int, str]] = {}
        self._noting = False
        self._has_stored_watermarks = False
        if admitted:
            self._start()
        else:  # if neither side knows the other, both would wait forever
            process.after(INTRODUCE_S * SECOND, self._not_introduced, idle=True)

    # --- connection events

    def control(self, data: bytes) -> None:
        """Receive bytes from the control stream."""
        self._carry_out(self.session.control_untrusted(data, self._now_ms))

    def events(self, data: bytes) -> None:
        """Receive bytes from the peer's event stream."""
        self._carry_out(self.session.events_untrusted(data, self._now_ms))

    def closed(self, code: CloseCode | None, reason: str, *, local: bool) -> None:
        """Clean up after the connection ends."""
        self.session.send_bye(code or CloseCode.DONE, reason)  # suppresses the effects of running jobs
        if self._timer is not None:
            self._timer.cancel()
        if code is CloseCode.NOT_A_MEMBER and not local:
            self.process.unknown_to.add(self.peer.site)
        self.process.unlinked(self)

    def close(self, code: CloseCode, reason: str) -> None:
        """Close the connection from this side."""
        self._carry_out(self.session.send_bye(code, reason))
        self.side.close(code, reason)

    # --- node events

    def log_grew(self) -> None:
        """Notify the session of a commit made outside it."""
        self._carry_out(self.session.log_grew(self._now_ms))

    def tell_links(self) -> None:
        """Notify the session that this node's set of connected peers changed."""
        self._carry_out(self.session.linked(self.process.linked_to, self._now_ms))

    def progress(self, frame: Progress) -> None:
        """Send progress reports."""
        self._carry_out(self.session.send(frame))

    def ask(self) -> None:
        """Send this node's pending requests to the peer."""
        context, peer = self.process.context, self.peer.site
        self._submit(
            "outstanding",
            lambda: session_setup.outstanding_requests(context, peer, PATH),
            lambda asked: self._carry_out(self.session.requests(asked, self._now_ms)),
        )

    # --- effects

    @property
    def _now_ms(self) -> int:
        return self.process.wall_ms()

    def _carry_out(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            self.process.may_die()
            if not self.side.alive:
                return
            match effect:
                case SendControl(data):
                    self.side.send_control(data)
                case SendEvents(data):
                    self.side.send_events(data)
                case Close(code, reason):
                    self.process.note(f"closes the link to {self.peer.number}: {code.name} {reason}")
                    self.process.node.world.happened[f"closed {code.name}"] += 1
                    self.side.close(code, reason)
                case PeerHello():
                    self._greeted(effect)
                case Notice(kind, text):
                    self._note(kind, text)
                case PeerProgress(frame):
                    self.process.reports.gossip.receive_untrusted(self.peer.site, frame)
                case PeerWatermarks():
                    self._store_watermarks()
                case PeerBye():
                    pass
                case Introduced(records):
                    self._introduce(records)
                case RolledBack(claimed, everything):
                    self._rolled_back(claimed, everything)
                case _:
                    self._do(self._sized(effect))
        self._set_timer()

    def _start(self) -> None:
        context, peer = self.process.context, self.peer.site
        self._submit(
            "open link",
            lambda: session_setup.open_link(context, peer, PATH),
            lambda state: self._carry_out(self.session.start(state, self._now_ms)),
        )

    def _do(self, job: Job) -> None:
        """Queue a session job. Batches are verified first, as a real node does outside the writer thread."""
        checked = None
        if isinstance(job, Commit):
            self.process.node.world.happened["live frame"] += sum(isinstance(each.content, Live) for each in job.frames)
            snapshot = self.process.context.snapshot
            assert snapshot is not None
            checked = {
                frame.no: verify_untrusted(frame.content.events, snapshot)
                for frame in job.frames
                if isinstance(frame.content, BatchFrame | Live)
            }
        lane = self.lane

        def done(outcome: tuple[Reply, CommitResult | None]) -> None:
            reply, committed = outcome
            self._carry_out(reply(self.session, self._now_ms))
            if committed is not None:
                self.process.committed(self, committed)

        self._submit(type(job).__name__, lambda: run_job(lane, job, checked), done, job)

    def _sized(self, job: Job) -> Job:
        """Limit a staging job to the plan's batch size."""
        if isinstance(job, Advance):
            return replace(job, batch=min(job.batch, self.process.node.world.plan.batch_events))
        return job

    def _greeted(self, hello: PeerHello) -> None:
        self.lane = Lane(self.process.context, self.peer.site, PeerFilter.of(hello.hello, hello.scope))
        self._submit("hello", lambda: self._keep(hello), lambda _: None)
        if self.process.node.recovers_clock:
            self._recover_clock(hello)
        self.process.reports.gossip.connected(self.peer.site)
        self.process.met.add(self.peer.site)
        self.process.unknown_to.discard(self.peer.site)
        self.process.tell_links()

    def _recover_clock(self, greeted: PeerHello) -> None:
        context, evidence = self.process.context, (self.peer.site, greeted.hello.wall, greeted.holds_of_ours)

        def done(recovered: bool) -> None:
            if recovered:
                self.process.node.world.happened["clock recovered"] += 1
                self.process.reconnect(keep=self)

        self._submit("clock", lambda: context.transact(lambda tx: recover_if_confirmed(context, tx, *evidence)), done)

    def _keep(self, greeted: PeerHello) -> None:
        with self.process.context.transaction() as tx:
            session_setup.save_hello(self.process.context, tx, greeted.hello, greeted.clock_offset_ms)

    def _store_watermarks(self) -> None:
        """Store the peer's watermarks, which end the wait for a changeset whose rest will not come."""
        context, reported = self.process.context, self.session.drain_peer_watermarks()
        anew = not self._has_stored_watermarks
        self._has_stored_watermarks = True
        store = partial(save_peer_watermarks_untrusted, context, peer=self.peer.site, reported=reported, anew=anew)
        self._submit("watermarks", lambda: context.transact(store), lambda _: None)

    def _introduce(self, records: tuple[bytes, ...]) -> None:
        context, peer = self.process.context, self.peer

        def judge() -> bool:
            return context.transact(
                lambda tx: accept_introduction_untrusted(
                    context, tx, records, site=peer.site, public_key=peer.public_key
                )
            )

        def judged(member: bool) -> None:
            if not member:
                self.side.close(CloseCode.NOT_A_MEMBER, "the records shown do not make this site a member")
            elif not self._admitted:
                self._admitted = True
                self._start()
                self.process.membership_changed()

        self._submit("introduce", judge, judged)

    def _not_introduced(self) -> None:
        if not self._admitted:
            self.side.close(CloseCode.NOT_A_MEMBER, "not a member, and not introduced")

    def _rolled_back(self, claimed: object, everything: bool) -> None:
        context, peer = self.process.context, self.peer.site
        if claimed is not None:
            self.process.rolled_back(peer)
        self._submit(
            "ask own history",
            lambda: session_setup.request_own_history(context, peer, PATH, everything=everything),
            lambda asked: self._carry_out(self.session.requests(asked, self._now_ms)),
        )

    def _submit(self, name: str, work: Callable[[], Any], done: Callable[[Any], None], job: Job | None = None) -> None:
        """Queue a job whose failure closes only this connection."""

        def failed(error: MeshError) -> None:
            self.process.note(f"{name} for {self.peer.number} failed: {error}")
            self.side.close(error.code if isinstance(error, ProtocolError) else CloseCode.INTERNAL, str(error))

        self.process.submit(name, work, done, failed, side=self.side, job=job)

    # --- notices and time

    def _note(self, kind: str, text: str) -> None:
        before = self._noticed.get(kind)
        self._noticed[kind] = (1 if before is None else before[0] + 1, text)
        if not self._noting:
            self._noting = True
            self._store_notices()

    def _store_notices(self) -> None:
        noticed, self._noticed = self._noticed, {}
        if not noticed:
            self._noting = False
            return
        context, peer = self.process.context, self.peer.site

        def store() -> None:
            with context.transaction():
                for kind, (count, text) in noticed.items():
                    context.notices.add(kind, peer, "", text, count)

        self._submit("notices", store, lambda _: self.process.after(SECOND, self._store_notices, idle=True))

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        due = self.session.next_timer()
        if due is not None and self.side.alive:
            delay_us = max(due - self._now_ms, 0) * MS
            self._timer = self.process.after(delay_us, self._tick, idle=delay_us > SECOND)

    def _tick(self) -> None:
        self._timer = None
        self._carry_out(self.session.timer(self._now_ms))
