"""The windows of side streams, on a model of a bottleneck with an unlimited queue."""

from collections import deque

import pytest

from meshnode.limits import LARGEST_SIDE_STREAM_WINDOW_BYTES, SIDE_STREAM_WINDOW_BYTES
from meshnode.net.quic.path_windows import PathWindows

DATAGRAM = 1450


class Path:
    def __init__(self):
        self.windows = PathWindows()
        self._now = self._busy_until = self._rtt = self._delivered = 0
        self._flight = deque()  # when each datagram was sent, and when its ack arrives

    def run(self, seconds, mbit_per_s, rtt):
        """Keep the window full. Return the share of the rate that was used, and the longest time in the queue."""
        end, before, queued_s, rate = self._now + seconds, self._delivered, 0, mbit_per_s * 1e6 / 8
        self._rtt = self._rtt or rtt
        while self._now < end:
            self.windows.update(self._now, self._rtt, self._delivered, DATAGRAM)
            while len(self._flight) * DATAGRAM < self.windows.send_bytes:
                self._busy_until = max(self._busy_until, self._now) + DATAGRAM / rate
                self._flight.append((self._now, self._busy_until + rtt))
            queued_s = max(queued_s, self._busy_until - self._now)
            sent_at, self._now = self._flight.popleft()
            self._rtt += (self._now - sent_at - self._rtt) / 8
            self._delivered += DATAGRAM
        return (self._delivered - before) / (seconds * rate), queued_s


@pytest.mark.parametrize("rtt", [0.002, 0.05, 0.15])
@pytest.mark.parametrize("mbit_per_s", [10, 100])
def test_a_transfer_fills_the_path_but_not_its_queue(mbit_per_s, rtt):
    path = Path()
    path.run(15 * rtt + 0.1, mbit_per_s, rtt)
    used, queued_s = path.run(1, mbit_per_s, rtt)
    assert used > 0.95
    assert queued_s < rtt / 4 + 0.012


@pytest.mark.parametrize(("mbit_per_s", "rtt"), [(5, 0.03), (40, 0.03), (20, 0.05), (20, 0.2)])
def test_the_window_follows_a_change_of_rate_or_delay(mbit_per_s, rtt):
    path = Path()
    path.run(1, 20, 0.03)
    path.run(6, mbit_per_s, rtt)
    used, queued_s = path.run(1, mbit_per_s, rtt)
    assert used > 0.95
    assert queued_s < rtt / 2 + 0.012


@pytest.mark.parametrize(("rtt", "size"), [(0.002, SIDE_STREAM_WINDOW_BYTES), (30, LARGEST_SIDE_STREAM_WINDOW_BYTES)])
def test_the_receive_window_is_bounded(rtt, size):
    windows = PathWindows()
    windows.update(0, rtt, 0, DATAGRAM)
    assert windows.receive_bytes == size
