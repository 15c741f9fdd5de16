"""Run one seed as the command line asks. This is not in `__main__`, which a new process cannot import."""

from __future__ import annotations

import sys
from argparse import Namespace
from dataclasses import replace
from functools import partial
from time import perf_counter  # the sandbox leaves this clock alone

from meshnode.util.gc_tuning import tune_gc
from sim.apps.batch import Result
from sim.apps.plan import Plan, plan_of
from sim.apps.run import Outcome, random_steps, run

PROGRESS_S = 10


def run_seed(options: Namespace, seed: int) -> Result:
    tune_gc()
    started, plan = perf_counter(), plan_of(seed, options.features, options.steps, options.tier)
    outcome = run(plan, partial(random_steps, on_step=_Progress(plan).step), tell=print if options.trace else None)
    report = (shrink(outcome) if options.shrink else outcome).text if outcome.findings else ""
    return Result(seed, report, sorted(outcome.failed), dict(outcome.happened), round(perf_counter() - started, 1))


def shrink(outcome: Outcome) -> Outcome:
    """Drop steps for as long as the same checker fails."""
    checker, size = outcome.findings[0].checker, len(outcome.plan.steps)
    while size > 1:
        size = (size + 1) // 2
        for start in reversed(range(0, len(outcome.plan.steps), size)):
            steps = outcome.plan.steps
            smaller = run(replace(outcome.plan, steps=steps[:start] + steps[start + size :], is_shortened=True))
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
