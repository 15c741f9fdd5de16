"""A simulated node process, standing in for `mesh.replication.network`.

Only the disk survives a crash, which can happen before any statement (`fuse`) or session effect (`effects_left`).
"""

import sqlite3
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from support.mesh_context import START_MS
from support.store_jobs import Job

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.core import ancestry_periods
from meshnode.engine.core.environment import Environment
from meshnode.engine.delivery.policy import apply_policy
from meshnode.engine.members.membership import add_records, load_introduction
from meshnode.errors import CloseCode, MeshError
from meshnode.limits import INTRODUCE_BYTES
from meshnode.model.event import Event
from meshnode.model.policy import Policy
from meshnode.runtime.engine import Engine
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Database
from meshnode.sync.effects import Commit
from meshnode.sync.handshake import HelloInfo
from meshnode.util.file_locks import lock_files
from meshnode.wire.frames import BatchFrame, Live
from meshnode.wire.stream_state import CommitResult
from sim.end import End
from sim.network import Side
from sim.reports import Reports
from sim.schedule import MS, SECOND, Timer
from sim.writer import Failed, Writer

if TYPE_CHECKING:
    from sim.node import Node

RECOVERY_S = 30  # how long a restored node waits for its own history before writing, as in production


def _events_in(job: Job | None) -> int:
    """Count the events that a job applies."""
    if not isinstance(job, Commit):
        return 0
    return sum(len(frame.content.events) for frame in job.frames if isinstance(frame.content, BatchFrame | Live))


