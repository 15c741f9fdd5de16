"""Liveness PINGs and idle keep-alives for one connection (profile §7.5)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import count

from meshnode.net.quic.aioquic_private import MutualConnection

_KEEPALIVE_ID = 0


class Keepalive:
    """Queues PINGs and calls `wake` to have them transmitted."""

    def __init__(self, quic: MutualConnection, wake: Callable[[], None], interval_s: float) -> None:
        self._quic = quic
        self._wake = wake
        self._interval_s = interval_s
        self._loop = asyncio.get_running_loop()
        self._received_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._waiting: dict[int, asyncio.Future[bool]] = {}
        self._numbers = count(_KEEPALIVE_ID + 1)
        self._stopped = False

    def record_received(self) -> None:
        self._received_at = self._loop.time()

    def start(self) -> None:
        self._timer = self._loop.call_later(self._interval_s, self._on_timer)

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for answer in self._waiting.values():
            if not answer.done():
                answer.set_result(False)
        self._waiting.clear()

    def answered(self, number: int) -> None:
        """Complete the PING that the peer acknowledged. Nobody waits for a keep-alive, or for a PING that timed out."""
        answer = self._waiting.pop(number, None)
        if answer is not None and not answer.done():
            answer.set_result(True)

    @property
    def unanswered_s(self) -> float:
        since = self._quic.unanswered_since
        return 0.0 if since is None else self._loop.time() - since

    async def ping(self, seconds: float) -> bool:
        """Return whether the peer acknowledges a PING within `seconds`."""
        if self._stopped:
            return False
        number = next(self._numbers)
        answer: asyncio.Future[bool] = self._loop.create_future()
        self._waiting[number] = answer
        self._quic.send_ping(number)
        self._wake()
        try:
            async with asyncio.timeout(seconds):
                return await answer
        except TimeoutError:
            return False
        finally:
            self._waiting.pop(number, None)

    def _on_timer(self) -> None:
        """Send a keep-alive if nothing has arrived for a whole interval, and set the next timer."""
        wait = self._interval_s - (self._loop.time() - self._received_at)
        if wait <= 0:
            self._quic.send_ping(_KEEPALIVE_ID)
            self._wake()
            wait = self._interval_s
        self._timer = self._loop.call_later(wait, self._on_timer)
