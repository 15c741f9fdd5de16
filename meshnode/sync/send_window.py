"""Pace the sender: limit the frames in flight, and delay offers of relayed events (protocol §8.11, §14). Pure.

A live event queues behind everything in flight. The protocol limits only the number of frames, so this module also
limits their processing time, estimated from the rate of acks.

That rate shows the peer's speed only while the peer is the bottleneck. A sample is therefore discarded if the sender
had nothing more to send. If the window ran empty while there was more, the window was the bottleneck, and it grows by
a fixed factor. Otherwise it moves towards what the peer processes in `WINDOW_MS` plus the shortest round trip.
"""

from typing import Final

from meshnode.limits import BATCH_EVENTS, COMMIT_EVENTS, OFFER_WAIT_MS, WINDOW_FRAMES, WINDOW_MS

FIRST_EVENTS = 128  # events per frame before the peer's rate is known
LEAST_EVENTS = 128  # events per frame; a frame's overhead costs the sender about as much as this many
FRAMES = 6  # frames in a full window: the peer processes some while others and their acks are in transit
LEAST_FRAMES = 2  # even for the slowest peer, for the same reason
SAMPLE_MS = 100  # shorter samples measure ack jitter, not the peer's rate
_GAIN = 0.5  # weight of a new sample
_GROWTH = 1.25  # growth factor for a window that ran empty
EVERYTHING: Final = 2**63 - 1
_SECOND_SIDE_FACTOR: Final = 4  # one side waits this much longer, so that the other side's offer arrives first
_PAUSES_PER_DELAY: Final = 15  # the log has paused if it has not grown for this fraction of the delay


