"""Liveness PINGs and idle keep-alives for one connection (profile §7.5)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from meshnode.net.quic.aioquic_private import MutualConnection
from meshnode.util.tasks import ChangeNotifier


class Keepalive:
    """Queues PINGs and calls `wake` to have them transmitted."""

    def __init__(self, quic: MutualConnection, wake: Callable[[], None], interval_s: float) -> None:
        self._quic = quic
        self._wake = wake
        self._interval_s = interval_s
        self._loop = asyncio.get_running_loop()
        self._received_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._last_ping = self._last_answered = 0  # the highest PING numbers
        self._changed = ChangeNotifier()
        self._stopped = False

    def record_received(self) -> None:
        self._received_at = self._loop.time()

    def start(self) -> None:
        self._timer = self._loop.call_later(self._interval_s, self._on_timer)

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        self._changed.notify()

    def answered(self, number: int) -> None:
        """Record an acknowledged PING, which also answers all earlier ones."""
        self._last_answered = max(self._last_answered, number)
        self._changed.notify()

    @property
    def unanswered_s(self) -> float:
        since = self._quic.unanswered_since
        return 0.0 if since is None else self._loop.time() - since

    async def ping(self, seconds: float) -> bool:
        """Return whether the peer acknowledges a PING within `seconds`."""
        number = self._send_ping()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._changed.until(lambda: self._stopped or self._last_answered >= number)
        return self._last_answered >= number

    def _send_ping(self) -> int:
        self._last_ping += 1
        self._quic.send_ping(self._last_ping)
        self._wake()
        return self._last_ping

    def _on_timer(self) -> None:
        """Send a keep-alive if nothing has arrived for a whole interval, and set the next timer."""
        wait = self._interval_s - (self._loop.time() - self._received_at)
        if wait <= 0:
            self._send_ping()
            wait = self._interval_s
        self._timer = self._loop.call_later(wait, self._on_timer)
