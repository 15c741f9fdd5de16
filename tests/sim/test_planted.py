"""Test the simulator itself: it must catch every planted fault, with a known seed or one of the first 200."""

from itertools import chain
from typing import Final

import pytest

from sim.checkers import CHECKERS
from sim.faults import FAULTS, FURTHER
from sim.run import run_seed
from sim.test_sim import FIRST

pytestmark = pytest.mark.slow

SEEDS: Final = range(1, 201)

# For each fault: the checker that must catch it with no other running, and failing seeds, which are tried first.
CAUGHT_BY: Final[dict[str, tuple[str, tuple[int, ...]]]] = {
    "ack before commit": ("CursorsBehindPeers", (2, 3, 4)),
    "cursor before ack": ("CursorsBehindPeers", (1, 2, 3)),
    "rejected lost with a repeated ack": ("CursorsBehindPeers", (15,)),
    "log positions reused": ("PositionsUsedOnce", (91,)),
    "no tombstone clock": ("Convergence", (1, 4)),
    "arrival-order tie-break": ("Convergence", (1,)),
    "watermark over a hole": ("WatermarksTrue", (7, 6)),
    "re-offer set not durable": ("CursorsBehindPeers", (15, 7)),
    "records after events": ("RecordsFirst", (12,)),
    "decline of a merely offered id": ("CursorsBehindPeers", (6,)),
    "frontier slot merged from a peer": ("FrontierIsOurs", (1, 6)),
    "resume from a pruned frame": ("CursorsBehindPeers", (99,)),
    "clock not kept": ("ClocksRise", (1,)),
    "log cut at a start": ("NothingAcknowledgedIsLost", (10, 19)),
    "acks kept for ever": ("Bounded", (1,)),
    "requests never answered": ("Settled", (1,)),
    "groups stand still": ("HonestGroupsMove", (10, 7)),
    "events not counted": ("CheckIsClean", (1,)),
    "late losers taken for seen": ("ConflictsTrue", (1,)),
    "seen values not named": ("ConflictsTrue", (1,)),
    "watermark over an unanswered request": ("WatermarksTrue", (125,)),
}


def test_every_fault_is_planted_and_every_checker_catches_one() -> None:
    assert CAUGHT_BY.keys() == FAULTS.keys() | FURTHER.keys()
    assert {kind.__name__ for kind in CHECKERS} == {name for name, _ in CAUGHT_BY.values()}


@pytest.mark.parametrize("name", CAUGHT_BY)
def test_a_planted_fault_is_caught(name: str) -> None:
    checker, likely = CAUGHT_BY[name]
    alone = [kind for kind in CHECKERS if kind.__name__ in (checker, "Settled")]  # it decides when a run ends
    with {**FAULTS, **FURTHER}[name]():
        outcomes = (run_seed(seed, checkers=alone) for seed in chain(likely, SEEDS))
        outcome = next((each for each in outcomes if each.checker == checker), None)
    assert outcome is not None, f"{len(SEEDS)} seeds did not show it"
    print(outcome.text)
    if outcome.seed not in FIRST:  # test_sim.py runs those without the fault
        assert not run_seed(outcome.seed).failure
