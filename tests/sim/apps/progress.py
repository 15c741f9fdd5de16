"""Report the progress of a batch of runs on standard error."""

from __future__ import annotations

import sys
from time import perf_counter  # the sandbox leaves this clock alone

from sim.apps.plan import Plan
from sim.apps.run import Outcome

INTERVAL_S = 10


class Progress:
    def __init__(self, seeds: int) -> None:
        self._seeds = seeds
        self._done = self._failed = 0
        self._started = self._printed = perf_counter()

    def step(self, plan: Plan, number: int) -> None:
        if perf_counter() - self._printed >= INTERVAL_S:
            self._print(f"seed {plan.seed}: step {number} of {plan.steps[-1][0]}")

    def finish(self, outcome: Outcome) -> None:
        self._done += 1
        self._failed += bool(outcome.findings)
        result = f"{'failed' if outcome.findings else 'passed'} in {perf_counter() - self._started:.0f} s"
        self._print(f"seed {outcome.plan.seed} {result} ({self._done} of {self._seeds} done, {self._failed} failed)")
        self._started = perf_counter()

    def _print(self, text: str) -> None:
        print(text, file=sys.stderr, flush=True)
        self._printed = perf_counter()
