"""The invariants that must hold in every run, one class each."""

from collections import defaultdict
from functools import lru_cache, partial
from operator import contains
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from support.store_jobs import Job

from meshnode.codec.cose import split_untrusted
from meshnode.engine.core.missed_events import covers
from meshnode.errors import EnvelopeError
from meshnode.limits import NOTICE_ROWS, REQUESTS_PER_PEER, STORED_ACK_WINDOWS, WINDOW_FRAMES
from meshnode.model.event import CONTENT_TYPE, Event
from meshnode.model.hlc import ZERO, Hlc, beyond_skew
from meshnode.model.record import Vouch, parse_record_untrusted, split_record_untrusted
from meshnode.recovery.integrity.check import check_store
from meshnode.store.delivery import inbound, outbound_stream
from meshnode.store.delivery.backlog import backlog
from meshnode.store.delivery.outbound_stream import PAST_EPOCHS, Outbound, StagedRow, Stream
from meshnode.store.delivery.resend_queue import EVENT
from meshnode.store.log.event_log import HELD
from meshnode.store.sqlite.u64 import from_sql
from meshnode.sync.effects import Advance, Commit
from meshnode.sync.handshake import holds_more
from meshnode.wire.frames import BatchFrame, Inbound, Live, Offer, Records
from meshnode.wire.offer_encoding import unpack
from meshnode.wire.stream_state import PATH
from sim.books import name_of
from sim.conflicts import ConflictsTrue
from sim.convergence import Convergence
from sim.network import Host, Side
from sim.node import Node
from sim.tables import SHAPES
from sim.watch import Checker

if TYPE_CHECKING:
    from sim.world import World


_EVENTS: Final = (
    outbound_stream.EVENTS,
    outbound_stream.EVENTS_RESENT,
    outbound_stream.LIVE,
    outbound_stream.AHEAD,
    outbound_stream.OFFERED,
)


def stream_between(sender: Node, receiver: Host) -> Stream | None:
    """Return the sender's stream to the receiver, or None if it does not know the receiver."""
    known = sender.running.streams.get(receiver.number)
    if known is None:
        found = sender.query("SELECT no FROM meshnode_sites WHERE site = ?", receiver.site)
        if not found:
            return None
        known = sender.running.streams[receiver.number] = Stream(receiver.site, found[0][0], PATH)
    return known


class Settled(Checker):
    """After faults stop, no frames, resends or requests remain pending."""

    def open_ends(self) -> list[str]:
        found = []
        for node in self.world.live():
            for peer in self.world.live():
                if peer is node or not node.is_linked(peer):
                    continue
                open_with = backlog(node, peer.site, PATH, lambda _schema, _table: True)
                waiting = open_with.reoffers - self._over_quota(node, peer)
                behind = open_with.events_behind + open_with.records_behind - open_with.reoffers
                if waiting or behind or open_with.staged or open_with.unanswered or open_with.requests:
                    found.append(f"node {node.number} for node {peer.number}: {open_with}")
        return found

    def _over_quota(self, node: Node, peer: Node) -> int:
        """Count the queued events for unknown tables, which the peer keeps rejecting as over quota."""
        stream = stream_between(node, peer)
        if stream is None:
            return 0
        names = ", ".join(f"'{name}'" for name in SHAPES)
        sql = (
            "SELECT count(*) FROM meshnode_reoffers AS r JOIN meshnode_log AS l ON l.position = r.position"
            " JOIN meshnode_tables AS t ON t.no = l.table_no"
            f" WHERE r.site_no = ? AND r.path = ? AND r.kind = ? AND t.name NOT IN ({names})"
        )
        return int(node.query(sql, *stream.key, EVENT)[0][0])


class _Passed(NamedTuple):
    """A stream's cursors for the sender's own events and for other sites' events (protocol §14)."""

    epoch: bytes
    own: int = 0
    others: int = 0

    @classmethod
    def of(cls, outbound: Outbound) -> _Passed:
        others = outbound.offer_cursor
        return cls(outbound.epoch, outbound.cursor, others)


