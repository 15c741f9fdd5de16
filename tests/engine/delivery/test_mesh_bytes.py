"""A full mesh of 8 nodes, in virtual time, sends little more than one copy of each event per node."""

from pathlib import Path

import pytest
from support.mesh_bytes import NODES, Measured, batches, singles

pytestmark = pytest.mark.slow

BATCHES_AT_MOST = 1.35
SINGLES_AT_MOST = 2.5


def check(measured: Measured, at_most: float) -> None:
    """Check the traffic relative to raw event bytes, both during the writes and after settling."""
    assert measured.over_events(measured.carried) <= at_most
    assert measured.over_events(measured.afterwards) <= at_most


def test_batches_of_a_hundred(tmp_path: Path) -> None:
    measured = batches(tmp_path, count=NODES)
    check(measured, BATCHES_AT_MOST)
    assert measured.afterwards.frames["batch"] == len(measured.events) * (NODES - 1), "each went once to each node"


def test_one_write_a_second(tmp_path: Path) -> None:
    measured = singles(tmp_path)
    check(measured, SINGLES_AT_MOST)
    assert measured.afterwards.frames["batch"] == len(measured.events) * (NODES - 1), "each went once to each node"
