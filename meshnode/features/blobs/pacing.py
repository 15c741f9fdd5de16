"""Pause the sending of blobs while a local write travels to the peers.

A transfer keeps the event loops of both nodes busy, and a writer thread waits for the GIL after every statement.
Sharing the connection fairly is therefore not enough to keep a row's latency low.
"""

from __future__ import annotations

from math import inf
from typing import Final

PAUSE_S: Final = 0.02  # about the time that a write takes to reach a peer on a LAN
RUN_S: Final = 0.06  # at least this long between pauses, so that constant writes cannot starve a transfer


class Pacer:
    """Decides when the sending to one peer pauses. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._runs_until = -inf

    def pause_s(self, now: float, written_at: float) -> float:
        """Return how long to pause before the next piece, given when the latest local write began."""
        if now < self._runs_until or now - written_at >= PAUSE_S:
            return 0.0
        self._runs_until = now + PAUSE_S + RUN_S
        return PAUSE_S
