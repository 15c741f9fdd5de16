"""Run one plan."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from typing import Final

from sim.apps import actions
from sim.apps.checkers import CHECKERS
from sim.apps.cluster import Failed
from sim.apps.good_states import checking_states
from sim.apps.harness import Outcome, run_to_end, sandboxed
from sim.apps.mesh import Mesh
from sim.apps.observer import Observer
from sim.apps.oracle import check
from sim.apps.plan import FEATURES, Plan, plan_of
from sim.apps.seed import Simulator
from sim.chance import Chance

Script = Callable[[Mesh], Awaitable[None]]


async def random_steps(mesh: Mesh, on_step: Callable[[int], None] = lambda _number: None) -> None:
    for number, action in mesh.plan.steps:
        on_step(number)
        chance = Chance(mesh.plan.seed, f"step {number}")
        mesh.history.step = number
        mesh.step_times_ms.append(mesh.now_ms)
        await asyncio.sleep(0.002 + chance.spread(chance.pick((0.005, 0.1))))
        await getattr(actions, action)(mesh, device := chance.pick(mesh.members), chance)
        if mesh.after_step:
            await mesh.after_step(device)
        if mesh.has("turns"):
            await actions.end_turn(mesh, action)
        if mesh.findings:
            raise Failed


def run(plan: Plan, script: Script = random_steps, tell: Callable[[str], None] | None = None) -> Outcome:
    """Set up a mesh, run the script, heal the mesh and check it."""
    with sandboxed(plan) as (sandbox, folder):
        mesh = Mesh(plan, sandbox, folder, tell)
        observing = Observer(mesh).watching() if mesh.has("observer") else nullcontext()
        with observing, checking_states(mesh):
            return run_to_end(mesh, _run(mesh, script))


async def _run(mesh: Mesh, script: Script) -> None:
    mesh.note(f"{mesh.plan.features}\n{mesh.schema.sql}\n{mesh.schema.profile.toml}".rstrip())
    for device in mesh.devices[: -1 if mesh.has("late_join") else None]:
        await actions.install(mesh, device, Chance(mesh.plan.seed, f"install {device.name}"))
    await check(mesh, ())
    if mesh.has("rules"):
        await mesh.notes.add_to(mesh.members[0])
        await check(mesh, ())
    await script(mesh)
    await actions.heal(mesh)
    await check(mesh, CHECKERS)


SIMULATOR: Final = Simulator("apps", tuple(FEATURES), plan_of, random_steps, run)
