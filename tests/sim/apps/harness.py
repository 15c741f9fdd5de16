"""Run a script on a cluster in virtual time, and report the outcome."""

import logging
import traceback
from collections import Counter
from collections.abc import Awaitable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from sim.apps.cluster import Cluster, Failed, Finding
from sim.apps.plan import Plan
from sim.apps.sandbox import Sandbox
from sim.run import TRACEBACK, remembered_signatures
from sim.tables import memory_folder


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
        command = [f"python tests/sim/{plan.simulator} --trace --tier {plan.tier} --seed {plan.seed}"]
        command += ["--features", *plan.features]
        if plan.is_shortened:
            command += ["--steps", *(number for number, _ in plan.steps)]
        lines = [f"seed {plan.seed}: {checker}: {text}" for checker, text in first.items()]
        return "\n".join([*lines, f"    {' '.join(map(str, command))}"])


@contextmanager
def sandboxed(plan: Plan) -> Iterator[tuple[Sandbox, Path]]:
    """Enter a new sandbox, and yield it with an empty folder for the devices."""
    sandbox = Sandbox(plan)
    with memory_folder() as folder, remembered_signatures(), sandbox.entered(), closing(sandbox.loop):
        yield sandbox, Path(folder)


def run_to_end(mesh: Cluster, script: Awaitable[None]) -> Outcome:
    """Run a script, count an exception as a finding, and stop the devices."""

    async def main() -> None:
        try:
            await script
        except Failed:
            pass
        except Exception as error:
            text = "".join(traceback.format_exception(error)[-TRACEBACK:]).strip()
            mesh.findings.append(Finding(text, checker="no_errors"))
        finally:
            for device in mesh.devices:
                await device.stop()

    with logged_errors(mesh):
        mesh.sandbox.loop.run_until_complete(main())
    return Outcome(mesh.plan, mesh.findings, mesh.happened)


@contextmanager
def logged_errors(mesh: Cluster) -> Iterator[None]:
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