class CursorsBehindPeers(Checker):
    """A cursor passes an event only if the peer holds it or has a valid reason not to (protocol §8)."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._passed: dict[tuple[int, int], _Passed] = {}
        self._epochs: dict[bytes, int] = {}  # the receiver's disk when the epoch was first seen

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        if isinstance(job, Advance) and side is not None and isinstance(side.peer, Node):
            # On a connection opened after the receiver's disk was replaced, the cursor must hold for the new disk.
            met = side.made_us >= side.peer.replaced_us and job.room > 0
            self._check(node, side.peer, met=met)

    def booted(self, node: Node) -> None:
        for other in self.world.nodes:
            if other is not node and other.is_up:
                for pair in ((node, other), (other, node)):
                    self._passed.pop((pair[0].number, pair[1].number), None)
                    self._check(*pair)

    def at_rest(self) -> None:
        self._passed.clear()
        self._epochs.clear()
        for sender in self.world.live():
            for receiver in self.world.live():
                if sender is not receiver:
                    self._check(sender, receiver)

    def _check(self, sender: Node, receiver: Node, *, met: bool = False) -> None:
        stream = stream_between(sender, receiver)
        outbound = outbound_stream.read_outbound(sender, stream) if stream else None
        if stream is None or outbound is None or not receiver.is_up:
            return
        pair = (sender.number, receiver.number)
        # An epoch that continues from the settled cursor refers to the same disk as its predecessors.
        before = (self._epochs[each.epoch] for each in reversed(outbound.replaces) if each.epoch in self._epochs)
        if self._epochs.setdefault(outbound.epoch, next(before, receiver.disks)) != receiver.disks:
            if not met:
                return  # the receiver's disk was replaced; the events are resent when they reconnect
            self._epochs[outbound.epoch] = receiver.disks
            self._passed.pop(pair, None)
        passed, now = self._passed.get(pair, _Passed(b"")), _Passed.of(outbound)
        if passed.epoch != now.epoch or passed.own > now.own or passed.others > now.others:
            passed = _Passed(now.epoch)
        self._passed[pair] = now
        books = self.world.watch.books
        held = books.held[sender.number]
        for position in range(min(passed.own, passed.others) + 1, max(now.own, now.others) + 1):
            data = held.data_at(position)
            if data is None or data in books.held[receiver.number].events:
                continue
            is_own = books.events[data].site == sender.site
            if (passed.own < position <= now.own) if is_own else (passed.others < position <= now.others):
                self._account_for(sender, receiver, stream, position, books.events[data])

    def _account_for(self, sender: Node, receiver: Node, stream: Stream, position: int, event: Event) -> None:
        books = self.world.watch.books
        if event.site == receiver.site or is_pending(sender, stream, position):
            return

        def declined() -> bool:
            if applies := receiver.number in self.world.plan.declines_history and books.superseded(sender, event):
                books.left_out[receiver.number].add(event.data)
            return applies

        excuses = {
            "out of scope or revoked": lambda: books.may_lack(receiver, event),
            "removed by the receiver": lambda: event.data in books.taken_out[receiver.number],
            "removed by the sender": lambda: (
                not sender.query("SELECT 1 FROM meshnode_log WHERE position = ?", position)
            ),
            "dropped and requested again": lambda: asks_for(receiver, event),
            "history declined": declined,
            # The receiver will learn that from the sender's hello (protocol §14).
            "lost with the receiver's disk": lambda: (
                event.data in books.lost[receiver.number] and will_ask_for_everything(receiver, sender)
            ),
            "not in a covering set": lambda: (
                event.table in receiver.dropped & books.thinned and books.superseded(receiver, event)
            ),
        }
        if self.excused(excuses):
            return
        self.fail(
            f"the cursor of node {sender.number} for node {receiver.number} passed {name_of(event)} at position "
            f"{position}, which is not there"
        )


def is_pending(sender: Node, stream: Stream, position: int) -> bool:
    """Return whether an event is in flight, or queued to be sent again."""
    sql = "SELECT 1 FROM meshnode_reoffers WHERE site_no = ? AND path = ? AND kind = ? AND position = ?"
    queued = sender.query(sql, *stream.key, EVENT, position)
    return bool(queued) or any(position in row.items.positions for row in staged_rows(sender, stream))


def asks_for(node: Node, event: Event) -> bool:
    """Return whether one of the node's pending requests covers the event."""
    asked = [inbound.read_request(body) for (body,) in node.query("SELECT body FROM meshnode_requests")]
    return any(covers(request, event.site, event.schema, event.table) for request in asked)


