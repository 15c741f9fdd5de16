"""Simulate edits under merge rules: `python tests/sim/rules --seed 17 [--seeds 100] [--trace]`."""

import argparse
import sys
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from sim.rules.run import report, run
from sim.rules.workload import FEATURES, plan_of


def main() -> int:
    """Return exit code 1 if any seed fails."""
    parser = argparse.ArgumentParser(prog="python tests/sim/rules", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds")
    parser.add_argument("--features", nargs="*", choices=FEATURES, help="use these instead of the seed's choice")
    parser.add_argument("--steps", nargs="*", type=int, help="run only these steps")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    options = parser.parse_args()
    failed, happened = Counter[str](), Counter[str]()
    for seed in range(options.seed, options.seed + options.seeds):
        outcome = run(plan_of(seed, options.features, options.steps), tell=print if options.trace else None)
        failed.update(outcome.failed)
        happened += outcome.happened
        if outcome.findings:
            print(report(outcome), flush=True)
    for title, counts in {"Occurrences": happened, "Seeds that fail": failed}.items():
        print(f"{title}:", ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
