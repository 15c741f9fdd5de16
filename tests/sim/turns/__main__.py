"""Simulate taking turns: `python tests/sim/turns [--scenario 17 18] [--step 5] [--stride 10]`."""

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from sim.turns.run import SCENARIOS, run


def main():
    """Return exit code 1 if any scenario fails."""
    parser = argparse.ArgumentParser(prog="python tests/sim/turns", description=__doc__)
    parser.add_argument("--scenario", type=int, nargs="*", default=range(len(SCENARIOS)), help="default: all")
    parser.add_argument("--step", type=int, default=1, help="the first step to try")
    parser.add_argument("--stride", type=int, default=1, help="the distance between the steps to try")
    parser.add_argument("--within", default="", help="try only the steps within this function")
    options, has_failed = parser.parse_args(), False
    for number in options.scenario:
        scenario = SCENARIOS[number]._replace(within=options.within)
        with tempfile.TemporaryDirectory() as folder:
            try:
                result = dict(asyncio.run(run(scenario, Path(folder), options.step, options.stride)))
            except AssertionError as error:
                result, has_failed = f"FAILED: {error}", True
        print(number, *scenario, result, flush=True)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
