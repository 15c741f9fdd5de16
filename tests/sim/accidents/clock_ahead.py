"""One device writes with its clock a year ahead, and the clock is then corrected (protocol §16)."""

from dataclasses import replace
from unittest.mock import patch

from meshnode.engine.members import reissue, transitions
from meshnode.mesh.clock import recovery
from meshnode.model.hlc import ZERO, Hlc, future_limit
from sim.accidents import Accident, PlantedFault
from sim.books import name_of
from sim.schedule import SECOND
from sim.watch import Checker

YEAR_US = 365 * 86_400 * SECOND
# These remove writes on purpose, or make the recovery ambiguous so that it needs the user.
EXCLUDED = {
    "set a clock",
    "restore a copy",
    "lose the disk",
    "compact",
    "retire a member",
    "give a role",
    "let a device in",
}


def adapt(plan):
    return replace(plan, trouble=tuple(each for each in plan.trouble if each[0] not in EXCLUDED))


def schedule(world):
    chance = world.chance.branch("clock ahead")
    node = chance.pick(world.nodes)

    def set_clock(error_us):
        node.clock_error_us = error_us
        node.note(f"has its clock {'a year ahead' if error_us else 'corrected'}")
        world.workload.burst(node)
        if node.process is not None:
            node.process.reconnect()

    moments = sorted(chance.between(0, world.plan.trouble_us) for _ in range(chance.pick((2, 2, 4))))
    for index, moment in enumerate(moments):
        world.schedule.after(moment, lambda error_us=0 if index % 2 else YEAR_US: set_clock(error_us))
    node.recovers_clock = True
    if world.hostile is not None:  # it acknowledges anything, and accepted future events need the user's decision
        world.schedule.after(world.plan.trouble_us + 120 * SECOND, lambda: _repair_if_asked(node), idle=True)


def _repair_if_asked(node):
    process, context = node.running, node.running.context
    if node.query("SELECT 1 FROM meshnode_notices WHERE kind = 'clock-ahead'"):
        process.submit(
            "clock", lambda: context.transact(lambda tx: recovery.recover(context, tx)), lambda _: process.reconnect()
        )


class WritesReissued(Checker):
    """Every future-dated write is reissued once, in order, above what its author saw, by its real time."""

    def __init__(self, world):
        super().__init__(world)
        self._bounds = {}  # by original: the lowest and highest clock that its reissue may have

    def after(self, node, name, side, job, outcome):
        if name == "write":
            self.booted(node)

    def booted(self, node):
        books = self.world.watch.books
        now_ms = node.running.wall_ms() - node.clock_error_us // 1000
        seen = ZERO
        for event in map(books.events.get, books.held[node.number].events):
            if event.hlc > future_limit(now_ms):
                if event.site == node.site:
                    self._bounds.setdefault(event.data, (seen, Hlc(max(now_ms, seen.physical) + 1, 0)))
            else:
                seen = max(seen, event.hlc)

    def at_rest(self):
        books = self.world.watch.books
        for node in self.world.live():
            if recovery.is_ahead(node.running.context):
                self.fail(f"the clock of node {node.number} is still ahead")
            authored = books.authored.get(node.site, [])
            originals = [event for event in authored if event.data in self._bounds]
            reissued = [event for event in authored if event.data in books.reissued]
            if list(map(_content, originals)) != list(map(_content, reissued)):
                self.fail(f"node {node.number} reissued {len(reissued)} events for {len(originals)}, or other ones")
            if len({event.hlc for event in authored}) != len(authored):
                self.fail(f"node {node.number} used a clock reading twice")
            for original, event in zip(originals, reissued, strict=True):
                low, high = self._bounds[original.data]
                if not low < event.hlc < high:
                    self.fail(f"{name_of(event)} is not between {low} and {high}")


def _content(event):
    return event.table, event.key, event.columns


def _dated_late():
    redate = reissue.redate
    return patch.object(reissue, "redate", lambda hlc, floor: redate(hlc, Hlc(floor.physical + 5_000, 0)))


ACCIDENT = Accident(
    schedule=schedule,
    adapt=adapt,
    expected=frozenset({"clock recovered"}),
    checkers=(WritesReissued,),
    faults={
        "voided but not reissued": PlantedFault(
            patch=lambda: patch.object(transitions, "reissue_voided"), checker="WritesReissued", seed=1
        ),
        "reissued writes beat later edits": PlantedFault(patch=_dated_late, checker="WritesReissued", seed=1),
    },
)
