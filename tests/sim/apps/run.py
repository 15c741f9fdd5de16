"""Run one plan."""

from __future__ import annotations

import asyncio
import logging
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path

from sim.apps import actions
from sim.apps.checkers import CHECKERS
from sim.apps.good_states import checking_states
from sim.apps.mesh import Finding, Mesh
from sim.apps.observer import Observer
from sim.apps.oracle import Failed, check
from sim.apps.plan import Plan
from sim.apps.sandbox import Sandbox
from sim.chance import Chance
from sim.run import TRACEBACK, remembered_signatures
from sim.tables import memory_folder

Script = Callable[[Mesh], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Outcome:
    plan: Plan
    findings: list[Finding]
    happened: Counter[str]

    @property
    def failed(self) -> set[str]:
        """The checkers that have findings."""
        return {finding.checker for finding in self.findings}

    @property
    def text(self) -> str:
        """The first finding of each checker, and the command that replays the run."""
        plan, first = self.plan, {finding.checker: finding.text for finding in reversed(self.findings)}
        command = ["python tests/sim/apps --trace --tier", plan.tier, "--seed", plan.seed, "--features", *plan.features]
        if plan.is_shortened:
            command += ["--steps", *(number for number, _ in plan.steps)]
        lines = [f"seed {plan.seed}: {checker}: {text}" for checker, text in first.items()]
        return "\n".join([*lines, f"    {' '.join(map(str, command))}"])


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
    sandbox = Sandbox(plan)
    with memory_folder() as folder, remembered_signatures(), sandbox.entered(), closing(sandbox.loop) as loop:
        mesh = Mesh(plan, sandbox, Path(folder), tell)
        observing = Observer(mesh).watching() if mesh.has("observer") else nullcontext()
        with logged_errors(mesh), observing, checking_states(mesh):
            loop.run_until_complete(_run(mesh, script))
    return Outcome(plan, mesh.findings, mesh.happened)


async def _run(mesh: Mesh, script: Script) -> None:
    mesh.note(f"{mesh.plan.features}\n{mesh.schema.sql}\n{mesh.schema.profile.toml}".rstrip())
    try:
        for device in mesh.devices[: -1 if mesh.has("late_join") else None]:
            await actions.install(mesh, device, Chance(mesh.plan.seed, f"install {device.name}"))
        await check(mesh, ())
        if mesh.has("rules"):
            await mesh.notes.add_to(mesh.members[0])
            await check(mesh, ())
        await script(mesh)
        await actions.heal(mesh)
        await check(mesh, CHECKERS)
    except Failed:
        pass
    except Exception as error:
        text = "".join(traceback.format_exception(error)[-TRACEBACK:]).strip()
        mesh.findings.append(Finding(text, checker="no_errors"))
    finally:
        for device in mesh.devices:
            await device.stop()


@contextmanager
def logged_errors(mesh: Mesh) -> Iterator[None]:
    """Trace the nodes' warnings, and count each logged error as a finding."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            mesh.note(f"log: {self.format(record)}")
            if record.levelno >= logging.ERROR:
                mesh.findings.append(Finding(self.format(record), checker="no_errors"))

    handler = Handler(logging.WARNING)
    logging.getLogger().addHandler(handler)
    try:
        yield
    finally:
        logging.getLogger().removeHandler(handler)
