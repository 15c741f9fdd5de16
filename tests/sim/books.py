"""The simulator's own record of what was written and what each node holds, against which checkers compare nodes."""

from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from meshnode.merge.covering_set import CoveringSet
from meshnode.model.event import Event
from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership
from meshnode.store.log import event_log
from meshnode.store.tables.affinity import acceptance
from sim.tables import SHAPES

if TYPE_CHECKING:
    from sim.node import Node


def names_a_row(event: Event) -> bool:
    """Return whether the event has a valid key in a table that all nodes end up with. Others need not converge."""
    table = SHAPES.get(event.table)
    return table is not None and table.resolves(event.key or {})


def name_of(event: Event) -> str:
    """Describe an event for a failure message."""
    return f"the event of {event.site.hex()[:8]} at {tuple(event.hlc)} for {event.table} {event.key}"


def needed_of(events: Iterable[Event]) -> set[bytes]:
    """Return the events that can still affect a row's state (see `merge.covering_set`)."""
    rows: defaultdict[tuple[str, bytes], list[Event]] = defaultdict(list)
    for event in events:
        rows[(event.table, event.key_bytes)].append(event)
    found: set[bytes] = set()
    for row in rows.values():
        judge = CoveringSet(acceptance)
        descending = sorted(row, key=lambda event: event.rank, reverse=True)
        found.update(event.data for event in descending if judge.needs(event.columns))
    return found


class Held:
    """A mirror of one node's stored log."""

    def __init__(self) -> None:
        self.events: dict[bytes, int] = {}  # event bytes to log position
        self.positions: dict[int, bytes] = {}  # every position used in this database, including removed events
        self.generation = 0  # membership generation when the log was read
        self.reused: set[int] = set()
        self.last = 0

    def data_at(self, position: int) -> bytes | None:
        """Return the event at a position, or None if it was removed."""
        data = self.positions.get(position)
        return data if data is not None and data in self.events else None

    def put(self, position: int, data: bytes) -> None:
        """Record an event, and flag its position if another event had it."""
        self.events[data] = position
        if self.positions.setdefault(position, data) != data:
            self.reused.add(position)
        self.last = max(self.last, position)