def will_ask_for_everything(node: Node, peer: Node) -> bool:
    """Return whether the peer's next hello will show a restored node that it has lost part of its stream."""
    seen, own = stream_between(peer, node), stream_between(node, peer)
    held = inbound.read_inbound(peer, seen) if seen else None
    if held is None:
        return False
    stream, past = None, dict[bytes, int]()
    if own is not None:
        outbound, past = outbound_stream.read_outbound(node, own), outbound_stream.past_epochs(node, own)
        stream = outbound_stream.stream_view(outbound, staged_rows(node, own)) if outbound else None
    return holds_more(Inbound(held.epoch, held.next, held.digest or b""), stream, past)


def staged_rows(sender: Node, stream: Stream) -> list[StagedRow]:
    """Return the sender's frames in flight."""
    outbound = outbound_stream.read_outbound(sender, stream)
    return outbound_stream.read_staged(sender, stream, outbound) if outbound else []


class NothingAcknowledgedIsLost(Checker):
    """An acknowledged event survives any crash, unless its removal is recorded (NEOTH commit contract)."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._acknowledged: defaultdict[int, set[bytes]] = defaultdict(set)
        self._staged: dict[int, dict[int, StagedRow]] = {}

    def before(self, node: Node, name: str, side: Side | None, job: Job | None) -> None:
        if isinstance(job, Advance) and job.settled and side is not None:
            stream = stream_between(node, side.peer)
            self._staged[node.number] = {row.no: row for row in staged_rows(node, stream)} if stream else {}

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        if not isinstance(job, Advance) or side is None or not isinstance(side.peer, Node):
            return
        books, peer = self.world.watch.books, side.peer
        for ack in job.settled:
            row = self._staged[node.number].get(ack.no)
            if row is None or row.digest != ack.digest or row.items.kind not in _EVENTS:
                continue
            for index, position in enumerate(row.items.positions):
                data = books.held[node.number].data_at(position)
                missing = index in ack.rejected or index in ack.wanted
                if data is not None and not missing and data in books.held[peer.number].events:
                    self._acknowledged[peer.number].add(data)

    def booted(self, node: Node) -> None:
        self._check(node)

    def restored(self, node: Node) -> None:
        self._acknowledged[node.number].clear()

    def at_rest(self) -> None:
        for node in self.world.live():
            self._check(node)

    def _check(self, node: Node) -> None:
        books = self.world.watch.books
        gone = self._acknowledged[node.number] - books.held[node.number].events.keys()
        lost = [books.events[data] for data in gone - books.taken_out[node.number]]
        if lost:
            first = name_of(min(lost, key=lambda event: event.rank))
            self.fail(f"node {node.number} acknowledged {len(lost)} events that it does not hold, first {first}")


class PositionsUsedOnce(Checker):
    """A log position is never reused, even after its event is removed (protocol §1)."""

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        self._check(node)

    def booted(self, node: Node) -> None:
        self._check(node)

    def _check(self, node: Node) -> None:
        reused = self.world.watch.books.held[node.number].reused
        if reused:
            self.fail(f"node {node.number} gave out the log positions {sorted(reused)} twice")


class WatermarksTrue(Checker):
    """A node holds every event up to a group's watermark, or has a valid reason not to (protocol §6, SSP/1 §14.2)."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._claimed: defaultdict[int, dict[tuple[bytes, str], Hlc]] = defaultdict(dict)
        self._too_early: defaultdict[int, set[bytes]] = defaultdict(set)  # by node, events rejected as future-dated

    def before(self, node: Node, name: str, side: Side | None, job: Job | None) -> None:
        events, now_ms = self.world.watch.books.events, node.running.wall_ms()
        for frame in job.frames if isinstance(job, Commit) else ():
            if isinstance(frame.content, BatchFrame | Live):
                known = (events[data] for data in frame.content.events if data in events)
                self._too_early[node.number].update(
                    each.data for each in known if beyond_skew(each.hlc.physical, now_ms)
                )

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        if job is None or isinstance(job, Commit):
            self._check(node)

    def booted(self, node: Node) -> None:
        self._claimed[node.number].clear()
        self._check(node, opted_in=True)

    def at_rest(self) -> None:
        for node in self.world.live():
            self._claimed[node.number].clear()
            self._check(node)

    def _check(self, node: Node, *, opted_in: bool = False) -> None:
        books, known = self.world.watch.books, self._claimed[node.number]
        for group, hlc in watermarks_of(node).items():
            before = known.get(group)
            if hlc == before:
                continue
            known[group] = hlc
            for event in books.authored.get(group[0], ()):
                if event.table == group[1] and event.hlc <= hlc and event.data not in books.held[node.number].events:
                    self._account_for(node, event, hlc, opted_in=opted_in)

    def _account_for(self, node: Node, event: Event, hlc: Hlc, *, opted_in: bool) -> None:
        books, hostile = self.world.watch.books, self.world.hostile
        excuses = {
            # Dropping it as out of scope advanced the watermark, which now awaits the answer.
            "requested after opting in": lambda: opted_in and event.table in node.dropped and asks_for(node, event),
            "out of scope or revoked": lambda: books.may_lack(node, event),
            # A node that compacted or purged the event need not send it.
            "removed somewhere": lambda: any(event.data in each for each in books.taken_out.values()),
            # That was under a record that this node has not received or accepted yet.
            "dropped by a relay": lambda: any(
                books.may_not_have(other, event) for other in self.world.nodes if other.is_up
            ),
            # Watermarks do not name the records they assume (protocol §6.2). `Convergence` checks arrival.
            "once revoked": lambda: books.was_barred(event),
            # In both cases, the stream is complete as far as its author knows.
            "author wrote after losing it": lambda: books.wrote_blindly(event, hlc),
            "author recovered a later one first": lambda: event.data in books.overtaken,
            "not in a covering set": lambda: event.table in books.thinned and books.superseded(node, event),
            # The watermark of the superseding event's own group stays below it. `Convergence` checks arrival.
            "superseded by a rejected event": lambda: (
                event.table in books.thinned and books.superseded(node, event, self._too_early[node.number])
            ),
            # A member's watermark is trusted, and no delivery depends on it.
            "claimed by the hostile member": lambda: (
                hostile is not None and hlc <= hostile.lies.claimed.get((event.site, event.table), ZERO)
            ),
        }
        if not self.excused(excuses):
            self.fail(f"node {node.number} claims {tuple(hlc)} and lacks {name_of(event)}")


