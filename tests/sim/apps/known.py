"""Expected failures: faults that the product is known to have, recognized by their circumstances.

A finding that matches one is counted and does not fail the run. `test_known.py` reproduces each, and fails once it is
fixed. Delete it from both files then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshnode.features.adoption.sync.repairs import MissingValuesError
from sim.apps.checkers import Finding, State

DROP_HISTORY: Final = ("compaction", "eviction", "history_days", "backups", "repair")


def conflict_closed_by_later_write(state: State, finding: Finding) -> bool:
    """SQL that writes a cell again closes its conflict, although the application never showed the losing value."""
    closed = (each for each in state.every_conflict() if each.kind == "write" and each.status == "resolved")
    return finding.checker == "nothing_lost" and any(
        finding.write in state.mesh.history.in_conflict(each) for each in closed
    )


def deleted_row_lacks_values(state: State, finding: Finding) -> bool:
    """A device that has dropped or lost history refuses to bring back the deleted row of an open conflict."""
    return isinstance(finding.error, MissingValuesError) and any(map(state.mesh.has, DROP_HISTORY))


KNOWN: Final[tuple[Callable[[State, Finding], bool], ...]] = (conflict_closed_by_later_write, deleted_row_lacks_values)
