"""Run one seed as the command line asks. This is not in `__main__`, which a new process cannot import."""

import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from time import perf_counter  # the sandbox leaves this clock alone
from typing import NamedTuple

from meshnode.util.gc_tuning import tune_gc
from sim.apps.batch import Result
from sim.apps.harness import Outcome
from sim.apps.plan import Plan

PROGRESS_S = 10


class Rate(NamedTuple):
    """Something that fails no seed, but must stay rare in a batch."""

    name: str
    per_100_writes: float
    budget: float


def _no_rates(_happened: Counter[str], _tier: str) -> list[Rate]:
    return []


class Simulator(NamedTuple):
    """What the command line needs of a simulator."""

    name: str
    features: tuple[str, ...]
    plan_of: Callable[..., Plan]
    random_steps: Callable[..., Awaitable[None]]
    run: Callable[..., Outcome]
    rates: Callable[[Counter[str], str], list[Rate]] = _no_rates


def run_seed(simulator: Simulator, options: Namespace, seed: int) -> Result:
    tune_gc()
    started, plan = perf_counter(), simulator.plan_of(seed, options.features, options.steps, options.tier)
    steps = partial(simulator.random_steps, on_step=_Progress(plan).step)
    outcome = simulator.run(plan, steps, tell=print if options.trace else None)
    report = (shrink(simulator, outcome) if options.shrink else outcome).text if outcome.findings else ""
    return Result(seed, report, sorted(outcome.failed), dict(outcome.happened), round(perf_counter() - started, 1))


def shrink(simulator: Simulator, outcome: Outcome) -> Outcome:
    """Drop steps for as long as the same checker fails."""
    checker, size = outcome.findings[0].checker, len(outcome.plan.steps)
    while size > 1:
        size = (size + 1) // 2
        for start in reversed(range(0, len(outcome.plan.steps), size)):
            steps = outcome.plan.steps
            plan = replace(outcome.plan, steps=steps[:start] + steps[start + size :], is_shortened=True)
            smaller = simulator.run(plan)
            if checker in smaller.failed:
                outcome = smaller
                print(f"seed {outcome.plan.seed}: shrunk to {len(outcome.plan.steps)} steps", file=sys.stderr)
    return outcome


class _Progress:
    def __init__(self, plan: Plan) -> None:
        self._plan, self._printed = plan, perf_counter()

    def step(self, number: int) -> None:
        if perf_counter() - self._printed >= PROGRESS_S:
            print(f"seed {self._plan.seed}: step {number} of {self._plan.steps[-1][0]}", file=sys.stderr, flush=True)
            self._printed = perf_counter()
