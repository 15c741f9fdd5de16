"""Replay one seed, or run many in parallel: `python tests/sim --seed 17 [--seeds 1000] [--trace]`."""

import argparse
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))

from sim import accidents
from sim.growth import HEAD, SIZES, grow
from sim.run import run_seed, run_seeds

SHOWN = 5  # failures shown in full


def main() -> int:
    """Return exit code 1 if any seed fails."""
    parser = argparse.ArgumentParser(prog="python tests/sim", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds")
    parser.add_argument("--accident", choices=accidents.NAMES, default="", help="add this accident to every run")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    parser.add_argument("--growth", type=int, nargs="*", metavar="NODES", help="measure meshes of 8, 16, 32, 64 nodes")
    options = parser.parse_args()
    if options.growth is not None:
        print(HEAD)
        for growth in grow(tuple(options.growth) or SIZES, seed=options.seed):
            print(growth.text(), flush=True)
        return 0
    seeds = range(options.seed, options.seed + options.seeds)
    started, failed = time.perf_counter(), 0
    alone = options.trace or len(seeds) == 1
    in_order = (run_seed(seed, print if options.trace else None, accident=options.accident) for seed in seeds)
    for outcome in in_order if alone else run_seeds(seeds, options.accident):
        if outcome.failure:
            failed += 1
            print(outcome.text if failed <= SHOWN else f"seed {outcome.seed}: {outcome.failure[:100]}", flush=True)
        elif alone:
            print(f"seed {outcome.seed}: {outcome.steps} steps, {outcome.events} events")
    took = time.perf_counter() - started
    print(f"{len(seeds)} seeds, {failed} failed, {len(seeds) / took:.1f} a second", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
