"""Detect a silent peer with pings in QUIC datagrams, because iroh does not expose acknowledgements (profile §7.7)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import iroh

from meshnode.net.transport.config import EndpointConfig
from meshnode.util.notifier import ChangeNotifier

_PING, _PONG = b"\x00", b"\x01"
_NUMBER_BYTES = 8
_RESEND_S = 0.25  # datagrams are not retransmitted


class Liveness:
    def __init__(self, raw: iroh.Connection, config: EndpointConfig) -> None:
        self._raw = raw
        self._config = config
        self._now: Callable[[], float] = asyncio.get_running_loop().time
        self._last_ping = self._last_pong = 0  # the highest ping numbers
        self._last_pong_at = self._now()
        self._unanswered_since: float | None = None  # time of the oldest unanswered ping
        self._wrote_since_tick = False
        self._stopped = False
        self._changed = ChangeNotifier()

    @property
    def unanswered_s(self) -> float:
        return 0.0 if self._unanswered_since is None else self._now() - self._unanswered_since

    def record_written(self) -> None:
        """Record that data was sent, so that the next `tick` checks the path."""
        self._wrote_since_tick = True

    def tick(self) -> bool:
        """Send a ping if one is due. Return False if the peer has been silent for too long."""
        is_idle = self._now() - self._last_pong_at >= self._config.keep_alive_s
        if self._wrote_since_tick or self._unanswered_since is not None or is_idle:
            self._wrote_since_tick = False
            self._send_ping()
        return self.unanswered_s < self._config.idle_s

    async def ping(self, seconds: float) -> bool:
        """Return whether the peer answers within `seconds`."""
        number, deadline = self._last_ping + 1, self._now() + seconds
        while self._last_pong < number and not self._stopped and (left := deadline - self._now()) > 0:
            self._send_ping()
            await ChangeNotifier.wait(self._changed.listen(), min(left, _RESEND_S))
        return self._last_pong >= number

    async def run_untrusted(self) -> None:
        """Answer pings and record answers until the connection ends. Other datagrams are ignored."""
        while True:
            datagram = await self._raw.read_datagram()
            # Pings are numbered. An answer that is late, repeated or for an unsent ping proves nothing.
            kind, number = datagram[:1], datagram[1 : 1 + _NUMBER_BYTES]
            if kind == _PING:
                self._send(_PONG + number)
            elif kind == _PONG and self._last_pong < int.from_bytes(number) <= self._last_ping:
                self._last_pong = int.from_bytes(number)
                self._last_pong_at = self._now()
                self._unanswered_since = None
                self._changed.notify()

    def stop(self) -> None:
        self._stopped = True
        self._changed.notify()

    def _send_ping(self) -> None:
        self._last_ping += 1
        self._unanswered_since = self._unanswered_since or self._now()  # the time of the oldest unanswered ping
        self._send(_PING + self._last_ping.to_bytes(_NUMBER_BYTES))

    def _send(self, datagram: bytes) -> None:
        with suppress(iroh.IrohError):  # the connection reports its own end
            self._raw.send_datagram(datagram)
