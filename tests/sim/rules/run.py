"""Run a script on paired devices, in virtual time."""

import traceback

from sim.apps.cluster import Finding
from sim.apps.good_states import checking_states
from sim.apps.harness import Outcome, logged_errors, sandboxed
from sim.apps.plan import Plan
from sim.rules import workload
from sim.rules.checkers import check
from sim.rules.mesh import RuleMesh, Unsynced
from sim.run import TRACEBACK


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

    with sandboxed(plan) as (sandbox, folder):
        mesh = RuleMesh(plan, sandbox, folder, tell)
        with logged_errors(mesh), checking_states(mesh):
            sandbox.loop.run_until_complete(main())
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
