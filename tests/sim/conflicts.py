"""Check the conflict store against the events that each author really had when it wrote."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from support.store_jobs import Job

from meshnode.engine.conflicts import conflict_store
from meshnode.model.conflict import Status
from meshnode.model.event import Event
from sim.books import Held, name_of, names_a_row
from sim.network import Side
from sim.node import Node
from sim.watch import Checker

if TYPE_CHECKING:
    from sim.world import World


class _Written(NamedTuple):
    """The database copy and log position at which an event was written."""

    copy: Held
    position: int
    unmerged: frozenset[bytes]  # the ranks of the logged events that were waiting, which the writer had not seen


class ConflictsTrue(Checker):
    """A conflict marked as certain is real, and a value that lost without being seen is in a conflict at its author.

    In a real conflict, neither author had merged the other's event when it wrote. Acks and frames can prove this only
    for databases that were not lost (protocol §5.9).
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._written: dict[bytes, _Written] = {}  # honest nodes' events, by id
        self._seen: dict[bytes, int] = {}  # by site, the number of events already recorded

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        self._note(node)

    def booted(self, node: Node) -> None:
        self._note(node)

    def at_rest(self) -> None:
        by_id = {event.event_id: event for event in self.world.watch.books.events.values()}
        for node in self.world.live():
            with node.running.context.transaction() as tx:
                found = [each for each in conflict_store.read_all(tx) if each.status is not Status.WITHDRAWN]
            for each in found:
                if each.certain:
                    self._check_real(node, by_id[each.ours.event_id], by_id[each.theirs.event_id])
            listed = {(by_id[each.ours.event_id].data, each.column) for each in found if each.status is Status.OPEN}
            for ours, column, winner in self._unseen_losers(node):
                self.world.happened["unseen loser"] += 1
                if (ours.data, column) not in listed:
                    self._account_for_missing(node, ours, column, winner)

    def _check_real(self, node: Node, ours: Event, theirs: Event) -> None:
        excuses = {"acknowledged by a lost disk": lambda: self._hidden(node, ours, theirs)}
        if self._saw(ours, theirs) or (self._saw(theirs, ours) and not self.excused(excuses)):
            self.fail(f"node {node.number} calls it certain that {name_of(ours)} and {name_of(theirs)} conflict")

    def _unseen_losers(self, node: Node) -> Iterator[tuple[Event, str, Event]]:
        """Yield the node's writes, with the column and the winner, that lost although no later writer had them."""
        books, rows = self.world.watch.books, defaultdict[tuple[str, bytes], list[Event]](list)
        for event in sorted(books.events.values(), key=lambda event: event.rank):
            if names_a_row(event):
                rows[event.table, event.key_bytes].append(event)
        for ours in books.authored.get(node.site, ()):
            later = [each for each in rows[ours.table, ours.key_bytes] if each.rank > ours.rank]
            for column, value in (ours.columns or {}).items():
                rivals = [each for each in later if each.columns is None or column in each.columns]
                if not rivals or any(each.site == ours.site or self._had(each, ours) for each in rivals):
                    continue
                if rivals[-1].data not in books.held[node.number].events:
                    continue  # it never left a retired or lost device, or `Convergence` reports it
                # A delete makes it a conflict about the row, and an equal value is no conflict.
                if all(each.columns is not None and each.columns[column] != value for each in rivals):
                    yield ours, column, rivals[-1]

    def _account_for_missing(self, node: Node, ours: Event, column: str, winner: Event) -> None:
        books = self.world.watch.books
        row = [each for each in books.events.values() if (each.table, each.key_bytes) == (ours.table, ours.key_bytes)]
        later = [each for each in row if each.rank >= ours.rank]
        disks = {each.site: each.disks for each in self.world.nodes}
        excuses = {
            "missing, hostile rival": lambda: any(each.site not in disks for each in later),
            "missing, revoked write": lambda: any(
                books.was_barred(each) or books.may_lack(node, each) for each in later
            ),
            "missing, lost disk": lambda: any(disks[each.site] > 1 for each in later),
        }
        if not self.excused(excuses):
            self.fail(f"node {node.number} lists no conflict on {column} of {name_of(ours)} and {name_of(winner)}")

    def _note(self, node: Node) -> None:
        books = self.world.watch.books
        authored, held = books.authored.get(node.site, []), books.held[node.number]
        for event in authored[self._seen.get(node.site, 0) :]:
            position = held.events.get(event.data)
            unmerged = frozenset(rank for (rank,) in node.query("SELECT rank FROM meshnode_waiting"))
            if event.data in books.reissued:  # a reissued event counts as written at its original's position
                _, position, unmerged = self._written[self._original(node, event).event_id]
            if position is not None:
                self._written[event.event_id] = _Written(held, position, unmerged)
        self._seen[node.site] = len(authored)

    def _original(self, node: Node, event: Event) -> Event:
        books, membership = self.world.watch.books, node.running.context.membership
        authored = books.authored[node.site]
        voided = [each for each in authored if membership.is_void(each.site, each.hlc)]
        return voided[[each for each in authored if each.data in books.reissued].index(event)]

    def _hidden(self, node: Node, ours: Event, theirs: Event) -> bool:
        """Return whether a lost database may have acknowledged our event, or sent it after being backed up."""
        books = self.world.watch.books
        author = next(each for each in self.world.nodes if each.site == theirs.site)
        if ours.data in books.lost[author.number] and theirs.data in books.unseen:
            return True
        in_backup = books.held[node.number].positions.get(self._written[ours.event_id].position) == ours.data
        return in_backup and ours.data in books.at_risk

    def _saw(self, event: Event, other: Event) -> bool:
        """Return whether the author of `event` had `other` when it wrote, and had merged it into its row."""
        return self._had(event, other) and other.rank not in self._written[event.event_id].unmerged

    def _had(self, event: Event, other: Event) -> bool:
        """Return whether the author of `event` had `other` when it wrote."""
        written = self._written.get(event.event_id)
        if written is None:
            return False  # written by the hostile member, whose knowledge is not tracked
        return any(data == other.data for at, data in written.copy.positions.items() if at < written.position)
