"""Simulate applications: `python tests/sim/apps --seed 17 [--seeds 100] [--trace] [--shrink]`."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from meshnode.util.gc_tuning import tune_gc
from sim.apps.plan import EVERYDAY, FEATURES, TRANSACTIONS, plan_of
from sim.apps.progress import Progress
from sim.apps.run import Outcome, random_steps, run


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


def main() -> int:
    """Return exit code 1 if any seed fails."""
    parser = argparse.ArgumentParser(prog="python tests/sim/apps", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds")
    parser.add_argument("--tier", choices=TRANSACTIONS, default=EVERYDAY, help="which kind of run")
    parser.add_argument("--features", nargs="*", choices=FEATURES, help="use these instead of the seed's choice")
    parser.add_argument("--steps", nargs="*", type=int, help="run only these steps")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    parser.add_argument("--shrink", action="store_true", help="look for fewer steps that fail too")
    options = parser.parse_args()
    tune_gc()
    failed, happened = Counter[str](), Counter[str]()
    progress = Progress(options.seeds)
    for seed in range(options.seed, options.seed + options.seeds):
        plan = plan_of(seed, options.features, options.steps, options.tier)
        script = partial(random_steps, on_step=partial(progress.step, plan))
        outcome = run(plan, script, tell=print if options.trace else None)
        progress.finish(outcome)
        failed.update(outcome.failed)
        happened += outcome.happened
        if outcome.findings:
            print((shrink(outcome) if options.shrink else outcome).text, flush=True)
    summary = {"Occurrences": happened, "Seeds that fail": failed}
    for title, counts in summary.items():
        print(f"{title}:", ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