def watermarks_of(node: Node) -> dict[tuple[bytes, str], Hlc]:
    """Return a node's watermarks by site and table."""
    rows = node.query(
        "SELECT s.site, t.name, w.physical, w.logical FROM meshnode_watermarks AS w"
        " JOIN meshnode_sites AS s ON s.no = w.site_no JOIN meshnode_tables AS t ON t.no = w.table_no"
    )
    return {(site, table): Hlc(from_sql(physical), from_sql(logical)) for site, table, physical, logical in rows}


class HonestGroupsMove(Checker):
    """At rest, every live node's watermarks reach each honest author's last event (SSP/1 §14.2)."""

    def open_ends(self) -> list[str]:
        books, nodes = self.world.watch.books, self.world.live()
        # An author that lost its disk knows only the writes that peers returned, and reports no watermark until it
        # writes again.
        authors = {node.site: node.number for node in nodes if node.disks == 1 and not self._asks_in_vain(node)}
        found = []
        for node in nodes:
            claimed = watermarks_of(node)
            newest: dict[tuple[bytes, str], Hlc] = {}
            for data in books.held[node.number].events:
                event = books.events[data]
                group = (event.site, event.table)
                newest[group] = max(newest.get(group, event.hlc), event.hlc)
            for group, hlc in sorted(newest.items()):
                if group[0] in authors and group[1] in SHAPES and claimed.get(group, Hlc(0, 0)) < hlc:
                    author, at = authors[group[0]], claimed.get(group)
                    found.append(f"node {node.number} claims {at} of {group[1]} by node {author}, not {tuple(hlc)}")
        return found

    def _asks_in_vain(self, node: Node) -> bool:
        """Return whether a request for the node's own events will never be answered.

        Such a node reports no watermarks for itself (protocol §6.2). Neither the hostile member nor a peer known only
        through bundles answers requests.
        """
        near = {number for edge in self.world.network.edges if node.number in edge for number in edge}
        silent = {host.site for host in self.world.hosts if host is self.world.hostile or host.number not in near}
        rows = node.query("SELECT site, body FROM meshnode_requests JOIN meshnode_sites ON no = site_no")
        asked = [inbound.read_request(body) for site, body in rows if site in silent]
        return any(request is not None and request.site == node.site for request in asked)


