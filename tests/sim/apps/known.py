"""Expected failures: faults that the product is known to have, recognized by their circumstances.

A finding that matches one is counted and does not fail the run. `test_known.py` reproduces each, and fails once it is
fixed. Delete it from both files then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sim.apps.mesh import Finding, Mesh

DROP_HISTORY: Final = ("compacts", "evicts", "evicts all", "sleeps for days")
LOSE_STORE: Final = ("rebuilds", "restores its home", "restores home and file")


def conflict_closed_by_later_write(mesh: Mesh, finding: Finding) -> bool:
    """SQL that replaces a conflict's winner counts as having seen the loser, which the application never showed.

    If that write reaches the two authors first, they do not record the conflict at all.
    """
    if finding.checker != "nothing_lost" or finding.conflict is not None:
        return finding.checker == "nothing_lost" and _kind(finding) == "write"
    loser = finding.write
    rivals = (each for each in mesh.history.writes.values() if each.cell == loser.cell and each.device != loser.device)
    return any(each.step >= loser.step and (each.replaced or each.repeated) for each in rivals)


def conflict_lost_with_the_store(mesh: Mesh, finding: Finding) -> bool:
    """Only its authors record a conflict, and they lose that record with their database or by releasing the file."""
    is_lost = finding.checker == "nothing_lost" and finding.conflict is None
    return is_lost and _did(mesh, *LOSE_STORE, "releases", since=finding.write.step)


def deleted_row_lacks_values(mesh: Mesh, finding: Finding) -> bool:
    """A device that has dropped or lost history refuses to bring back the deleted row of an open conflict."""
    return "meshnode rehydrate" in str(finding.error) and _did(mesh, *DROP_HISTORY, *LOSE_STORE)


def rows_duplicated_after_losing_the_store(mesh: Mesh, finding: Finding) -> bool:
    """A device that first catches up with a peer that lacks its file's rows signs them again, as other rows."""
    return _may_be_duplicate(mesh, finding) and _did(mesh, *LOSE_STORE)


def _may_be_duplicate(mesh: Mesh, finding: Finding) -> bool:
    """Return whether an old value or an orphan is explained by a second copy of a row with an integer key."""
    if finding.checker == "nothing_returns" and finding.write is not None:
        return not mesh.schema.has_text_key(finding.write.cell.table)
    return finding.checker == "hidden_rows_cannot_be_shown" and _kind(finding) == "orphan"


def _kind(finding: Finding) -> str:
    return "" if finding.conflict is None else finding.conflict.kind


def _did(mesh: Mesh, *actions: str, since: int = -1) -> bool:
    return any(step >= since for action, step in mesh.last_step.items() if action in actions)


KNOWN: Final[tuple[Callable[[Mesh, Finding], bool], ...]] = (
    conflict_closed_by_later_write,
    conflict_lost_with_the_store,
    deleted_row_lacks_values,
    rows_duplicated_after_losing_the_store,
)
