"""Size the windows of side streams to the path.

A loss-based congestion controller fills the queue at the bottleneck, and rows would wait in that queue. A side stream
therefore keeps in flight only what the path delivers in a little more than its unloaded round trip. The congestion
window applies as well, so this never sends more than the controller allows.
"""

from collections import deque
from math import inf
from typing import Final

from meshnode.limits import LARGEST_SIDE_STREAM_WINDOW_BYTES, SIDE_STREAM_WINDOW_BYTES

_QUEUE_SHARE: Final = 0.15  # the queueing delay that a transfer may cause, as a share of the unloaded round trip
_QUEUE_S: Final = 0.007  # and in addition, for the scheduling delays of both hosts
_OWN_QUEUE_S: Final = 0.02  # the round trip that even the least window causes on a slow, short path
_LEAST_DATAGRAMS: Final = 10  # enough for the peer to acknowledge without delay
_STARTING_GAIN: Final = 2  # keeps up with slow start
_PEAK_ROUND_TRIPS: Final = 8  # how long the window outlasts a pause
_DRAIN_ROUND_TRIPS: Final = 3  # at the least window, until the round trip no longer includes our own queue
_FASTEST_BYTES_PER_S: Final = 50e6  # more than a node can receive and store


class PathWindows:
    def __init__(self) -> None:
        self.send_bytes = 0
        """The most that a side stream may have in flight."""
        self._base_rtt = inf  # the round trip without a queue of our own
        self._deliveries: deque[tuple[float, int]] = deque()  # times and running totals, for one target round trip
        self._peaks: deque[tuple[float, int]] = deque()  # a sliding maximum of the bytes delivered in such a time
        self._loaded_at = -inf  # when the window was last above the least
        self._is_starting = True  # no queue has formed yet

    @property
    def receive_bytes(self) -> int:
        """The most that the peer may send beyond what has been read."""
        needed = self._base_rtt * _FASTEST_BYTES_PER_S
        return int(min(max(needed, SIDE_STREAM_WINDOW_BYTES), LARGEST_SIDE_STREAM_WINDOW_BYTES))

    def update(self, now: float, rtt: float, delivered: int, datagram_bytes: int) -> None:
        """Take the connection's smoothed round trip, and the total of its bytes that have left the network."""
        self._base_rtt = min(self._base_rtt, rtt)
        target_rtt = self._base_rtt * (1 + _QUEUE_SHARE) + _QUEUE_S
        self._is_starting = self._is_starting and rtt <= target_rtt
        gain = _STARTING_GAIN if self._is_starting else min(target_rtt / rtt, 1)
        window = int(gain * self._peak_delivery(now, delivered, target_rtt))
        self.send_bytes = max(window, _LEAST_DATAGRAMS * datagram_bytes)
        if window == self.send_bytes:
            self._loaded_at = now
        elif now > self._loaded_at + _DRAIN_ROUND_TRIPS * rtt:
            self._is_starting = True
            # The path has changed, or others fill its queue. Yielding to them would starve the transfer.
            if rtt > max(target_rtt, _OWN_QUEUE_S):
                self._base_rtt = rtt

    def _peak_delivery(self, now: float, delivered: int, period_s: float) -> int:
        """Record a running total, and return the most bytes that were recently delivered within one period."""
        deliveries, peaks = self._deliveries, self._peaks
        deliveries.append((now, delivered))
        while len(deliveries) > 1 and deliveries[1][0] <= now - period_s:
            deliveries.popleft()
        latest = delivered - deliveries[0][1]
        while peaks and peaks[-1][1] <= latest:
            peaks.pop()
        peaks.append((now, latest))
        while peaks[0][0] < now - _PEAK_ROUND_TRIPS * period_s:
            peaks.popleft()
        return peaks[0][1]
