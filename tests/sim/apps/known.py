"""Expected failures: faults that the product is known to have, recognized by their circumstances.

A finding that matches one is counted and does not fail the run. `test_known.py` reproduces each, and fails once it is
fixed. Delete it from both files then.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from meshnode.engine.conflicts.row_detection import CONTINUED
from sim.apps.history import Change
from sim.apps.mesh import Finding, Mesh

LOSE_STORE: Final = ("rebuilds", "restores its home", "restores home and file")


def conflict_hidden_by_a_third_write(mesh: Mesh, finding: Finding) -> bool:
    """If a third device's write reaches two authors before they have each other's, they record no conflict."""
    if finding.checker != "nothing_lost" or finding.closed:
        return False
    _, loser, later = mesh.history.changes_around(finding.write)
    overwrites = (each for each in later if each.cell == loser.cell and not _has_seen(loser, each.previous))
    return any(each.device not in (loser.device, each.previous.device) for each in overwrites)


def conflict_lost_with_the_store(mesh: Mesh, finding: Finding) -> bool:
    """Only its authors record a conflict, and they lose that record with their database.

    The other author may still have an earlier record, which the lost one has superseded.
    """
    if finding.checker != "nothing_lost" or any(each.reason != CONTINUED for each in finding.closed):
        return False
    earlier, loser, later = mesh.history.changes_around(finding.write)
    rivals = [each for each in earlier + later if each.cell == loser.cell and not _has_seen(loser, each)]
    authors = {loser.device, *(each.device for each in rivals)}
    return bool(rivals) and _did(mesh, *LOSE_STORE, devices=authors, since=loser.step)


def _has_seen(change: Change, other: Change | None) -> bool:
    """Return whether the other change led to what the author of this one was looking at."""
    while change.previous is not other and change.previous is not None:
        change = change.previous
    return change.previous is other or other is None


def _did(mesh: Mesh, *actions: str, devices: Collection[str] = (), since: int = -1) -> bool:
    """Return whether one of these devices, or any without them, has done one of these actions."""
    steps = (
        step for (name, did), step in mesh.last_step.items() if did in actions and (name in devices or not devices)
    )
    return any(step >= since for step in steps)


KNOWN: Final[tuple[Callable[[Mesh, Finding], bool], ...]] = (
    conflict_hidden_by_a_third_write,
    conflict_lost_with_the_store,
)
