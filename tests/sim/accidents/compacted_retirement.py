"""A stolen device overwrites rows, some members compact, and the device is then retired with an earlier cutoff.

The standard `Convergence` checker states the requirement: every event that a row needs, and that any live node still
has, ends up on all of them.
"""

from dataclasses import replace
from unittest.mock import patch

from meshnode.engine.members import purge
from sim.accidents import Accident, PlantedFault
from sim.watch import Checker

NOTICED = "history requested after a purge"
EXTRA_TROUBLE = {"compact": 8, "retire a member": 2, "give a role": 1, "change a scope": 2}


class PurgesAreNoticed(Checker):
    """A node that purges events after compacting records a notice."""

    def __init__(self, world):
        super().__init__(world)
        self._purged_at_compaction = {}

    def after(self, node, name, side, job, outcome):
        if name == "compact" and _removed(node, "compacted"):
            self._purged_at_compaction.setdefault(node.number, _removed(node, "taken back"))

    def restored(self, node):
        self._purged_at_compaction.pop(node.number, None)

    def at_rest(self):
        for node in self.world.live():
            purged = _removed(node, "taken back")
            if purged > self._purged_at_compaction.get(node.number, purged):
                if not node.query("SELECT 1 FROM meshnode_notices WHERE kind = 'history-incomplete'"):
                    self.fail(f"node {node.number} purged events from a compacted log without a notice")
                self.world.happened[NOTICED] += 1


def _removed(node, why):
    return node.query(f"SELECT total(last - first + 1) FROM meshnode_removed WHERE why = '{why}'")[0][0]


def _adapt(plan):
    return replace(plan, trouble=tuple((dict(plan.trouble) | EXTRA_TROUBLE).items()))


ACCIDENT = Accident(
    schedule=lambda world: None,  # the plan schedules everything
    adapt=_adapt,
    expected=frozenset({NOTICED}),
    checkers=(PurgesAreNoticed,),
    faults={
        "history is not requested": PlantedFault(
            patch=lambda: patch.object(purge, "request_table_history", return_value=0),
            checker="Convergence",
            seed=117,
        ),
        "no notice is recorded": PlantedFault(
            patch=lambda: patch.object(purge, "HISTORY_INCOMPLETE", "taken-back"), checker="PurgesAreNoticed", seed=3
        ),
    },
)
