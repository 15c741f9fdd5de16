"""Wake all tasks that are waiting for a state change."""

from __future__ import annotations

import asyncio
from contextlib import suppress


class ChangeNotifier:
    """Notifications are not counted. A waiter calls `listen`, checks the state, then waits, so it misses none."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def ring(self) -> None:
        """Wake all waiters."""
        event, self._event = self._event, asyncio.Event()
        event.set()

    def listen(self) -> asyncio.Event:
        """Return an event that the next `ring` sets. Call this before checking the state."""
        return self._event

    @staticmethod
    async def wait(event: asyncio.Event, seconds: float | None) -> None:
        """Wait up to `seconds` for an event, such as one from `listen`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await event.wait()
