"""Wait for the mesh to sync, and run the checkers."""

import re
from collections.abc import Iterable
from itertools import product

from sim.apps.checkers import Checker, State
from sim.apps.cluster import Failed, Finding, describe
from sim.apps.disruptions import SETS_CLOCK_BACK
from sim.apps.mesh import Mesh
from sim.watch import EXCUSE


async def check(mesh: Mesh, checkers: Iterable[Checker]) -> None:
    """Check that `wait` ends, that the files are then equal, and what the checkers require."""
    for name, problem in (("wait_ends", await _wait(mesh)), ("files_equal", mesh.difference())):
        if problem:
            mesh.report(Finding(problem, checker=name))
            raise Failed  # the other checkers need equal files
    state = await State.of(mesh)
    for conflict in state.every_conflict if mesh.is_traced else ():
        mesh.note(f"there is the {describe(conflict)}")
    for checker in checkers:
        async for finding in checker(state):
            mesh.report(finding._replace(checker=checker.__name__))


async def _wait(mesh: Mesh) -> str:
    """Wait, and follow the advice to rehydrate a table if a slow clock explains it (docs/reference/retention.md)."""
    rehydrated = set[str]()
    while (problem := await mesh.wait()) and mesh.happened[SETS_CLOCK_BACK]:
        tables = set(re.findall(r"`meshnode rehydrate (\w+)`", problem)) - rehydrated
        if not tables:
            break
        mesh.happened[EXCUSE + "a slow clock has dated a write before a horizon"] += 1
        rehydrated |= tables
        for device, table in product(mesh.members, sorted(tables)):
            await device.node.rehydrate(table)
    return problem
