"""Simulate row sync: `python tests/sim/identity --seed 17 [--seeds 100] [--results FILE] [--trace] [--shrink]`."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from sim.apps.command_line import main
from sim.identity.run import SIMULATOR

if __name__ == "__main__":
    sys.exit(main(SIMULATOR, __doc__))
