"""A reference driver for `SyncSession`: nodes on real databases, connected in memory, with crash injection.

`Node` owns a database and its sessions, like a real node. `Wire` is a connection with two ordered byte streams in each
direction. It lists its possible next steps; a test runs them in any order, or calls `settle` to run them all.
"""

import sqlite3
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core import ancestry_periods
from meshnode.engine.core.context import Context
from meshnode.engine.core.environment import Environment
from meshnode.engine.core.signature_verification import verify_untrusted
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.delivery.policy import PolicyChange, apply_policy, classify
from meshnode.engine.delivery.session_setup import open_link, outstanding_requests, request_own_history, save_hello
from meshnode.engine.members.membership import add_records, load_membership
from meshnode.errors import CorruptStateError
from meshnode.model.event import Event, author_event
from meshnode.model.hlc import Hlc, tick
from meshnode.model.policy import Policy, TableClass
from meshnode.model.scope import Scope
from meshnode.model.site import SiteKey
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.sqlite.stored_events import load
from meshnode.sync.effects import (
    Close,
    Effect,
    Introduced,
    Notice,
    PeerBye,
    PeerHello,
    PeerWatermarks,
    RolledBack,
    SendControl,
    SendEvents,
)
from meshnode.sync.handshake import HelloInfo
from meshnode.sync.session import SyncSession
from meshnode.wire.stream_state import PATH
from support.mesh_context import TestTime
from support.records import FOUNDER, MESH_ID, founding, site_key, vouch
from support.store_jobs import Job, Lane, run_job

NOTES = ("main", "notes")


class Stopped(Exception):
    """Raised from the fault hook: the process dies at this statement."""


