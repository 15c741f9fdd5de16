"""The node's UDP socket: dual-stack where possible, with batched reads and writes (protocol §7)."""

import asyncio
import errno
import ipaddress
import select
import socket
import struct
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress

from meshnode.errors import TransportError
from meshnode.limits import ANSWERED_ADDRESSES, HANDSHAKE_S
from meshnode.net.host.addresses import Address as HostAddress
from meshnode.net.host.resolver import HostResolver
from meshnode.util.forks import close_in_forks

DRAIN_DATAGRAMS = 64  # datagrams to read before replying and yielding to the event loop
_DATAGRAM_BYTES = 65_535
_ANCILLARY_BYTES = 128  # room for IPv4 or IPv6 packet info and the GRO segment size
_BUFFER_BYTES = 4 * 1024 * 1024  # requested; the kernel may grant less
_ERRORS_KEPT = 256
_MAPPED = "::ffff:"
_ANY = ("", "::", "0.0.0.0")  # noqa: S104

# A socket address: (host, port) or (host, port, flow, scope).
Address = tuple[str, int] | tuple[str, int, int, int]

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


def bind(host: str, port: int) -> socket.socket:
    """Call `open_socket`, where `port` 0 means any free port. Raises TransportError."""
    try:
        return open_socket(host, port)
    except OSError as error:
        where = f"UDP port {port}" if error.errno == errno.EADDRINUSE else f"the address {host or '::'}"
        raise TransportError(f"{where} cannot be used: {error.strerror or error}") from error


def open_socket(host: str, port: int) -> socket.socket:
    """Bind; an unspecified host means every interface, IPv6 and IPv4 on one socket where possible."""
    if host in _ANY:
        with suppress(OSError):
            return _bind(socket.AF_INET6, "::", port)
        return _bind(socket.AF_INET, "0.0.0.0", port)  # noqa: S104
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return _bind(family, host, port)


def _bind(family: socket.AddressFamily, host: str, port: int) -> socket.socket:
    sock = close_in_forks(socket.socket(family, socket.SOCK_DGRAM))
    try:
        sock.setblocking(False)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if host == "::" else 1)
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
        sock.bind(socket.getaddrinfo(host, port, family, socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST)[0][4])
    except BaseException:
        sock.close()
        raise
    return sock


async def resolve(
    sock: socket.socket, host: str, port: int, names: HostResolver | None = None, seconds: float = HANDSHAKE_S
) -> list[Address]:
    """Resolve `host` to addresses in the format that this socket reports for incoming datagrams."""
    found = await (names or HostResolver()).resolve(host, port, seconds)
    is_dual_stack = sock.family == socket.AF_INET6 and not sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    addresses: list[Address] = []
    for family, _, _, _, sockaddr in found:
        ip, ip_port = str(sockaddr[0]), int(sockaddr[1])
        if family == sock.family == socket.AF_INET:
            addresses.append((ip, ip_port))
        elif family == sock.family and len(sockaddr) == 4:  # IPv6: host, port, flow label, scope
            # Zero the flow label to match incoming datagrams, because aioquic compares whole tuples.
            addresses.append((ip, ip_port, 0, int(sockaddr[3])))
        elif family == socket.AF_INET and is_dual_stack:
            addresses.append((_MAPPED + ip, ip_port, 0, 0))
    if not addresses:
        raise TransportError(f"{HostAddress(host, port).text()}: no address that this socket can reach")
    return list(dict.fromkeys(addresses))


def address_text(address: Address) -> str:
    """Format as `host:port` or `[v6%scope]:port`, showing IPv4-mapped addresses as IPv4."""
    host = address[0].removeprefix(_MAPPED)
    if ":" not in host:
        return f"{host}:{address[1]}"
    scope = f"%{address[3]}" if len(address) == 4 and address[3] and "%" not in host else ""
    return f"[{host}{scope}]:{address[1]}"


