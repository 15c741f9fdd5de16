"""Limit the frames in flight to about `WINDOW_MS` of the peer's work (profile §8.11). Pure.

A live event queues behind everything in flight. The protocol limits only the number of frames, so this module also
limits their processing time, estimated from the rate of acks.

That rate shows the peer's speed only while the peer is the bottleneck. A sample is therefore discarded if the sender
had nothing more to send. If the window ran empty while there was more, the window was the bottleneck, and it grows by
a fixed factor. Otherwise it moves towards what the peer processes in `WINDOW_MS` plus the shortest round trip.
"""

from __future__ import annotations

from meshnode.limits import BATCH_EVENTS, COMMIT_EVENTS, WINDOW_FRAMES, WINDOW_MS

FIRST_EVENTS = 128  # events per frame before the peer's rate is known
LEAST_EVENTS = 128  # events per frame; a frame's overhead costs the sender about as much as this many
FRAMES = 6  # frames in a full window: the peer processes some while others and their acks are in transit
LEAST_FRAMES = 2  # even for the slowest peer, for the same reason
SAMPLE_MS = 100  # shorter samples measure ack jitter, not the peer's rate
_GAIN = 0.5  # weight of a new sample
_GROWTH = 1.25  # growth factor for a window that ran empty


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
        """Record that a frame was sent or resent."""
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
