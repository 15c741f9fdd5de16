"""Run the simulator on a fixed set of seeds. `python tests/sim --seed N --seeds COUNT` runs others."""

import faulthandler
import os
import shlex
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from sim.plan import TROUBLE, plan_of
from sim.run import Outcome, run_seed, run_seeds
from sim.watch import EXCUSE

SEEDS = int(os.environ.get("MESHNODE_SIM_SEEDS", "150"))
FOUND = (900037, 3537592220)  # regression seeds for restored databases
FIRST = (*range(1, 31), *FOUND)
FIXED = (*range(1, 1 + SEEDS), *FOUND)
ROOT = Path(__file__).parents[2]
SHOWN = 5  # failures shown in full

# The share of seeds in which an excuse may apply. One that spreads may be hiding a fault.
RARELY = 0.025
EXCUSED = {
    "ConflictsTrue: the hostile member used a clock twice": 0.16,
    "CursorsBehindPeers: out of scope or revoked": 0.15,
    "CursorsBehindPeers: removed by the receiver": 0.09,
    "WatermarksTrue: author wrote after losing it": 0.16,
    "WatermarksTrue: out of scope or revoked": 0.15,
    "WatermarksTrue: removed somewhere": 0.09,
}


@pytest.mark.slow
def test_the_first_seeds_pass() -> None:
    failures = [each for each in run_seeds(FIRST) if each.failure]
    assert not failures, told(failures)


@pytest.mark.full("variants")
def test_the_fixed_seeds_pass(pytestconfig) -> None:
    outcomes, hang_s = [], float(pytestconfig.getini("faulthandler_timeout") or 0)
    for outcome in run_seeds(FIXED):
        outcomes.append(outcome)
        if hang_s:  # all the seeds together may take longer than CI allows a test without progress
            faulthandler.dump_traceback_later(hang_s, exit=True, file=sys.__stderr__)
    assert sorted(each.seed for each in outcomes) == sorted(FIXED)
    happened = sum((each.happened for each in outcomes), Counter[str]())
    failures = [each for each in outcomes if each.failure]
    assert not failures, told(failures)
    # Make sure that the seeds exercised every kind of fault.
    expected = {"crash", "last commit cut", "last commit scribbled", "another disk", "refused write", "lets"}
    expected |= {"retires", "makes", "closed PROTOCOL_ERROR", "closed RETIRED", "live frame", "bundle taken in"}
    expected |= {"contested value"}
    assert expected - happened.keys() == set()
    excused = Counter(name.removeprefix(EXCUSE) for each in outcomes for name in each.happened if EXCUSE in name)
    assert {name: seeds for name, seeds in excused.items() if seeds > EXCUSED.get(name, RARELY) * len(FIXED)} == {}
    planned = {name for seed in FIXED for name, _ in plan_of(seed).trouble}
    assert {name for name, _, _ in TROUBLE} - planned == set()


def told(failures: list[Outcome]) -> str:
    """Format the failures with the commands that reproduce them."""
    return "\n".join(each.text for each in sorted(failures, key=lambda each: each.seed)[:SHOWN])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, pytest.param(6, marks=pytest.mark.full("variants"))])
def test_a_seed_replays_exactly(seed: int) -> None:
    """Traces are identical across processes with different hash seeds."""
    traces = set()
    for hash_seed in ("1", "2"):
        command = [sys.executable, str(Path(__file__).parent), "--seed", str(seed), "--trace"]
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        traces.add(subprocess.run(command, env=environment, check=True, capture_output=True, text=True).stdout)
    assert len(traces) == 1
    assert "rest" in traces.pop()


@pytest.mark.slow
def test_the_command_in_a_failure_report_replays_its_seed() -> None:
    """The command works from the repository root."""
    command = shlex.split(Outcome(3, "Settled", "something").text.splitlines()[-1])
    assert command[0] == "python"
    ran = subprocess.run([sys.executable, *command[1:]], cwd=ROOT, check=True, capture_output=True, text=True)
    outcome = run_seed(3)
    assert ran.stdout.splitlines()[-1] == f"seed 3: {outcome.steps} steps, {outcome.events} events"


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_few_seeds_pass(seed: int) -> None:
    outcome = run_seed(seed)
    assert (outcome.failure, outcome.events > 10, outcome.steps > 100) == ("", True, True)
