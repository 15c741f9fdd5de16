"""A connection's single pending timeout."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class Deadline:
    """Runs one action later. Setting another replaces it."""

    def __init__(self) -> None:
        self._timer: asyncio.TimerHandle | None = None

    def set(self, seconds: float, action: Callable[[], None]) -> None:
        """Run `action` after `seconds`."""
        self.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, action)

    def cancel(self) -> None:
        """Cancel the pending action, if any."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
