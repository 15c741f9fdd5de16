"""Run the simulator on fixed seeds. `python tests/sim/identity --seed N --seeds COUNT` runs others."""

import os
import shlex
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from compat.builds import LAST_RELEASE, LAST_RELEASE_PACKAGES, NEEDS_INSTALL, has_commit

from sim.apps.harness import Outcome
from sim.apps.plan import ACCIDENTS
from sim.identity.plan import plan_of
from sim.identity.rates import DOUBLED, NEEDLESS, STALE
from sim.identity.run import run

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
APPLICATION = ("equal_rows", "stale_ids", "reused_ids", "rewriting", "replacing", "key_changes", "counted_ids")


def assert_passes(outcome, needless, doubled=0):
    """One run is too short for a rate, so each has its own budget of needless conflicts and doubled rows."""
    assert not outcome.findings, outcome.text
    assert outcome.happened[NEEDLESS] + outcome.happened[STALE] <= needless
    assert outcome.happened[DOUBLED] <= doubled


def test_devices_that_take_turns_pass():
    outcome = run(plan_of(1, (*APPLICATION, "database", "undo", "turns"), range(20)))
    assert_passes(outcome, needless=0)
    assert outcome.happened["writes"] > 10


def test_an_everyday_run_passes():
    outcome = run(plan_of(422, ("rewriting", "database", "counted_ids", "used_files", "choices", "undo"), range(60)))
    assert_passes(outcome, needless=14, doubled=1)
    assert outcome.happened["chooses"] > 2


def test_a_run_with_accidents_passes():
    outcome = run(plan_of(2, ("choices", "backups", "repair", "release", "file_backups"), range(45), ACCIDENTS))
    assert_passes(outcome, needless=4)
    assert outcome.happened["rebuilds"] > 0
    assert outcome.happened["puts its file back"] > 0


@pytest.mark.skipif(not has_commit(LAST_RELEASE), reason="needs the git history")
@pytest.mark.skipif(not LAST_RELEASE_PACKAGES.exists(), reason=NEEDS_INSTALL)
def test_a_run_from_the_homes_of_the_last_release_passes():
    outcome = run(plan_of(5, ("database", "counted_ids", "migrations", "last_release"), range(5)))
    assert_passes(outcome, needless=2, doubled=1)
    assert outcome.happened["upgrades"] == 2
    assert outcome.happened["conflicts"] > 0


def test_the_command_in_a_report_replays_its_run_exactly():
    plan, trace = plan_of(3, APPLICATION, range(5)), []
    run(plan, tell=trace.append)
    _, *arguments = shlex.split(Outcome(plan, [], Counter()).text)
    environment = {**os.environ, "PYTHONHASHSEED": "random"}
    replay = subprocess.run([sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True)
    assert replay.stdout.startswith("\n".join(trace)), replay.stderr
    assert "per 100 transactions" in replay.stdout
