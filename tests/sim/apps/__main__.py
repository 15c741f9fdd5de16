"""Simulate applications: `python tests/sim/apps --seed 17 [--seeds 100] [--results FILE] [--trace] [--shrink]`."""

from __future__ import annotations

import argparse
import os
import sys
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from sim.apps.batch import ResultFile, run_each, summary
from sim.apps.plan import EVERYDAY, FEATURES, TRANSACTIONS
from sim.apps.seed import run_seed


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python tests/sim/apps", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds")
    parser.add_argument(
        "--jobs", type=int, default=os.cpu_count() or 1, help="how many at once (default: one per core)"
    )
    parser.add_argument("--results", type=Path, metavar="FILE", help="add each result to FILE, and skip those it has")
    parser.add_argument("--tier", choices=TRANSACTIONS, default=EVERYDAY, help="which kind of run")
    parser.add_argument("--features", nargs="*", choices=FEATURES, help="use these instead of the seed's choice")
    parser.add_argument("--steps", nargs="*", type=int, help="run only these steps")
    parser.add_argument("--trace", action="store_true", help="print what happens, one seed at a time")
    parser.add_argument("--shrink", action="store_true", help="look for fewer steps that fail too")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return options


def main() -> int:
    """Return exit code 1 if any seed fails."""
    options = parse_options()
    seeds = range(options.seed, options.seed + options.seeds)
    file = ResultFile(options.results, f"{options.tier}, features {options.features}, steps {options.steps}")
    results = {each.seed: each for each in file.read(seeds)}
    for earlier in (each for each in results.values() if each.failed):
        print(earlier.report, flush=True)
    work, left = partial(run_seed, options), [seed for seed in seeds if seed not in results]
    # A single seed runs in this process, where a debugger or profiler can see it.
    for result in map(work, left) if len(seeds) == 1 else run_each(work, left, 1 if options.trace else options.jobs):
        results[result.seed] = result
        file.add(result)
        if result.failed:
            print(result.report, flush=True)
        done = f"{len(results)} of {len(seeds)} done, {sum(bool(each.failed) for each in results.values())} failed"
        verdict = "failed" if result.failed else "passed"
        print(f"seed {result.seed} {verdict} in {result.seconds:.0f} s ({done})", file=sys.stderr)
    print(summary(results.values()))
    return 1 if any(each.failed for each in results.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