class Node:
    """A device with its database, in-memory state and sessions."""

    def __init__(self, folder: Path, number: int, time: TestTime) -> None:
        self.folder, self.number, self.time = folder, number, time
        self.key: SiteKey = site_key(number)
        self.wants_history = True
        self.ends: list[End] = []
        self.notices: list[Notice] = []
        self.fuse: int | None = None  # statements until the process dies
        folder.mkdir(parents=True, exist_ok=True)
        self.path = folder / "meshnode.db"
        self.open()

    @property
    def site(self) -> bytes:
        return self.key.site

    @property
    def scope(self) -> Scope:
        return self.context.policy.scope

    @scope.setter
    def scope(self, scope: Scope) -> None:
        self.take(replace(self.context.policy, scope=scope))

    def open(self) -> None:
        """Start the process."""
        database = Database(self.path, sqlite=sqlite3, fault=self._fault)
        with database.transaction() as tx:
            migrations.migrate(tx)
            if meta.read(tx, meta.SITE) is None:
                meta.write(tx, meta.MESH_ID, MESH_ID)
                meta.write(tx, meta.FOUNDER, FOUNDER.public_key)
                meta.write(tx, meta.SITE, self.key.site)
                meta.write(tx, meta.INCARNATION, bytes([self.number]) * 16)
        env = Environment(self.time.wall_ms, self.time.random_bytes, sqlite3)
        self.context = Context(database, env, self.key, load_membership)
        self.context.transact(partial(ancestry_periods.announce, self.context))

    def crash(self) -> None:
        """Simulate a crash and restart, which loses memory and connections but keeps the database."""
        self.fuse = None
        for end in list(self.ends):
            end.wire.cut()
        self.context.db.close()
        self.open()

    def lose(self, backup: bytes | None = None) -> None:
        """Restart with an empty database, or with one restored from `backup`."""
        for end in list(self.ends):
            end.wire.cut()
        self.context.db.close()
        for each in self.folder.iterdir():
            each.unlink()
        if backup is not None:
            self.path.write_bytes(backup)
        self.open()

    def backup(self) -> bytes:
        """Return a copy of the database."""
        copy = self.folder / "copy.db"
        with sqlite3.connect(self.path) as source, sqlite3.connect(copy) as target:
            source.backup(target)
        source.close()
        target.close()
        data = copy.read_bytes()
        copy.unlink()
        return data

    def _fault(self, _statement: str) -> None:
        if self.fuse is not None:
            self.fuse -= 1
            if self.fuse < 0:
                raise Stopped

    # --- Membership and tables.

    def admit(self, *records: bytes) -> None:
        """Add records obtained out of band."""
        with self.context.transaction() as tx:
            add_records(self.context, tx, records, peer=None)
            ancestry_periods.announce(self.context, tx)  # only a member can
        self.grew()

    def create_notes(self) -> None:
        """Create and register the test table."""
        with self.context.transaction() as tx:
            tx.execute("CREATE TABLE notes (id TEXT NOT NULL PRIMARY KEY, title TEXT) WITHOUT ROWID")
            self.context.tables.mark_registered(tx, self.context.tables.entry(tx, *NOTES), own_numbers=False)

    # --- Policy changes with open connections, as in a real node.

    def take(self, policy: Policy) -> PolicyChange:
        """Apply a policy."""
        return self._told(apply_policy(self.context, policy, linked=self.linked))

    def classify(self, table_class: TableClass, table: tuple[str, str] = NOTES) -> PolicyChange:
        """Set a table's class."""
        return self._told(classify(self.context, *table, table_class, linked=self.linked))

    @property
    def linked(self) -> frozenset[bytes]:
        return frozenset(end.peer.site for end in self.ends)

    def _told(self, change: PolicyChange) -> PolicyChange:
        for end in list(self.ends):
            if change.scope:
                end.wire.cut()
            elif change.any:
                end.carry_out(end.session.policy_changed(self.time.now_ms, widened=not change.narrowed))
        self.ask()
        return change

    # --- Events.

    def event(self, row: str, title: str | None, *, table: tuple[str, str] = NOTES, hlc: Hlc | None = None) -> Event:
        """Sign an upsert, or a delete if `title` is None."""
        return author_event(
            self.key,
            MESH_ID,
            schema=table[0],
            table=table[1],
            row_key={"id": row},
            columns=None if title is None else {"title": title},
            hlc=hlc or tick(self.context.clock, self.time.now_ms),
        )

    def write(self, row: str, title: str | None, *, table: tuple[str, str] = NOTES) -> Event:
        """Write one row as the API does, with its ancestry, and notify the sessions."""
        change = LocalChange(*table, {"id": row}, None if title is None else {"title": title}, missing_ok=True)

        def work(tx: Tx) -> Event:
            if self.context.tables.named(tx, *table).registered:
                return write_changes(self.context, tx, [change])[0]
            # The API refuses a table that does not exist. It has no rows, so the default ancestry is right.
            event = self.event(row, title, table=table, hlc=self.context.tick(self.time.now_ms))
            checked = verify_untrusted([event.data], self.context.snapshot)
            commit_events(self.context, tx, checked, author_stream=True, scope=Scope())
            return event

        event = self.context.transact(work)
        self.grew()
        return event

    def grew(self, but: SyncSession | None = None) -> None:
        """Notify every session except `but` that the log has grown."""
        for end in self.ends:
            if end.session is not but and not end.session.closed:
                end.carry_out(end.session.log_grew(self.time.now_ms))

    @property
    def linked_to(self) -> list[bytes]:
        """The sites that this node reports as connected."""
        return [end.peer.site for end in self.ends if end.session.hello is not None]

    def tell_links(self) -> None:
        """Pass the list of connected sites to every session."""
        linked = self.linked_to
        for end in list(self.ends):
            end.carry_out(end.session.linked(linked, self.time.now_ms))

    def ask(self) -> None:
        """Pass each session the outstanding requests for its peer."""
        for end in self.ends:
            asked = outstanding_requests(self.context, end.peer.site, PATH)
            end.carry_out(end.session.requests(asked, self.time.now_ms))

    # --- Queries.

    def rows(self) -> dict[str, str | None]:
        """Return the titles in the SQL table, by id."""
        return dict(self.query("SELECT id, title FROM notes ORDER BY id"))

    def events(self) -> set[bytes]:
        """Return every event in the log."""
        with self.context.transaction() as tx:
            return {load(tx, stored) for (stored,) in tx.execute("SELECT event FROM meshnode_log")}

    def query(self, sql: str, *values: object) -> list[tuple[object, ...]]:
        """Run a query on this node's database."""
        with self.context.transaction() as tx:
            return tx.execute(sql, values).fetchall()  # type: ignore[no-any-return]


