"""Path MTU discovery. No I/O (RFC 8899, RFC 9000 §14.3; profile §7.6).

Every path carries 1,200 bytes. Larger sizes are probed in ascending order with padding-only datagrams, and each
acknowledged size is adopted. If a route change breaks the current size, the path falls back to 1,200 bytes immediately
and is probed again later.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

import msgspec

from meshnode.limits import DATAGRAM_BYTES

TRIES = 3  # lost probes before a size counts as too large (MAX_PROBES, RFC 8899 §5.1.2)
LOSSES = 3  # consecutive losses of only datagrams over 1,200 bytes that indicate a black hole
AGAIN_S = 60.0  # delay before searching again after a fallback
RAISE_S = 600.0  # interval between searches (PMTU_RAISE_TIMER, RFC 8899 §5.1.1)


class Probe(msgspec.Struct, frozen=True):
    """A datagram that tests one size."""

    number: int  # distinguishes probes of the same size, possibly on different paths
    size: int


class PathSize:
    """The MTU search for one path. The caller supplies the time and the delivery results."""

    def __init__(self, sizes: Iterable[int]) -> None:
        self.size = DATAGRAM_BYTES  # current maximum datagram size
        self._sizes = sorted(size for size in set(sizes) if size > DATAGRAM_BYTES)
        self._next_probe_at = -inf  # earliest time for the next probe
        self._probe: Probe | None = None  # in flight
        self._deadline = inf  # when that counts as lost
        self._number = 0
        self._lost_probes = 0  # lost probes of this size
        self._large_losses = 0  # consecutive
        self._smallest_lost: float = inf  # among them

    # --- scheduling

    def probe(self, now: float, timeout_s: float) -> Probe | None:
        """Return the probe to send now, if any. It counts as lost after `timeout_s`."""
        if self._probe is not None and now >= self._deadline:
            self.probe_lost(self._probe)
        if self._lost_probes >= TRIES:  # the next size is too large for the path
            self._end_search(now)
        if self._large_losses >= LOSSES:  # the size in use no longer gets through
            self._fall_back(now + AGAIN_S)
        if self._probe is not None or now < self._next_probe_at:
            return None
        size = next((size for size in self._sizes if size > self.size), None)
        if size is None:  # the largest size is already in use
            self._next_probe_at = now + RAISE_S
            return None
        self._number += 1
        self._probe, self._deadline = Probe(self._number, size), now + timeout_s
        return self._probe

    def next_at(self) -> float | None:
        """Return when `probe` must next be called, or None if probing is disabled."""
        if not self._sizes:
            return None
        return self._next_probe_at if self._probe is None else self._deadline

    def moved(self, now: float) -> None:
        """Restart the search on a new path."""
        self._fall_back(now)

    # --- delivery results

    def probe_arrived(self, probe: Probe) -> None:
        """Adopt an acknowledged probe's size, unless the probe timed out or belongs to an earlier path."""
        if probe == self._probe:
            self.size, self._probe, self._lost_probes = probe.size, None, 0
            self._forget_losses()

    def probe_lost(self, probe: Probe) -> None:
        """Count a lost probe. This is not a congestion signal (RFC 8899 §3)."""
        if probe == self._probe:  # otherwise it has already timed out, or belongs to an earlier path
            self._probe = None
            self._lost_probes += 1

    def arrived(self, size: int) -> None:
        """Record an acknowledged datagram. One as large as a lost one shows that size did not cause the losses."""
        if size >= self._smallest_lost:
            self._forget_losses()

    def lost(self, smallest: int) -> None:
        """Record lost datagrams by the size of the `smallest`. Size can be the cause only if it exceeds 1,200 bytes."""
        if smallest > DATAGRAM_BYTES:
            self._large_losses += 1
            self._smallest_lost = min(smallest, self._smallest_lost)

    def refused(self, size: int, now: float) -> None:
        """Record that the interface rejected a datagram as too large."""
        if self._probe is not None and size == self._probe.size:
            self._probe = None
            self._end_search(now)
        elif DATAGRAM_BYTES < size <= self.size:
            self._fall_back(now)  # the interface MTU was lowered; search again now, since rejections are immediate

    def _end_search(self, now: float) -> None:
        """Pause the search. Sizes ascend, so no larger one can succeed."""
        self._lost_probes, self._next_probe_at = 0, now + RAISE_S

    def _fall_back(self, again: float) -> None:
        """Return to the size that every path carries, and restart the search at the time `again`."""
        self.size, self._next_probe_at = DATAGRAM_BYTES, again
        self._probe, self._deadline, self._lost_probes = None, inf, 0
        self._forget_losses()

    def _forget_losses(self) -> None:
        self._large_losses, self._smallest_lost = 0, inf