class Books:
    """The state of the whole run. `Watch` updates it before calling the checkers."""

    def __init__(self) -> None:
        self.held: dict[int, Held] = {}
        self.events: dict[bytes, Event] = {}  # every event that was ever on a disk
        self.authored: dict[bytes, list[Event]] = {}  # each site's own events, in the order written
        self.at_risk: set[bytes] = set()  # events that were on their author's disk when it was lost
        self.lost: defaultdict[int, set[bytes]] = defaultdict(set)  # by node, the events on its lost disks
        # For each event written after a disk loss: the earlier own events that its author lacked at the time.
        self.unseen: dict[bytes, frozenset[bytes]] = {}
        self.overtaken: set[bytes] = set()  # events that their author still lacked when it recovered a later one
        self.thinned: set[str] = set()  # tables for which some node requested only a covering set
        self.left_out: defaultdict[int, set[bytes]] = defaultdict(set)  # by node, history that it declined
        self.taken_out: defaultdict[int, set[bytes]] = defaultdict(set)  # by node, events recorded as removed
        self.memberships: list[Membership] = []  # every membership that any node has used
        self.reissued: set[bytes] = set()  # signed together with a void record (protocol §16)
        self._voids: dict[bytes, object] = {}  # by site, as of the last read of its log
        self.clocks_fallen: defaultdict[int, list[tuple[Event, Event]]] = defaultdict(list)

    def update(self, node: Node) -> None:
        """Read a node's new events, or its whole log if events may have been removed."""
        held, generation = self.held[node.number], node.running.context.generation
        if generation != held.generation or node.sweeps:
            self.reread(node)
        else:
            self._take(node, held, node.log_after(held.last))

    def reread(self, node: Node) -> None:
        """Read a node's whole log again."""
        held = self.held.setdefault(node.number, Held())
        held.generation = node.running.context.generation
        if node.running.context.membership not in self.memberships:
            self.memberships.append(node.running.context.membership)
        held.events.clear()
        self._take(node, held, node.log_after(0))
        self._note_removed(node, held)
        self._voids[node.site] = node.running.context.membership.voids

    def replaced(self, node: Node) -> None:
        """Record that a node's database was replaced, so its events may be lost."""
        before = self.held.get(node.number, Held())
        self.lost[node.number] |= before.events.keys()
        self.at_risk.update(data for data in before.events if self.events[data].site == node.site)
        self.held[node.number] = Held()

    def may_lack(self, node: Node, event: Event) -> bool:
        """Return whether the node's scope, tables or membership excuse it from holding the event."""
        if not node.scope.contains(event.schema, event.table) or (event.table in SHAPES and not names_a_row(event)):
            return True
        return self.may_not_have(node, event)

    def may_not_have(self, node: Node, event: Event) -> bool:
        """Return whether the node's membership requires it to drop the event."""
        return node.running.context.membership.judge(event.site, event.hlc) is not None

    def was_barred(self, event: Event) -> bool:
        """Return whether any node ever considered the event's author retired or a reader at its HLC."""
        return any(each.judge(event.site, event.hlc) in ("role", "retired-signer") for each in self.memberships)

    def superseded(self, node: Node, event: Event, awaited: Iterable[bytes] = ()) -> bool:
        """Return whether the node's events, with the `awaited` ones, make this one redundant."""
        row = (event.table, event.key_bytes)
        held = (self.events[data] for data in {*self.held[node.number].events, *awaited})
        return event.data not in needed_of([event, *(each for each in held if (each.table, each.key_bytes) == row)])

    def wrote_blindly(self, event: Event, claimed: Hlc) -> bool:
        """Return whether a watermark passed the event because its author lost its disk and kept writing.

        A group advances with its author's stream (protocol §6), which contains only what the author has. If the author
        wrote one event while lacking another, the later of the two moves watermarks past the earlier.
        """
        below = self.unseen.get(event.data, frozenset())
        return any(
            event.hlc <= other.hlc <= claimed  # equal if a slow clock made the author reuse an HLC (protocol §4)
            and other.table == event.table
            and (other.data in below or event.data in self.unseen.get(other.data, ()))
            for other in self.authored[event.site]
        )

    def _note_removed(self, node: Node, held: Held) -> None:
        """Remember recorded removals. They also excuse a database that is restored later."""
        gone = [position for position, data in held.positions.items() if data not in held.events]
        if gone:
            ranges = node.query("SELECT first, last FROM meshnode_removed")
            on_record = [each for each in gone if any(first <= each <= last for first, last in ranges)]
            self.taken_out[node.number].update(held.positions[each] for each in on_record)

    def _take(self, node: Node, held: Held, rows: Iterable[tuple[int, bytes]]) -> None:
        for position, data in rows:
            if data not in self.events:
                self._meet(node, event_log.parse(data))
            elif position not in held.positions and self.events[data].site == node.site:
                self._came_back(held, self.events[data])
            held.put(position, data)

    def _came_back(self, held: Held, event: Event) -> None:
        """Record the lost events that this one overtook: the author streams them in the order of recovery."""
        earlier = (each for each in self.authored[event.site] if each.table == event.table and each.hlc <= event.hlc)
        self.overtaken |= ({each.data for each in earlier} & self.at_risk) - held.events.keys() - {event.data}

    def _meet(self, node: Node, event: Event) -> None:
        self.events[event.data] = event
        if event.site == node.site:
            written = self.authored.setdefault(event.site, [])
            membership = node.running.context.membership
            if node.site in membership.voids and membership.voids != self._voids.get(node.site):
                self.reissued.add(event.data)
            latest = max(
                (each for each in written if not membership.is_void(each.site, each.hlc)),
                key=lambda each: each.hlc,
                default=None,
            )
            if latest is not None and event.hlc <= latest.hlc:
                self.clocks_fallen[node.number].append((event, latest))
            if node.disks > 1:
                there = self.held[node.number].events
                self.unseen[event.data] = frozenset(each.data for each in written if each.data not in there)
            written.append(event)