class Died(BaseException):
    """A simulated crash. It is a BaseException so that production code does not handle it."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self.process = process


class Process:
    """One run of a node, from startup to crash."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.alive = True
        self.fuse: int | None = None  # statements left until it dies
        self.effects_left: int | None = None  # effects left until it dies
        self.refusals: list[str | None] = []  # errors to inject into the next statements
        self.ends: dict[bytes, End] = {}
        self.streams: dict[int, Stream] = {}  # a cache for checkers; site numbers are stable within a process
        self.met: set[bytes] = set()  # sites that need no introduction
        self.unknown_to: set[bytes] = set()  # sites that rejected this node as a non-member
        self.writer = Writer(
            node.world.schedule, node.chance.branch(f"writer {node.boots}"), job_us=node.job_us, sync_us=node.sync_us
        )
        self.reports = Reports(self)
        self._boot = node.random_bytes(8)
        self._following = False
        self._rolled_back_by: set[bytes] = set()
        self._asked: set[bytes] = set()
        self._waits_until_us = 0
        self._introduction: tuple[bytes, ...] = ()
        self._generation = -1
        self.database = Database(node.disk.path, sqlite=sqlite3, fault=self._fault, lock_files=lock_files)
        self.database._connection.execute("PRAGMA synchronous = OFF")  # `Disk` simulates fsync
        node.disk.opened()

    def open(self) -> None:
        """Open the engine on the existing database."""
        environment = Environment(self.wall_ms, self.node.random_bytes, sqlite3)
        self.engine = Engine.open(self.database, environment, self.node.key)
        self.context = self.engine.context
        if self.node.shown and not self.node.query("SELECT 1 FROM meshnode_records"):
            self.context.transact(lambda tx: add_records(self.context, tx, self.node.shown, peer=None))
        self.context.transact(partial(ancestry_periods.announce, self.context))
        apply_policy(self.context, Policy(self.node.scope))
        self._introduce_as(self._shown())
        if self.node.world.plan.reports:
            self.reports.schedule_round()

    # --- time and jobs

    def wall_ms(self) -> int:
        """Return this device's wall clock, including its error."""
        return START_MS + (self.node.world.schedule.now_us + self.node.clock_error_us) // MS

    def after(self, delay_us: float, what: Callable[[], None], *, idle: bool = False) -> Timer:
        """Schedule a callback that runs only if the process is still alive."""
        return self.node.world.schedule.after(delay_us, lambda: what() if self.alive else None, idle=idle)

    def submit(
        self,
        name: str,
        work: Callable[[], Any],
        done: Callable[[Any], None],
        failed: Failed | None = None,
        *,
        side: Side | None = None,
        job: Job | None = None,
    ) -> None:
        """Queue a job on the writer; checkers see it before and after."""
        watch = self.node.world.watch

        def run() -> Any:
            self.node.disk.begin()  # the previous job is durable, even if this one starts no transaction
            watch.before(self.node, name, side, job)
            return work()

        def finished(outcome: Any) -> None:
            watch.after(self.node, name, side, job, outcome)
            done(outcome)
            self._follow_schema()

        def gave_up(error: MeshError) -> None:
            self.note(f"{name} failed: {error}")
            if failed is not None:
                failed(error)

        events = _events_in(job) * self.node.world.plan.event_us
        self.writer.submit(name, run, finished, gave_up, events)

    def may_die(self) -> None:
        """Crash if the effect countdown has run out."""
        if self.effects_left is not None:
            self.effects_left -= 1
            if self.effects_left < 0:
                raise Died(self)

    def _fault(self, point: str) -> None:
        """Inject a crash or disk error before a statement."""
        if point.startswith("BEGIN"):
            self.node.disk.begin()
        if self.fuse is not None:
            self.fuse -= 1
            if self.fuse < 0:
                raise Died(self)
        if self.refusals and not point.startswith(("SAVEPOINT", "RELEASE")):
            refusal = self.refusals.pop()
            if refusal is not None:
                self.node.world.happened["refused write"] += 1
                raise sqlite3.OperationalError(refusal)

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        self.node.note(text)

    def stop(self) -> None:
        """Stop all timers, jobs and connections."""
        self.alive = False
        self.writer.stop()
        for end in list(self.ends.values()):
            end.side.vanish()
        self.ends.clear()

    # --- connections

    def greeting(self, peer: bytes) -> HelloInfo:
        """Build this node's hello for a peer."""
        return HelloInfo(
            site=self.node.site,
            name=f"node {self.node.number}",
            software="sim",
            boot=self._boot,
            scope=self.context.policy.scope.patterns,
            wants_history=self.node.number not in self.node.world.plan.declines_history,
            introduce=() if self._is_known_to(peer) else self._introduction,
        )

    def linked(self, side: Side) -> End:
        """Accept a connection, replacing any existing one to the same peer."""
        before = self.ends.get(side.peer.site)
        if before is not None:
            before.close(CloseCode.DUPLICATE, "a newer link to the same site")
        admitted = self.context.membership.is_peer(side.peer.site, side.peer.public_key)
        end = self.ends[side.peer.site] = End(self, side, admitted=admitted)
        return end

    def reconnect(self, keep: End | None = None) -> None:
        """Replace every other link after a clock change."""
        for end in list(self.ends.values()):
            if end is not keep:
                end.close(CloseCode.DONE, "reconnecting after a clock change")
        self.log_grew()

    def unlinked(self, end: End) -> None:
        """Remove a closed connection."""
        if self.ends.get(end.peer.site) is end:
            del self.ends[end.peer.site]
            self.reports.gossip.disconnected(end.peer.site)
            self.tell_links()
        self._asked.discard(end.peer.site)

    @property
    def linked_to(self) -> list[bytes]:
        """The connected peers that this node advertises (protocol §14)."""
        return [end.peer.site for end in self.ends.values() if end.session.hello is not None]

    def tell_links(self) -> None:
        """Advertise the connected peers, so that events of other authors are offered without delay."""
        for end in list(self.ends.values()):
            end.tell_links()

    def committed(self, end: End, result: CommitResult) -> None:
        """Notify the other sessions of one session's commit."""
        if result.own_events_returned:
            self._asked.clear()
        if result.membership_changed or self.context.generation != self._generation:
            self._generation = self.context.generation
            self.membership_changed()
        if result.added:
            self.log_grew(but=end)

    def took_in(self) -> None:
        """Refresh all sessions after a bundle import or purge, as a real node does."""
        if self.context.generation != self._generation:
            self.membership_changed()
        self.log_grew()
        for end in list(self.ends.values()):
            end.ask()

    def log_grew(self, but: End | None = None) -> None:
        """Notify the sessions that there is new data to send."""
        for end in list(self.ends.values()):
            if end is not but:
                end.log_grew()

    def membership_changed(self) -> None:
        """Disconnect retired peers and request newly acceptable events (protocol §9)."""
        self.submit("introduction", self._shown, self._introduce_as)
        for end in list(self.ends.values()):
            if self.context.membership.retired(end.peer.site) is not None:
                end.close(CloseCode.RETIRED, "the site is retired")
            else:
                end.ask()

    def _shown(self) -> tuple[bytes, ...]:
        with self.context.transaction() as tx:
            return tuple(load_introduction(self.context, tx, self.node.site))

    def _introduce_as(self, shown: tuple[bytes, ...]) -> None:
        self._generation = self.context.generation
        self._introduction = shown if sum(map(len, shown)) + 8 * len(shown) < INTRODUCE_BYTES else ()

    def rolled_back(self, peer: bytes) -> None:
        """Block writes until a peer that has later events of this site returns them (protocol §8)."""
        if peer not in self._rolled_back_by:
            self._rolled_back_by.add(peer)
            self._asked.add(peer)
            self._waits_until_us = self.node.world.schedule.now_us + RECOVERY_S * SECOND

    @property
    def recovering(self) -> bool:
        """Whether this node must not write yet."""
        return bool(self._asked) and self.node.world.schedule.now_us < self._waits_until_us

    def _is_known_to(self, peer: bytes) -> bool:
        by_site, own = self.context.membership.by_site, self.node.site
        pairs = ((own, peer), (peer, own))
        if peer in self.unknown_to:
            return False
        return peer in self.met or any(one in by_site and by_site[one].vouched_by == other for one, other in pairs)

    # --- application actions

    def write(self, changes: Sequence[LocalChange], done: Callable[[list[Event]], None]) -> None:
        """Queue local writes. `done` is called when they are confirmed to the application."""

        def written(events: list[Event]) -> None:
            done(events)
            self.log_grew()

        self.submit("write", lambda: self.engine.write(changes), written)

    def change(self, name: str, work: Callable[[Engine], Any], *, records: bool = False) -> None:
        """Queue any other engine operation."""

        def changed(_: Any) -> None:
            if records:
                self.membership_changed()
            self.log_grew()

        self.submit(name, lambda: work(self.engine), changed)

    def _follow_schema(self) -> None:
        """Queue the next step of a pending rebuild or purge."""
        if self.alive and self.context.pending.any and not self._following:
            self._following, purging = True, self.context.pending.purge

            def followed(_: Any) -> None:
                self._following = False
                if purging and not self.context.pending.purge:
                    self.took_in()  # the end of a purge may request and resend history

            self.submit("follow schema", self.engine.follow_schema, followed, lambda _: followed(None))
