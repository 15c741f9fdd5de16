"""Wait for the mesh to sync, and run the checkers."""

from __future__ import annotations

from collections.abc import Iterable

from sim.apps.checkers import Checker, State
from sim.apps.mesh import Finding, Mesh, describe


class Unsynced(Exception):
    """`wait` failed, or the files differ. That ends the run, because the other checkers need equal files."""


async def check(mesh: Mesh, checkers: Iterable[Checker]) -> None:
    """Check that `wait` ends, that the files are then equal, and what the checkers require."""
    for name, problem in (("wait_ends", await mesh.wait()), ("files_equal", _difference(mesh))):
        if problem:
            _report(mesh, Finding(problem, checker=name))
            raise Unsynced
    state = await State.of(mesh)
    for device, conflicts in state.conflicts.items():
        for conflict in conflicts:
            mesh.note(f"{device.name} has the {describe(conflict)}")
    for checker in checkers:
        async for finding in checker(state):
            _report(mesh, finding._replace(checker=checker.__name__))


def _difference(mesh: Mesh) -> str:
    first, *others = mesh.members
    for other in others:
        for (table, ours), theirs in zip(mesh.rows(first).items(), mesh.rows(other).values(), strict=True):
            if repr(ours) != repr(theirs):  # unlike ==, this tells 1 from 1.0
                only = [f"{row}"[:300] for row in ours + theirs if (row in ours) != (row in theirs)]
                return f"{table} differs between {first.name} and {other.name}: {' and '.join(only[:2])}"
    return ""


def _report(mesh: Mesh, finding: Finding) -> None:
    mesh.note(f"{finding.checker}: {finding.text}")
    mesh.findings.append(finding)