def host_of(address: Address) -> str:
    """Return the host for use in notices. IPv6 is reduced to its /64, since one machine may own the whole prefix."""
    host = address[0].removeprefix(_MAPPED).partition("%")[0]
    with suppress(ValueError):
        if ":" in host:
            return str(ipaddress.ip_network(f"{host}/64", strict=False))
    return host


class DatagramSocket:
    """Reads datagrams in batches. Sending never blocks, since QUIC retransmits lost data."""

    def __init__(self, sock: socket.socket, on_datagrams: Callable[[list[Datagram]], None]) -> None:
        from aioquic.asyncio.fragmentation import prevent_fragmentation  # binding a port must not load aioquic

        self._sock = sock
        self._on_datagrams = on_datagrams
        self._stop_reading: Callable[[], object] = lambda: None
        self._sources: SourceAddresses | None = None
        self._segmentation = Segmentation(sock)
        # Whether oversized datagrams are dropped rather than fragmented, which path MTU discovery requires.
        self.unfragmented = prevent_fragmentation(asyncio.BaseTransport({"socket": sock}))
        self.send_errors: dict[Address, OSError] = {}  # the latest for each address; callers remove what they handle
        self._closed = False

    async def start(self) -> None:
        with suppress(OSError, AttributeError):
            if ipaddress.ip_address(self._sock.getsockname()[0]).is_unspecified:
                self._sources = SourceAddresses(self._sock)  # to reply from the dialed address, where supported
        self._segmentation.listen(self._sock)
        self._stop_reading = watch_readable(self._sock, self._drain)

    @property
    def port(self) -> int:
        return int(self._sock.getsockname()[1])

    @property
    def raw(self) -> socket.socket:
        return self._sock

    def send(self, data: bytes, address: Address) -> None:
        """Send one datagram. A full buffer, an unreachable host or an excessive size counts as packet loss."""
        if self._closed:
            return
        try:
            if self._sources is not None:  # a wildcard socket replies from the address that the peer dialed
                self._sources.send(data, address)
            else:
                self._sock.sendto(data, address)
        except BlockingIOError:
            pass
        except OSError as error:
            if error.errno == errno.EMSGSIZE:
                return
            if len(self.send_errors) >= _ERRORS_KEPT:
                self.send_errors.clear()
            self.send_errors[address] = error.with_traceback(None)  # to explain a dial that times out

    def send_all(self, flight: Sequence[Datagram]) -> None:
        for burst in bursts(flight):
            # A larger first datagram may be an MTU probe, whose rejection must not count as a failure of GSO.
            is_uniform = len(burst) > 1 and len(burst[0][0]) == len(burst[1][0])
            if not (is_uniform and self._send_burst(burst)):
                for data, address in burst:
                    self.send(data, address)

    def _send_burst(self, burst: Sequence[Datagram]) -> bool:
        """Send datagrams for one address in one GSO call. Return False if nothing was sent, as where GSO is off."""
        if sys.platform == "win32" or not self._segmentation.sends or self._closed:
            return False
        address = burst[0][1]
        ancillary = [segment_size(burst), *(self._sources.pin(address) if self._sources is not None else ())]
        try:
            self._sock.sendmsg([data for data, _ in burst], ancillary, 0, address)
        except BlockingIOError:  # there may be room for some of them
            return False
        except OSError as error:
            self._segmentation.failed(error.errno)
            return False
        self._segmentation.sent()
        return True

    def rerouted(self) -> None:
        self._segmentation.rerouted()
        if self._sources is not None:
            self._sources.forget()

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._stop_reading()
        self._sock.close()

    def _drain(self) -> None:
        batch: list[Datagram] = []
        # Ancillary data gives a datagram's local address, and the segment size if GRO has joined several.
        has_ancillary = self._sources is not None or self._segmentation.receives
        read = self._read_with_ancillary_untrusted if has_ancillary else self._read_plain
        for _ in range(DRAIN_DATAGRAMS):
            try:
                read(batch)
            except BlockingIOError, InterruptedError:
                break
            except OSError:  # an ICMP error of an earlier datagram; there may be more to read
                continue
            if len(batch) >= DRAIN_DATAGRAMS:  # with GRO, one read can return many
                break
        if batch and not self._closed:
            self._on_datagrams(batch)

    def _read_plain(self, batch: list[Datagram]) -> None:
        batch.append(self._sock.recvfrom(_DATAGRAM_BYTES))

    def _read_with_ancillary_untrusted(self, batch: list[Datagram]) -> None:
        if sys.platform != "win32":  # it has no recvmsg, and neither packet info nor GRO to read with it
            data, ancillary, flags, address = self._sock.recvmsg(_DATAGRAM_BYTES, _ANCILLARY_BYTES)
            if self._sources is not None:
                self._sources.note(address, ancillary)
            batch.extend((each, address) for each in split_datagrams_untrusted(data, ancillary, flags))


