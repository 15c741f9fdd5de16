"""A timer for a state machine whose next deadline changes with almost every input."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class EarliestTimer:
    """Calls `action` at the earliest time that was set, or up to `tolerance_s` later.

    A later time does not replace an earlier one, because a needless call is cheaper than rescheduling every time.
    `action` must therefore check what is due, and set the timer again.
    """

    def __init__(self, action: Callable[[], None], tolerance_s: float = 0.0) -> None:
        self._action = action
        self._tolerance_s = tolerance_s
        self._handle: asyncio.TimerHandle | None = None

    def set(self, at: float) -> None:
        """Call the action by this time of the event loop."""
        if self._handle is None or self._handle.when() > at + self._tolerance_s:
            self.cancel()
            self._handle = asyncio.get_running_loop().call_at(at, self._fire)

    def cancel(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _fire(self) -> None:
        self._handle = None
        self._action()
