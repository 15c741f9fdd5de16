"""Limit the CPU time spent on mDNS datagrams, in total and per host (protocol §11, §12).

A datagram costs far more to parse than to send. Datagrams over budget are dropped unread, which is safe because mDNS
retransmits. A host that floods the network loses only its own datagrams.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

import msgspec

CORE: Final = 0.4  # fraction of one core for all hosts, against floods from many addresses
HOST: Final = 0.2  # fraction of one core for one address
BURST_S: Final = 0.5  # bucket capacity, in seconds of work
HOSTS: Final = 256  # addresses tracked separately; the rest share one bucket

_OTHERS: Final = ""


class _Bucket(msgspec.Struct):
    left_s: float
    at: float


class TimeBudget:
    """Token buckets of processing time, one shared and one per host. Time is an argument."""

    def __init__(self) -> None:
        self._all = _Bucket(BURST_S, 0.0)
        self._hosts: dict[str, _Bucket] = {}

    def admits(self, host: str, now: float) -> bool:
        return _refilled(self._all, CORE, now).left_s > 0 and self._bucket(host, now).left_s > 0

    def spent(self, host: str, seconds: float, now: float) -> None:
        for bucket in (self._all, self._bucket(host, now)):
            bucket.left_s -= seconds

    def _bucket(self, host: str, now: float) -> _Bucket:
        """Return a host's time budget. Hosts beyond the limit share one, so that the table cannot grow."""
        known = self._hosts.get(host)
        if known is None:
            if len(self._hosts) >= HOSTS:
                self._drop_full_buckets(now)
            if len(self._hosts) >= HOSTS:
                host = _OTHERS
            known = self._hosts.setdefault(host, _Bucket(BURST_S, now))
        return _refilled(known, HOST, now)

    def _drop_full_buckets(self, now: float) -> None:
        for host, bucket in list(self._hosts.items()):
            if _refilled(bucket, HOST, now).left_s >= BURST_S:
                del self._hosts[host]


def _refilled(bucket: _Bucket, share: float, now: float) -> _Bucket:
    """Credit a bucket with `share` seconds for each second since its last refill, and return it."""
    bucket.left_s = min(BURST_S, bucket.left_s + share * max(0.0, now - bucket.at))
    bucket.at = now
    return bucket


class RateLimitedProtocol(asyncio.DatagramProtocol):
    def __init__(
        self,
        reader: Any,
        budget: TimeBudget,
        clock: Callable[[], float],
        on_error: Callable[[Exception], None] = lambda _: None,
    ) -> None:
        self._reader = reader
        self._budget = budget
        self._clock = clock
        self._on_error = on_error

    def datagram_received(self, data: bytes, addr: Any) -> None:
        host, begun = str(addr[0]), self._clock()
        if self._budget.admits(host, begun):
            try:
                self._reader.datagram_received(data, addr)
            finally:
                ended = self._clock()
                self._budget.spent(host, ended - begun, ended)

    def error_received(self, exc: Exception) -> None:
        self._on_error(exc)
        self._reader.error_received(exc)

    def connection_lost(self, exc: Exception | None) -> None:
        self._reader.connection_lost(exc)