class End:
    """One node's end of a wire: its session, unread input and pending jobs."""

    def __init__(self, wire: Wire, node: Node, peer: Node, *, introduce: tuple[bytes, ...] = ()) -> None:
        self.wire, self.node, self.peer = wire, node, peer
        self.control: deque[bytes] = deque()
        self.events: deque[bytes] = deque()
        self.jobs: deque[Job] = deque()
        self.effects: list[Effect] = []
        self.closed: Close | None = None
        greeting = HelloInfo(
            site=node.site,
            name=f"node {node.number}",
            software="test",
            boot=bytes(8),
            scope=node.scope.patterns,
            wants_history=node.wants_history,
            introduce=introduce,
        )
        self.admitted = node.context.membership.key_of(peer.site) is not None
        self.session = SyncSession(greeting, peer.site, admitted=self.admitted)
        self.session.linked(node.linked_to, node.time.now_ms)
        self.lane = Lane(node.context, peer.site)
        node.ends.append(self)

    def start(self) -> None:
        """Start the session once the peer is authenticated as a member."""
        self.carry_out(self.session.start(open_link(self.node.context, self.peer.site, PATH), self.now_ms))

    @property
    def now_ms(self) -> int:
        return self.node.time.now_ms

    @property
    def other(self) -> End:
        return self.wire.right if self is self.wire.left else self.wire.left

    def carry_out(self, effects: list[Effect]) -> None:
        """Execute effects as the real session driver does."""
        for effect in effects:
            self.effects.append(effect)
            match effect:
                case SendControl(data):
                    self.other.control.append(data)
                case SendEvents(data):
                    self.other.events.append(data)
                case Introduced(records):
                    self._introduced(records)
                case PeerHello():
                    self.lane = Lane(self.node.context, self.peer.site, PeerFilter.of(effect.hello, effect.scope))
                    with self.node.context.transaction() as tx:
                        save_hello(self.node.context, tx, effect.hello, effect.clock_offset_ms)
                    self.node.tell_links()
                case RolledBack(_, everything):
                    asked = request_own_history(self.node.context, self.peer.site, PATH, everything=everything)
                    self.carry_out(self.session.requests(asked, self.now_ms))
                case Notice():
                    self.node.notices.append(effect)
                case Close():
                    self.closed = effect
                    self.wire.cut()
                case PeerWatermarks() | PeerBye():
                    pass
                case _:
                    self.jobs.append(effect)

    def _introduced(self, records: tuple[bytes, ...]) -> None:
        with self.node.context.transaction() as tx:
            add_records(self.node.context, tx, records, peer=self.peer.site)
        if self.admitted:
            return
        if self.node.context.membership.key_of(self.peer.site) is None:
            self.closed = Close(3, "not a member")  # type: ignore[arg-type]
            self.wire.cut()
        else:
            self.admitted = True
            self.start()

    def steps(self) -> list[Callable[[], None]]:
        """Return the possible next steps at this end, in no particular order."""
        if self.wire.is_cut:
            return []
        possible: list[Callable[[], None]] = []
        if self.control:
            possible.append(self.read_control)
        if self.events:
            possible.append(self.read_events)
        if self.jobs:
            possible.append(self.run_job)
        return possible

    def read_control(self) -> None:
        """Deliver the next chunk of the control stream."""
        self.carry_out(self.session.control_untrusted(self.control.popleft(), self.now_ms))

    def read_events(self) -> None:
        """Deliver the next chunk of the event stream."""
        self.carry_out(self.session.events_untrusted(self.events.popleft(), self.now_ms))

    def run_job(self) -> None:
        """Run the oldest job, as the writer thread would."""
        job = self.jobs.popleft()
        try:
            reply, committed = run_job(self.lane, job)
        except CorruptStateError as error:
            self.node.notices.append(Notice("unreadable-state", str(error)))
            self.wire.cut()
            return
        self.carry_out(reply(self.session, self.now_ms))
        if committed is not None and committed.added:
            self.node.grew(but=self.session)
        if committed is not None and committed.membership_changed:
            self.node.ask()

    def timer(self) -> None:
        """Fire the session's timer if it is due."""
        due = self.session.next_timer()
        if due is not None and due <= self.now_ms:
            self.carry_out(self.session.timer(self.now_ms))
            again = self.session.next_timer()
            assert again is None or again > self.now_ms, "a timer that comes again at once would spin"


class Wire:
    """A connection between two nodes."""

    def __init__(self, left: Node, right: Node, *, introduce: tuple[bytes, ...] = (), start: bool = True) -> None:
        self.is_cut = False
        self.left = End(self, left, right, introduce=introduce)
        self.right = End(self, right, left)
        if start:
            for end in (self.left, self.right):
                if end.admitted and not self.is_cut:
                    end.start()

    def cut(self) -> None:
        """Drop the connection and everything in flight."""
        self.is_cut = True
        for end in (self.left, self.right):
            end.control.clear()
            end.events.clear()
            end.jobs.clear()
            if end in end.node.ends:
                end.node.ends.remove(end)
                end.node.tell_links()

    def steps(self) -> list[Callable[[], None]]:
        """Return the possible next steps at both ends."""
        return [] if self.is_cut else self.left.steps() + self.right.steps()

    def settle(self, limit: int = 10_000) -> None:
        """Run until idle."""
        settle([self], limit)


def settle(wires: list[Wire], limit: int = 10_000) -> None:
    """Step the wires round-robin until all are idle."""
    for _ in range(limit):
        possible = [step for wire in wires for step in wire.steps()[:1]]
        if not possible:
            return
        for step in possible:
            step()
    raise AssertionError("the links do not come to rest")


def mesh(folder: Path, count: int, *, tables: bool = True) -> list[Node]:
    """Create the nodes of one mesh, by default with the test table."""
    time = TestTime()
    nodes = [Node(folder / str(number), number, time) for number in range(1, count + 1)]
    first = nodes[0]
    records = [*founding(first.key), *(vouch(first.key, node.key, 2 + node.number) for node in nodes[1:])]
    for node in nodes:
        node.admit(*records)
        if tables:
            node.create_notes()
    return nodes


__all__ = ["FOUNDER", "MESH_ID", "NOTES", "End", "Node", "Stopped", "Wire", "mesh", "settle"]
