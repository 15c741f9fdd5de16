"""Run a script on paired devices, in virtual time."""

from __future__ import annotations

import traceback
from contextlib import closing
from pathlib import Path

from sim.apps.good_states import checking_states
from sim.apps.mesh import Finding
from sim.apps.plan import Plan
from sim.apps.run import Outcome, logged_errors
from sim.apps.sandbox import Sandbox
from sim.rules import workload
from sim.rules.checkers import check
from sim.rules.mesh import RuleMesh, Unsynced
from sim.run import TRACEBACK, remembered_signatures
from sim.tables import memory_folder


def play(plan: Plan, script, tell=None) -> Outcome:
    """Pair the devices and run a script. Its errors are raised."""

    async def main():
        try:
            for device in mesh.devices:
                await mesh.join(device)
            await script(mesh)
        finally:
            for device in mesh.devices:
                await device.stop()

    sandbox = Sandbox(plan)
    with memory_folder() as folder, remembered_signatures(), sandbox.entered(), closing(sandbox.loop) as loop:
        mesh = RuleMesh(plan, sandbox, Path(folder), tell)
        with logged_errors(mesh), checking_states(mesh):
            loop.run_until_complete(main())
    return Outcome(plan, mesh.findings, mesh.happened)


def run(plan: Plan, steps=workload.random_steps, tell=None) -> Outcome:
    """Create the notes, take the steps, and apply the checkers."""

    async def script(mesh):
        try:
            await workload.begin(mesh)
            await steps(mesh)
            await check(mesh)
        except Unsynced as error:
            mesh.findings.append(Finding(str(error), checker="write_backs_end"))
        except Exception as error:
            mesh.findings.append(Finding("".join(traceback.format_exception(error)[-TRACEBACK:]), checker="no_errors"))

    return play(plan, script, tell)


def report(outcome: Outcome) -> str:
    """Return the first finding of each checker, and the command that replays the run."""
    plan, first = outcome.plan, {each.checker: each.text for each in reversed(outcome.findings)}
    lines = [f"seed {plan.seed}: {checker}: {text}\n" for checker, text in first.items()]
    return f"{''.join(lines)}    python tests/sim/rules --trace --seed {plan.seed} --features {' '.join(plan.features)}"
