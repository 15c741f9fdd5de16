"""Block local writes while a restored node fetches its own missing events (protocol §8.8)."""

from collections.abc import Callable
from typing import Final

RECOVERY_S: Final = 30.0  # the longest that writes are blocked


class HistoryRecovery:
    """Recovery state for one run of the network. `now_s` is a monotonic clock."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._claimed_by: set[bytes] = set()  # peers that claimed to have newer events from this site
        self._asked: set[bytes] = set()  # the peers whose answer is awaited
        self._until = 0.0

    @property
    def is_waiting(self) -> bool:
        return bool(self._asked) and self._now_s() < self._until

    def on_claim(self, peer: bytes) -> None:
        """Start waiting for a peer that claims to have newer events from this site.

        Each peer can cause only one bounded wait per run, because it may be lying or may never answer.
        """
        if peer not in self._claimed_by:
            self._claimed_by.add(peer)
            self.wait_for(peer)

    def wait_for(self, *peers: bytes) -> None:
        self._asked.update(peers)
        self._until = self._now_s() + RECOVERY_S

    def on_answer(self) -> None:
        """Stop waiting. One peer's answer is sufficient."""
        self._asked.clear()

    def on_disconnect(self, peer: bytes) -> None:
        self._asked.discard(peer)
