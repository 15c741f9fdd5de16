"""Decide up to which log position relayed events are due to be offered (profile §14, feature `offer`). Pure."""

from __future__ import annotations

from typing import Final

from meshnode.limits import OFFER_WAIT_MS

EVERYTHING: Final = 2**63 - 1
_SECOND_SIDE_FACTOR: Final = 4  # one side waits this much longer, so that the other side's offer arrives first


class OfferDelay:
    """Batches offers: events from the first half of a delay are due at its end, and the rest in the next round.

    Each event therefore waits between 0.5 and 1.5 delays, which gives its author time to deliver it directly.
    """

    def __init__(self, *, first: bool) -> None:
        self.due_to = 0  # events up to this log position are offered without further delay
        self._wait_ms = OFFER_WAIT_MS if first else _SECOND_SIDE_FACTOR * OFFER_WAIT_MS
        self._ends_at: int | None = None  # when the current delay ends
        self._next_due_to = 0  # the log position that becomes due then
        self._hurry = False

    @property
    def next_timer(self) -> int | None:
        """The end of the current delay, if any."""
        return self._ends_at

    def hurry(self) -> None:
        """Make every event due now."""
        self._hurry = True
        self.due_to = EVERYTHING

    def log_scanned(self, scanned_to: int, now_ms: int, *, waiting: bool, more: bool) -> None:
        """Update the delay after the log was scanned up to position `scanned_to`.

        `waiting` says that the scan found events to offer later. `more` says that it ran out of room for frames, so a
        `hurry` is not finished yet.
        """
        if self._hurry and not more:  # a caller asked to skip the delay
            self._hurry = False
            self.due_to = scanned_to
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
        if self._ends_at is None or (now_ms < self._ends_at <= now_ms + self._wait_ms):
            return False
        self._ends_at = None
        self.due_to = max(self.due_to, self._next_due_to)
        return True
