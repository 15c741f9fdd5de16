"""Meshes recover from each accident, and the checkers catch the faults planted in the recovery code."""

import pytest

from sim import accidents
from sim.run import run_seed

pytestmark = pytest.mark.slow

FAULTS = [(name, fault) for name in accidents.NAMES for fault in accidents.load(name).faults]


@pytest.mark.parametrize("name", accidents.NAMES)
def test_the_mesh_recovers(name):
    outcomes = [run_seed(seed, accident=name) for seed in accidents.load(name).seeds]
    assert [outcome.text for outcome in outcomes if outcome.failure] == []
    assert accidents.load(name).expected <= {kind for outcome in outcomes for kind in outcome.happened}


@pytest.mark.parametrize(("name", "fault"), FAULTS)
def test_a_planted_fault_is_caught(name, fault):
    planted = accidents.load(name).faults[fault]
    with planted.patch():
        outcome = run_seed(planted.seed, accident=name)
    assert outcome.checker == planted.checker, outcome.text
    if planted.seed not in accidents.load(name).seeds:  # the test above runs those without the fault
        assert not run_seed(planted.seed, accident=name).failure