def watch_readable(sock: socket.socket, on_readable: Callable[[], None]) -> Callable[[], object]:
    """Start watching, and return the function that stops it. Call that before closing the socket.

    Windows' default loop has no `add_reader`. Its datagram transport is no substitute: it stops reading for good after
    one WSAECONNRESET, which any peer that has quit can cause, and it does not report which datagram could not be sent.
    """
    loop = asyncio.get_running_loop()
    try:
        loop.add_reader(sock, on_readable)
    except NotImplementedError:
        return _Watcher(loop, sock, on_readable).stop
    return lambda: loop.remove_reader(sock)


class _Watcher:
    """A thread that waits for the socket. The event loop does the reading."""

    def __init__(self, loop: asyncio.AbstractEventLoop, sock: socket.socket, on_readable: Callable[[], None]) -> None:
        self._loop = loop
        self._sock = sock
        self._on_readable = on_readable
        self._stopped = False
        self._handled = threading.Semaphore(0)
        self._interrupted, self._interrupt = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="meshnode-udp", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped = True
        self._interrupt.close()  # wakes the thread's `select`
        self._handled.release()
        self._thread.join()
        self._interrupted.close()

    def _run(self) -> None:
        with suppress(RuntimeError):  # the loop was closed
            while not self._stopped:
                select.select([self._sock, self._interrupted], [], [])
                self._loop.call_soon_threadsafe(self._handle)
                self._handled.acquire()

    def _handle(self) -> None:
        try:
            if not self._stopped:
                self._on_readable()
        finally:
            self._handled.release()


class SourceAddresses:
    """Replies from the local address that a peer dialed, since it drops replies from any other (protocol §7.5).

    A host can have many addresses: stable and temporary IPv6 ones, bridges and tunnels. On a wildcard socket the kernel
    chooses the source by route, which often differs from the dialed address.
    """

    def __init__(self, sock: socket.socket) -> None:
        """Enable packet info. Raises OSError or AttributeError if the platform lacks it."""
        self._level, self._kind = _enable_packet_info(sock)
        self._sock = sock
        self._packet_info: dict[Address, bytes] = {}  # by peer, the packet info that selects our source address

    def note(self, address: Address, ancillary: Iterable[tuple[int, int, bytes]]) -> None:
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
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        return socket.IPPROTO_IP, socket.IP_PKTINFO
    raise OSError("packet info is not supported on this platform")


def _outgoing_packet_info(info: bytes) -> bytes:
    """Convert received packet info for sending. The interface is kept only for link-local addresses."""
    if len(info) == 20:  # struct in6_pktinfo: address, interface
        link_local = info[0] == 0xFE and info[1] & 0xC0 == 0x80
        return info if link_local else info[:16] + bytes(4)
    return bytes(4) + info[4:8] + bytes(4)  # struct in_pktinfo: interface, the local address, the header's destination


class Segmentation:
    """Tracks whether Linux GSO (`sends`) and GRO (`receives`), which save system calls, are enabled (`udp(7)`).

    GSO sends equal-sized buffers, optionally ending with a smaller one, in one `sendmsg`. If the card or kernel lacks
    support (EIO, ENOPROTOOPT), they are sent individually. GRO returns consecutive datagrams from one sender as a
    single buffer, with the segment size as ancillary data.
    """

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
