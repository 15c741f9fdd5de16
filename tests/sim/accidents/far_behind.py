"""Devices fall far behind and catch up with current state first. In half the runs, most ask for no history."""

from dataclasses import replace
from unittest.mock import patch

from meshnode.engine.delivery import catch_up, catch_up_receiver, inbox
from meshnode.limits import LIVE_BACKLOG
from meshnode.store.delivery import catch_ups
from meshnode.store.log import history_gaps
from meshnode.sync.effects import Commit
from meshnode.wire.frames import BatchFrame, Stage
from sim.accidents import Accident, PlantedFault
from sim.books import name_of
from sim.node import Node
from sim.tables import SHAPES
from sim.watch import Checker

STATE, DONE, LEFT_OUT = "current state sent first", "catch-up finished", "history left out"
EXTRA_TROUBLE = {"part the mesh": 3, "break a link": 8, "let a device in": 2}


class MissingHistoryIsKnown(Checker):
    """A node that got events ahead of older ones knows that its history has a gap, until the catch-up ends."""

    def after(self, node, name, side, job, outcome):
        if not isinstance(job, Commit) or side is None or not isinstance(side.peer, Node) or outcome is None:
            return
        batches = [each.content for each in job.frames if isinstance(each.content, BatchFrame) and each.content.phase]
        for batch in batches:
            self.world.happened[STATE] += batch.phase.stage is Stage.STATE
            self.world.happened[DONE] += batch.phase.stage is Stage.DONE
        if batches and batches[-1].phase.stage is Stage.STATE and not _gaps(node, history_gaps.ARRIVING):
            self.fail(f"node {node.number} took events out of order without recording a gap")

    def at_rest(self):
        books = self.world.watch.books
        for node in self.world.live():
            self.world.happened[LEFT_OUT] += bool(books.left_out[node.number])
            for data in books.left_out[node.number] - books.held[node.number].events.keys():
                if not any(books.events[data].hlc.physical <= end for end in _gaps(node, history_gaps.NOT_SENT)):
                    self.fail(f"node {node.number} does not know that it lacks {name_of(books.events[data])}")

    def restored(self, node):
        self.world.watch.books.left_out[node.number].clear()

    def open_ends(self):
        found = []
        for node in self.world.live():
            with node.running.context.transaction() as tx:
                receiving = catch_ups.all_receiving(tx)
                found += [
                    f"node {node.number} has an unfinished catch-up with node {peer.number}"
                    for peer in self.world.live()
                    if node.is_linked(peer) and (peer.site in receiving or catch_ups.sending(tx, peer.site))
                ]
            if not receiving and _gaps(node, history_gaps.ARRIVING):
                found.append(f"node {node.number} expects history that no peer is sending")
        return found


def _gaps(node, reason):
    return [row[0] for row in node.query("SELECT until_ms FROM meshnode_history_gaps WHERE reason = ?", reason)]


def _adapt(plan):
    trouble = tuple((dict(plan.trouble) | EXTRA_TROUBLE).items())
    declines = frozenset(range(2, 9)) if plan.bursts % 2 == 0 else frozenset()
    live = plan.live_backlog if plan.members > 3 else LIVE_BACKLOG  # live frames would carry most of a short log
    return replace(plan, trouble=trouble, catch_up_backlog=2, declines_history=declines, live_backlog=live)


def _schedule(world):
    if world.plan.declines_history:
        world.watch.books.thinned |= set(SHAPES)
    for node in world.nodes[:2]:  # a backlog that is mostly history, for the first connections
        for _ in range(6):
            world.workload.burst(node)


def _state_advances_watermarks():
    commit = inbox._commit_batches
    return patch.object(
        inbox,
        "_commit_batches",
        lambda work, frames, stage, author_stream: commit(
            work, frames, stage, author_stream=author_stream or bool(stage)
        ),
    )


ACCIDENT = Accident(
    schedule=_schedule,
    adapt=_adapt,
    seeds=(10, 49, 59),
    expected=frozenset({STATE, DONE, LEFT_OUT}),
    checkers=(MissingHistoryIsKnown,),
    faults={
        "current state advances watermarks": PlantedFault(
            patch=_state_advances_watermarks, checker="WatermarksTrue", seed=59
        ),
        "history is skipped as if it went ahead": PlantedFault(
            patch=lambda: patch.object(catch_up.Superseded, "omit", return_value=True),
            checker="CursorsBehindPeers",
            seed=2,
        ),
        "the gap is never closed": PlantedFault(
            patch=lambda: patch.object(catch_up_receiver, "_end"), checker="MissingHistoryIsKnown", seed=59
        ),
    },
)
