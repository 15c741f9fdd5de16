"""Send and receive many datagrams per system call with Linux GSO and GRO (`udp(7)`; profile §7).

GSO sends equal-sized buffers, optionally ending with a smaller one, in one `sendmsg`. If the card or kernel lacks
support (EIO, ENOPROTOOPT), they are sent individually. GRO returns consecutive datagrams from one sender as a single
buffer, with the segment size as ancillary data.
"""

from __future__ import annotations

import errno
import socket
import struct
import sys
from collections.abc import Iterable, Iterator, Sequence

from meshnode.net.udp.source_address import Address

Datagram = tuple[bytes, Address]
Ancillary = tuple[int, int, bytes]

# From <linux/udp.h>; the socket module lacks them.
_SOL_UDP, _UDP_SEGMENT, _UDP_GRO = 17, 103, 104
SEGMENTS = 64  # the lowest UDP_MAX_SEGMENTS of any kernel
SEGMENTED_BYTES = 65_000  # per call: the maximum UDP size, less IPv4 or IPv6 headers
_UNSUPPORTED = frozenset({errno.EIO, errno.ENOPROTOOPT, errno.EOPNOTSUPP})  # unsupported by the card or kernel
_NO_ROUTE = frozenset({errno.ENETUNREACH, errno.EHOSTUNREACH})  # says nothing about GSO; a dial is a burst too
_FAILURES = 8  # consecutive other errors after which GSO is disabled
_TRUNCATED = getattr(socket, "MSG_TRUNC", 0x20) | getattr(socket, "MSG_CTRUNC", 0x08)


class Segmentation:
    """Tracks whether GSO (`sends`) and GRO (`receives`) are enabled on a socket."""

    def __init__(self, sock: socket.socket) -> None:
        self.sends = self._has_segments = _supports_option(sock, _UDP_SEGMENT)
        self.receives = False
        self._failures = 0

    def listen(self, sock: socket.socket) -> None:
        """Enable GRO if the kernel supports it. The reader must then split coalesced datagrams."""
        if sys.platform == "linux":
            try:
                sock.setsockopt(_SOL_UDP, _UDP_GRO, 1)
            except OSError:
                return
            self.receives = True

    def sent(self) -> None:
        self._failures = 0

    def failed(self, number: int | None) -> None:
        """Record a failed segmented send by errno, and disable GSO if the error is permanent or repeated."""
        self._failures += number not in _NO_ROUTE
        if number in _UNSUPPORTED or self._failures >= _FAILURES:
            self.sends = False

    def rerouted(self) -> None:
        """Enable GSO again, since the new route may use a different card."""
        self.sends, self._failures = self._has_segments, 0


def _supports_option(sock: socket.socket, option: int) -> bool:
    if sys.platform != "linux":
        return False
    try:
        sock.getsockopt(_SOL_UDP, option)
    except OSError:
        return False
    return True


def bursts(flight: Sequence[Datagram]) -> Iterator[Sequence[Datagram]]:
    """Split datagrams into ordered GSO bursts: same address and same size, except for a smaller last one."""
    begin = total = 0
    for index, (data, address) in enumerate(flight):
        first_data, first_address = flight[begin]
        fits = (
            address == first_address
            and len(data) <= len(first_data) == len(flight[index - 1][0])
            and index - begin < SEGMENTS
            and total + len(data) <= SEGMENTED_BYTES
        )
        if index > begin and not fits:
            yield flight[begin:index]
            begin = index
            total = 0
        total += len(data)
    if flight:
        yield flight[begin:]


def segment_size(burst: Sequence[Datagram]) -> Ancillary:
    """Return the ancillary data that sets a burst's segment size."""
    return (_SOL_UDP, _UDP_SEGMENT, struct.pack("=H", len(burst[0][0])))


def split_datagrams_untrusted(data: bytes, ancillary: Iterable[Ancillary], flags: int) -> Iterator[bytes]:
    """Yield the datagrams of one read, or nothing if it was truncated and their boundaries are unknown."""
    if flags & _TRUNCATED:
        return
    segment_bytes = next(
        (_native_int(value) for level, kind, value in ancillary if (level, kind) == (_SOL_UDP, _UDP_GRO)), 0
    )
    if not 0 < segment_bytes < len(data):  # GRO joined nothing
        yield data
        return
    for begin in range(0, len(data), segment_bytes):
        yield data[begin : begin + segment_bytes]


def _native_int(value: bytes) -> int:
    return int.from_bytes(value[:4], sys.byteorder, signed=True) if len(value) >= 4 else 0
