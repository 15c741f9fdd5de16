"""A blob transfer pauses for local writes, but only for a bounded share of the time."""

import pytest

from meshnode.features.blobs.pacing import PAUSE_S, Pacer


def test_only_a_recent_write_causes_a_pause():
    assert [Pacer().pause_s(10, written_at) for written_at in (0, 9.9, 9.999)] == [0, 0, PAUSE_S]


def test_constant_writes_leave_three_quarters_of_the_time_to_the_transfer():
    pacer, now, paused = Pacer(), 0.0, 0.0
    while now < 10:
        pause = pacer.pause_s(now, now)
        now, paused = now + pause + 0.001, paused + pause
    assert paused == pytest.approx(2.5, abs=0.1)