class ClocksRise(Checker):
    """An honest site's HLCs strictly increase, unless it lost the earlier events with its disk (SSP/1 §5)."""

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        if name == "write":
            self._check(node)

    def booted(self, node: Node) -> None:
        self._check(node)

    def _check(self, node: Node) -> None:
        books = self.world.watch.books
        for event, before in books.clocks_fallen.pop(node.number, ()):
            lost = books.unseen.get(event.data, ())
            if not self.excused({"lost with the disk": partial(contains, lost, before.data)}):
                self.fail(f"node {node.number} wrote {name_of(event)} after {name_of(before)}")


class RecordsFirst(Checker):
    """A node is never sent or offered an event before the vouch for its signer (protocol §8)."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._vouched: defaultdict[int, set[bytes]] = defaultdict(set)

    def booted(self, node: Node) -> None:
        for (record,) in node.query("SELECT record FROM meshnode_records"):
            self._learn(node, record)

    def restored(self, node: Node) -> None:
        self._vouched[node.number].clear()

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        if name in ("record", "introduce"):
            self.booted(node)
        if not isinstance(job, Commit) or side is None or not isinstance(side.peer, Node):
            return
        for frame in job.frames:
            if isinstance(frame.content, Records):
                for record in frame.content.records:
                    self._learn(node, record)
            elif isinstance(frame.content, BatchFrame | Live):
                for data in frame.content.events:
                    self._check_event(node, side.peer, data)
            elif isinstance(frame.content, Offer):
                for offered in unpack(frame.content.events):
                    self._check_signer(node, side.peer, offered.site)

    def _learn(self, node: Node, data: bytes) -> None:
        site = _site_vouched_for(data)
        if site is not None:
            self._vouched[node.number].add(site)

    def _check_event(self, node: Node, peer: Node, data: bytes) -> None:
        try:
            signer = split_untrusted(data, CONTENT_TYPE).kid
        except EnvelopeError:
            return
        self._check_signer(node, peer, signer)

    def _check_signer(self, node: Node, peer: Node, signer: bytes) -> None:
        if signer not in self._vouched[node.number]:
            self.fail(f"node {peer.number} sent node {node.number} an event of {signer.hex()[:8]} before its vouch")


@lru_cache(maxsize=10_000)
def _site_vouched_for(data: bytes) -> bytes | None:
    try:
        record = parse_record_untrusted(split_record_untrusted(data), data)
    except EnvelopeError:
        return None
    return record.body.site if isinstance(record.body, Vouch) else None


class FrontierIsOurs(Checker):
    """Peers cannot change a node's own counter in the causal frontier (NEOTH)."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._before: dict[int, int | None] = {}

    def before(self, node: Node, name: str, side: Side | None, job: Job | None) -> None:
        if isinstance(job, Commit):
            self._before[node.number] = self._slot(node)

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        if isinstance(job, Commit):
            before, now = self._before[node.number], self._slot(node)
            if now != before:
                self.fail(f"what a peer sent moved the own slot of node {node.number} from {before} to {now}")

    def _slot(self, node: Node) -> int | None:
        found = node.query("SELECT counter FROM meshnode_frontier WHERE site = ?", node.site)
        return int(found[0][0]) if found else None


