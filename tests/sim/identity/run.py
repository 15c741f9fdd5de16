"""Run one plan, or a written history."""

from collections.abc import Awaitable, Callable
from typing import Final

from sim.apps.harness import Outcome, run_to_end, sandboxed
from sim.apps.plan import Plan
from sim.apps.seed import Simulator
from sim.identity import actions
from sim.identity.last_release import begin_under_last_release
from sim.identity.mesh import Mesh
from sim.identity.plan import FEATURES, STEPS, plan_of
from sim.identity.rates import rates
from sim.identity.schema import Schema
from sim.identity.steps import begin, end, take_step

Script = Callable[[Mesh], Awaitable[None]]


async def random_steps(mesh: Mesh, on_step: Callable[[int], None] = lambda _number: None) -> None:
    await (begin_under_last_release if mesh.has("last_release") else begin)(mesh)
    for number, name in mesh.plan.steps:
        on_step(number)
        await take_step(mesh, number, name)
    await end(mesh, STEPS[mesh.plan.tier])


def run(plan: Plan, script: Script = random_steps, tell: Callable[[str], None] | None = None) -> Outcome:
    """Run a script, which begins with no device paired, and check the outcome."""

    async def main(mesh: Mesh) -> None:
        mesh.note(f"{plan.features}\n{plan.schema.sql}")
        await script(mesh)
        await actions.sync(mesh, mesh.members[0])

    with sandboxed(plan) as (sandbox, folder):
        mesh = Mesh(plan, sandbox, folder, tell)
        return run_to_end(mesh, main(mesh))


def play(script: Script, *features: str, schema: Schema | None = None, devices: int = 2) -> Outcome:
    """Run a written history."""
    plan = Plan(simulator="identity", seed=0, schema=schema or Schema(), features=features, devices=devices)
    return run(plan, script, tell=print)


SIMULATOR: Final = Simulator("identity", tuple(FEATURES), plan_of, random_steps, run, rates)