class SendWindow:
    """The window of one connection. A frame's *load* is its cost to the peer, in events of typical size.

    A backward clock step discards one sample.
    """

    __slots__ = ("_frames", "_in_flight", "_min_rtt_ms", "_ran_empty", "_sample_load", "_sample_start", "_window")

    def __init__(self) -> None:
        self._frames: dict[int, tuple[int, int]] = {}  # frame number to send time and load
        self._in_flight = 0  # their total load
        self._sample_start = 0  # start of the current sample
        self._sample_load = 0  # load settled during the sample
        self._ran_empty = False  # the peer had to wait for us during the sample
        self._min_rtt_ms: int | None = None  # minimum round-trip time
        self._window: int | None = None  # the load allowed in flight; None before the first sample

    @property
    def events(self) -> int:
        """Events per frame, chosen so that whole frames fill one of the peer's transactions."""
        if self._window is None:
            return FIRST_EVENTS
        events = min(max(self._window // FRAMES, LEAST_EVENTS), BATCH_EVENTS)
        if events >= COMMIT_EVENTS:
            return events
        frames_per_commit = -(-COMMIT_EVENTS // events)  # rounded up
        if COMMIT_EVENTS // frames_per_commit * WINDOW_FRAMES < self._window:
            frames_per_commit -= 1  # otherwise the frame limit would keep the window from filling
        return COMMIT_EVENTS // frames_per_commit

    @property
    def room(self) -> int:
        """The number of additional frames that may be sent. However slow the peer, LEAST_FRAMES may be in flight."""
        if self._window is None:
            return WINDOW_FRAMES
        return max((self._window - self._in_flight) // self.events, LEAST_FRAMES - len(self._frames))

    def sent(self, no: int, load: int, now_ms: int) -> None:
        if not (self._frames or self._ran_empty):  # we had nothing to send; that pause must not lower the rate
            self._start_sample(now_ms)
        self.forget(no)  # a resent frame counts once
        self._frames[no] = (now_ms, load)
        self._in_flight += load

    def settled(self, no: int, now_ms: int, *, more: bool) -> None:
        """Record an ack. It measures the peer's rate only if there is `more` to send."""
        if no not in self._frames:
            return  # sent on another connection
        sent_at, load = self._frames[no]
        self.forget(no)
        rtt_ms = max(now_ms - sent_at, 1)
        self._min_rtt_ms = rtt_ms if self._min_rtt_ms is None else min(self._min_rtt_ms, rtt_ms)
        self._sample_load += load
        elapsed = now_ms - self._sample_start
        if not more or elapsed < 0:
            self._start_sample(now_ms)
        elif elapsed >= SAMPLE_MS:
            self._resize(self._sample_load / elapsed, self._min_rtt_ms)
            self._start_sample(now_ms)
        # Nothing is in flight although there is more to send, so the window is too small.
        if more and not self._frames:
            self._ran_empty = True

    def forget(self, no: int) -> None:
        _, load = self._frames.pop(no, (0, 0))
        self._in_flight -= load

    def forget_all(self) -> None:
        self._frames.clear()
        self._in_flight = 0

    def _start_sample(self, now_ms: int) -> None:
        self._sample_start = now_ms
        self._sample_load = 0
        self._ran_empty = False

    def _resize(self, rate: float, min_rtt_ms: int) -> None:
        """Move the window towards the measured rate, or grow it if the peer was left idle.

        `rate` is the load acknowledged per millisecond.
        """
        window: float = FIRST_EVENTS * WINDOW_FRAMES if self._window is None else self._window
        if self._ran_empty:
            window *= _GROWTH
        else:
            window += (rate * (WINDOW_MS + min_rtt_ms) - window) * _GAIN
        self._window = min(int(window), BATCH_EVENTS * WINDOW_FRAMES)


class OfferDelay:
    """Batches offers: events from the first half of a delay are due at its end, and the rest in the next round.

    Each event therefore waits between 0.5 and 1.5 delays, which gives its author time to deliver it directly.

    Status says "Syncing" until the offers are answered, so a delay also ends when the log pauses.
    """

    def __init__(self, *, first: bool) -> None:
        self.due_to = 0  # events up to this log position are offered without further delay
        self._wait_ms = OFFER_WAIT_MS if first else _SECOND_SIDE_FACTOR * OFFER_WAIT_MS
        self._ends_at: int | None = None  # when the current delay ends
        self._next_due_to = 0  # the log position that becomes due then
        self._scanned_to = 0
        self._pause_at: int | None = None  # when everything scanned becomes due, unless the log grows first
        self._hurry = False

    @property
    def next_timer(self) -> int | None:
        return min((at for at in (self._ends_at, self._pause_at) if at is not None), default=None)

    def hurry(self) -> None:
        """Make every event due now."""
        self._hurry = True
        self.due_to = EVERYTHING

    def log_scanned(self, scanned_to: int, now_ms: int, *, waiting: bool, more: bool) -> None:
        """Update the delay after the log was scanned up to position `scanned_to`.

        `waiting` says that the scan found events to offer later.
        `more` says that it ran out of room for frames, so a `hurry` is not finished yet.
        """
        if self._hurry and not more:  # a caller asked to skip the delay
            self._hurry = False
            self.due_to = scanned_to
        if scanned_to <= self.due_to:  # all are due already, and an ack will make room for them
            waiting = False
        if not waiting:
            self._pause_at = None
        elif self._pause_at is None or scanned_to > self._scanned_to:
            self._pause_at = now_ms + self._wait_ms // _PAUSES_PER_DELAY
        self._scanned_to = scanned_to
        if not waiting:
            self._ends_at = None
            return
        if self._ends_at is None:
            self._ends_at = now_ms + self._wait_ms
            self._next_due_to = scanned_to
        elif now_ms <= self._ends_at - self._wait_ms // 2:  # these still get at least half of the delay
            self._next_due_to = scanned_to

    def end_if_due(self, now_ms: int) -> bool:
        """End the delay if it has elapsed or the wall clock stepped back, and return whether it ended."""
        if self._pause_at is not None and now_ms >= self._pause_at:
            self._next_due_to = self._scanned_to
        elif self._ends_at is None or (now_ms < self._ends_at <= now_ms + self._wait_ms):
            return False
        self._ends_at = self._pause_at = None
        self.due_to = max(self.due_to, self._next_due_to)
        return True
