"""Detect network changes and wake from sleep, both of which break connections silently (protocol §11)."""

import asyncio
import contextlib
import socket
import sys
from collections.abc import Callable

import msgspec

from meshnode.net.host.interfaces import Interface

POLL_S = 1.0
TRUSTED_S = 30.0  # cache lifetime while the kernel reports changes
SETTLE_S = 0.05  # delay before rescanning, since an address is often removed and then replaced
SLEPT_S = 5.0  # a poll this late means that the machine or process was suspended


class NetworkSnapshot(msgspec.Struct, frozen=True):
    """The result of one poll. It has both clocks, because Linux's monotonic clock stops during sleep."""

    monotonic_s: float
    wall_s: float
    interfaces: tuple[Interface, ...]


def changed(before: NetworkSnapshot, after: NetworkSnapshot) -> bool:
    """Return whether the interfaces changed, or the machine slept, between two polls.

    Sleep shows as a late poll. A clock step looks the same, and costs one PING per connection.
    """
    late = max(after.monotonic_s - before.monotonic_s, after.wall_s - before.wall_s) - POLL_S
    return before.interfaces != after.interfaces or late >= SLEPT_S


class InterfaceCache[T]:
    """Caches an interface scan until the kernel reports a change.

    A scan reads many sysfs files, takes milliseconds and is needed every second. Without kernel notifications nothing
    is cached. With them the cache still expires, in case a notification is lost.
    """

    def __init__(self, look: Callable[[], T], now: Callable[[], float]) -> None:
        self.trusted = False  # whether the kernel reports changes
        self._look, self._now = look, now
        self._found: T | None = None
        self._until = 0.0

    def look(self) -> T:
        """Return the cached scan, or scan again. Errors are not cached."""
        if self._found is not None and self.trusted and self._now() < self._until:
            return self._found
        self._found = None
        found = self._look()
        self._found, self._until = found, self._now() + TRUSTED_S
        return found

    def forget(self) -> None:
        self._found = None


class NetlinkMonitor:
    """Reports link and address changes immediately on Linux. Other platforms rely on polling."""

    _GROUPS = 0x1 | 0x10 | 0x100  # RTMGRP_LINK, RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._sock: socket.socket | None = None
        if sys.platform == "linux":
            try:
                self._sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
                self._sock.setblocking(False)
                self._sock.bind((0, self._GROUPS))
                self._loop.add_reader(self._sock, self._read)
            except OSError:  # a sandbox may refuse netlink
                self.close()

    @property
    def listening(self) -> bool:
        return self._sock is not None

    def close(self) -> None:
        if self._sock is not None:
            self._loop.remove_reader(self._sock)
            self._sock.close()
            self._sock = None

    def _read(self) -> None:
        """Discard the messages and notify the owner, which rescans the interfaces."""
        with contextlib.suppress(OSError):  # the queue is empty or has overflowed
            while self._sock is not None:
                self._sock.recv(65_536)
        self._on_change()
