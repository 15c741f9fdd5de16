"""The command line of the simulators that run batches of seeds on whole nodes."""

import argparse
import os
import sys
from collections import Counter
from functools import partial
from pathlib import Path

from sim.apps.batch import ResultFile, run_each, summary
from sim.apps.plan import ACCIDENTS, EVERYDAY
from sim.apps.seed import Simulator, run_seed

SEEDS_FOR_A_RATE = 20  # fewer vary too much


def parse_options(simulator: Simulator, description: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=f"python tests/sim/{simulator.name}", description=description)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds")
    parser.add_argument(
        "--jobs", type=int, default=os.cpu_count() or 1, help="how many at once (default: one per core)"
    )
    parser.add_argument("--results", type=Path, metavar="FILE", help="add each result to FILE, and skip those it has")
    parser.add_argument("--tier", choices=(EVERYDAY, ACCIDENTS), default=EVERYDAY, help="which kind of run")
    parser.add_argument("--features", nargs="*", choices=simulator.features, help="replace the seed's choice")
    parser.add_argument("--steps", nargs="*", type=int, help="run only these steps")
    parser.add_argument("--trace", action="store_true", help="print what happens, one seed at a time")
    parser.add_argument("--shrink", action="store_true", help="look for fewer steps that fail too")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return options


def main(simulator: Simulator, description: str) -> int:
    """Return exit code 1 if any seed fails, or if a batch exceeds a rate's budget."""
    options = parse_options(simulator, description)
    seeds = range(options.seed, options.seed + options.seeds)
    file = ResultFile(options.results, f"{options.tier}, features {options.features}, steps {options.steps}")
    results = {each.seed: each for each in file.read(seeds)}
    for earlier in (each for each in results.values() if each.failed):
        print(earlier.report, flush=True)
    work, left = partial(run_seed, simulator, options), [seed for seed in seeds if seed not in results]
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
    rates = simulator.rates(sum((Counter(each.happened) for each in results.values()), Counter()), options.tier)
    for rate in rates:
        print(f"{rate.name}: {rate.per_100_writes:.2f} per 100 transactions (budget {rate.budget})")
    is_over_budget = len(seeds) >= SEEDS_FOR_A_RATE and any(each.per_100_writes > each.budget for each in rates)
    return 1 if is_over_budget or any(each.failed for each in results.values()) else 0