class Bounded(Checker):
    """Tables that grow with peer input stay within their limits (protocol §12)."""

    EVERY: Final = 50  # jobs

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._jobs = 0

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        self._jobs += 1
        if self._jobs % self.EVERY == 0:
            self._check(node)

    def at_rest(self) -> None:
        for node in self.world.live():
            self._check(node)

    def _check(self, node: Node) -> None:
        per_stream = {
            "meshnode_staged": WINDOW_FRAMES,
            "meshnode_acks": STORED_ACK_WINDOWS * WINDOW_FRAMES,
            "meshnode_epochs": PAST_EPOCHS,
            "meshnode_answers": REQUESTS_PER_PEER,
        }
        for table, bound in per_stream.items():
            sql = f"SELECT max(n) FROM (SELECT count(*) AS n FROM {table} GROUP BY site_no, path)"
            self._compare(node, table, sql, bound)
        self._compare(node, "notices", "SELECT count(*) FROM meshnode_notices", NOTICE_ROWS)
        offered = (
            "SELECT (SELECT count(*) FROM meshnode_log) + (SELECT count(*) FROM meshnode_records)"
            " + (SELECT count(*) FROM meshnode_schema_records)"
            " + (SELECT coalesce(sum(last - first + 1), 0) FROM meshnode_removed)"
        )
        again = "SELECT max(n) FROM (SELECT count(*) AS n FROM meshnode_reoffers GROUP BY site_no, path)"
        self._compare(node, "re-offers", again, int(node.query(offered)[0][0]))
        for end in node.running.ends.values():
            if end.session.in_flight > WINDOW_FRAMES:
                self.fail(f"a session of node {node.number} has {end.session.in_flight} frames in flight")

    def _compare(self, node: Node, what: str, sql: str, bound: int) -> None:
        found = node.query(sql)[0][0] or 0
        if found > bound:
            self.fail(f"node {node.number} keeps {found} rows of {what}, beyond {bound}")


class CheckIsClean(Checker):
    """`meshnode check` finds no corruption, and no difference between the log and the stored state."""

    def at_rest(self) -> None:
        for node in self.world.live():
            context = node.running.context
            with context.transaction() as tx:
                found = check_store(tx, context.env.sqlite, context.membership.key_of)
            if found.count:
                first = found.differences[0]
                self.fail(f"node {node.number}: {found.count} differences, first {first}")
            held = node.query("SELECT count(*) FROM meshnode_log WHERE state = ?", HELD)[0][0]
            if held and not self.world.has_strangers:
                self.fail(f"node {node.number} still holds {held} events for tables that it has")


CHECKERS: Final[tuple[type[Checker], ...]] = (
    PositionsUsedOnce,
    CursorsBehindPeers,
    NothingAcknowledgedIsLost,
    WatermarksTrue,
    ClocksRise,
    RecordsFirst,
    FrontierIsOurs,
    Bounded,
    Convergence,
    HonestGroupsMove,
    Settled,
    CheckIsClean,
    ConflictsTrue,
)
