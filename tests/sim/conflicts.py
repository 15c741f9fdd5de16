"""Check the conflict ledger against the events that each author really had when it wrote."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from support.store_jobs import Job

from meshnode.engine.conflicts import conflict_store
from meshnode.model.conflict import Status
from meshnode.model.event import Event
from sim.books import Held, name_of
from sim.network import Side
from sim.node import Node
from sim.watch import Checker

if TYPE_CHECKING:
    from sim.world import World


class _Written(NamedTuple):
    """The database copy and log position at which an event was written."""

    copy: Held
    position: int


class ConflictsTrue(Checker):
    """A conflict marked as certain is real: neither author had the other's event when it wrote.

    Acks and frames can prove this only for databases that were not lost (profile §5.9).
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
                found = [
                    each for each in conflict_store.read_all(tx) if each.certain and each.status is not Status.WITHDRAWN
                ]
            for each in found:
                ours, theirs = by_id[each.ours.event_id], by_id[each.theirs.event_id]
                if self._had(ours, theirs) or (self._had(theirs, ours) and not self._hidden(node, ours, theirs)):
                    self.fail(
                        f"node {node.number} calls it certain that {name_of(ours)} and {name_of(theirs)} conflict"
                    )

    def _note(self, node: Node) -> None:
        books = self.world.watch.books
        authored, held = books.authored.get(node.site, []), books.held[node.number]
        for event in authored[self._seen.get(node.site, 0) :]:
            position = held.events.get(event.data)
            if event.data in books.reissued:  # a reissued event counts as written at its original's position
                position = self._written[self._original(node, event).event_id].position
            if position is not None:
                self._written[event.event_id] = _Written(held, position)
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

    def _had(self, event: Event, other: Event) -> bool:
        """Return whether the author of `event` had `other` when it wrote."""
        written = self._written.get(event.event_id)
        if written is None:
            return False  # written by the hostile member, whose knowledge is not tracked
        return any(data == other.data for at, data in written.copy.positions.items() if at < written.position)
