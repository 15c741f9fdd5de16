"""Reply from the local address that the peer dialed, since it drops replies from any other (profile §7.5).

A host can have many addresses: stable and temporary IPv6 ones, bridges and tunnels. On a wildcard socket the kernel
chooses the source by route, which often differs from the dialed address.
"""

from __future__ import annotations

import errno
import socket
import sys
from collections.abc import Iterable

from meshnode.limits import ANSWERED_ADDRESSES

# A socket address: (host, port) or (host, port, flow, scope).
Address = tuple[str, int] | tuple[str, int, int, int]

_IP_PKTINFO = getattr(socket, "IP_PKTINFO", 8)  # Linux's number; the socket module names it from Python 3.12 on


class SourceAddresses:
    """Remembers which local address each peer uses on a wildcard socket."""

    def __init__(self, sock: socket.socket) -> None:
        """Enable packet info. Raises OSError or AttributeError if the platform lacks it."""
        self._level, self._kind = _enable_packet_info(sock)
        self._sock = sock
        self._packet_info: dict[Address, bytes] = {}  # by peer, the packet info that selects our source address

    def note(self, address: Address, ancillary: Iterable[tuple[int, int, bytes]]) -> None:
        # Of the ancillary items, only the packet info (IP_PKTINFO or IPV6_PKTINFO) holds that address.
        for level, kind, info in ancillary:
            if level == self._level and kind == self._kind:
                self._remember(address, info)

    def pin(self, address: Address) -> list[tuple[int, int, bytes]]:
        """Return the `sendmsg` ancillary data that selects the source address for a peer."""
        pin = self._packet_info.get(address)
        return [] if pin is None else [(self._level, self._kind, pin)]

    def send(self, data: bytes, address: Address) -> None:
        """Send from the remembered source address, or let the kernel choose if that address is gone."""
        pin = self._packet_info.get(address)
        if sys.platform != "win32" and pin is not None:
            try:
                self._sock.sendmsg([data], [(self._level, self._kind, pin)], 0, address)
                return
            except OSError as error:
                # The source address is not at fault.
                if isinstance(error, BlockingIOError) or error.errno == errno.EMSGSIZE:
                    raise
                del self._packet_info[address]
        self._sock.sendto(data, address)

    def forget(self) -> None:
        self._packet_info.clear()

    def _remember(self, address: Address, info: bytes) -> None:
        """Record the local address at which a peer reached this socket. At the limit, drop the oldest entry."""
        pin = _outgoing_packet_info(info)
        if self._packet_info.get(address) == pin:
            return
        # Remove it first, so that the changed entry becomes the newest.
        self._packet_info.pop(address, None)
        if len(self._packet_info) >= ANSWERED_ADDRESSES:
            del self._packet_info[next(iter(self._packet_info))]
        self._packet_info[address] = pin


def _enable_packet_info(sock: socket.socket) -> tuple[int, int]:
    """Ask for the local address of each datagram. Return the level and type of its ancillary data."""
    if sys.platform != "win32" and sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        return socket.IPPROTO_IPV6, socket.IPV6_PKTINFO
    if sys.platform.startswith("linux"):
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        return socket.IPPROTO_IP, _IP_PKTINFO
    raise OSError("packet info is not supported on this platform")


def _outgoing_packet_info(info: bytes) -> bytes:
    """Convert received packet info for sending. The interface is kept only for link-local addresses."""
    if len(info) == 20:  # struct in6_pktinfo: address, interface
        link_local = info[0] == 0xFE and info[1] & 0xC0 == 0x80
        return info if link_local else info[:16] + bytes(4)
    return bytes(4) + info[4:8] + bytes(4)  # struct in_pktinfo: interface, the local address, the header's destination
