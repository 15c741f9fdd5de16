"""Run the application simulator on fixed seeds. `python tests/sim/apps --seed N --seeds COUNT` runs others."""

import os
import shlex
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from sim.apps.plan import ACCIDENTS, FEATURES, plan_of
from sim.apps.run import Outcome, run
from sim.apps.scenarios import EVERYDAY_SEEDS
from sim.watch import EXCUSE

ROOT = Path(__file__).parents[3]
EVERYDAY_PLANS = [plan_of(seed) for seed in EVERYDAY_SEEDS]
FULL_SEEDS = (8, 31, 285, 867)  # the other three have one way each to use the node
ACCIDENT_PLANS = [plan_of(seed, tier=ACCIDENTS) for seed in (2, 7, 9, 12)]

# None of these lets a value be lost or return.
EVERYDAY_EXCUSES = {
    "a value that a user may have set back is replaced by an edit around a migration",
    "the rest of the transaction has not arrived in 24 hours",
    "a newer version has rewritten the rest of the transaction",
    "the rest of the transaction was compacted, and its row awaits an upgrade",
}


def test_the_fixed_seeds_have_every_feature():
    assert {name for plan in (*EVERYDAY_PLANS, *ACCIDENT_PLANS) for name in plan.features} == FEATURES.keys()


def test_a_short_run_passes():
    outcome = run(plan_of(3, steps=range(20)))
    assert not outcome.findings, outcome.text
    assert outcome.happened["writes"] > 5


@pytest.mark.slow
@pytest.mark.parametrize(
    "plan",
    [
        pytest.param(each, marks=[pytest.mark.full("variants")] if each.seed in FULL_SEEDS else [])
        for each in EVERYDAY_PLANS
    ],
    ids=lambda plan: plan.seed,
)
def test_an_everyday_run_passes(plan):
    outcome = run(plan)
    assert not outcome.findings, outcome.text
    assert sum(outcome.happened[each] for each in ("writes", "puts", "writes tasks")) > 120
    assert outcome.happened["observed commits"] > 120
    excuses = Counter({name.removeprefix(EXCUSE): n for name, n in outcome.happened.items() if EXCUSE in name})
    assert excuses.keys() <= EVERYDAY_EXCUSES
    # An excuse that spreads may hide a fault.
    assert excuses.total() <= 5


@pytest.mark.slow
@pytest.mark.parametrize("plan", ACCIDENT_PLANS, ids=lambda plan: plan.seed)
def test_a_run_with_accidents_passes(plan):
    outcome = run(plan)
    assert not outcome.findings, outcome.text
    assert outcome.happened["writes"] > 30


@pytest.mark.slow
def test_a_run_with_live_queries_repeats_exactly():
    plan, first, second = plan_of(3, ("database", "observer", "tasks"), range(12)), [], []
    happened = run(plan, tell=first.append).happened
    assert happened["live results"] > 0
    assert run(plan, tell=second.append).happened == happened
    assert first == second


@pytest.mark.slow
def test_no_module_keeps_the_clock_of_an_earlier_run():
    script = """
import sys
from sim.apps.plan import plan_of
from sim.apps.run import run
from sim.apps.sandbox import Sandbox

assert not run(plan_of(3, ("database", "late_pairing"), ())).findings
for name, module in list(sys.modules.items()):
    for each in vars(module).values() if name.startswith("meshnode") else ():
        assert getattr(each, "__func__", None) is not Sandbox._environment, name
"""  # in a new process, because only the modules that a run imports first are affected
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT / "tests", capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_the_command_in_a_report_replays_its_run_exactly():
    plan, trace = plan_of(3, ("crashes", "blobs", "backups"), range(30), ACCIDENTS), []
    run(plan, tell=trace.append)
    _, *arguments = shlex.split(Outcome(plan, [], Counter()).text)
    environment = {**os.environ, "PYTHONHASHSEED": "random"}
    replay = subprocess.run([sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True)
    assert replay.stdout.startswith("\n".join(trace)), replay.stderr
    assert any("crashes" in line for line in trace[1:])
