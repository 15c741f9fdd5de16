"""Wake all tasks that are waiting for a state change."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress


class ChangeNotifier:
    """Notifications are not counted. A waiter calls `listen`, checks the state, then waits, so it misses none."""

    def __init__(self) -> None:
        self._event: asyncio.Event | None = None
        self._conditions: dict[asyncio.Future[None], Callable[[], bool]] = {}

    def notify(self) -> None:
        """Wake all listeners, and the callers of `until` whose condition holds."""
        event, self._event = self._event, None
        if event is not None:
            event.set()
        for waiter, condition in self._conditions.items():
            if not waiter.done():
                try:
                    if condition():
                        waiter.set_result(None)
                except Exception as error:
                    waiter.set_exception(error)

    def listen(self) -> asyncio.Event:
        """Return an event that the next `notify` sets. Call this before checking the state."""
        self._event = self._event or asyncio.Event()
        return self._event

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until a cheap condition holds. `notify` tests it, which costs far less than waking the task."""
        while not condition():
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._conditions[waiter] = condition
            try:
                await waiter
            finally:
                del self._conditions[waiter]

    @staticmethod
    async def wait(event: asyncio.Event, seconds: float | None) -> None:
        """Wait up to `seconds` for an event, such as one from `listen`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await event.wait()
