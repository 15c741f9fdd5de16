"""Wait for the mesh to sync, and run the checkers."""

from __future__ import annotations

from collections.abc import Iterable

from sim.apps.checkers import COUNTED_AFTER_ACCIDENTS, Checker, State
from sim.apps.mesh import Finding, Mesh, describe


class Failed(Exception):
    """Ends a run that has a finding."""


async def check(mesh: Mesh, checkers: Iterable[Checker]) -> None:
    """Check that `wait` ends, that the files are then equal, and what the checkers require."""
    for name, problem in (("wait_ends", await mesh.wait()), ("files_equal", mesh.difference())):
        if problem:
            mesh.report(Finding(problem, checker=name))
            raise Failed  # the other checkers need equal files
    state = await State.of(mesh)
    for conflict in state.every_conflict if mesh.is_traced else ():
        mesh.note(f"there is the {describe(conflict)}")
    for checker in checkers:
        async for finding in checker(state):
            if checker in COUNTED_AFTER_ACCIDENTS and mesh.had_accident:
                mesh.happened[f"after an accident: {checker.__name__}"] += 1
            else:
                mesh.report(finding._replace(checker=checker.__name__))
