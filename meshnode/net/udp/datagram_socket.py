"""The node's UDP socket: dual-stack where possible, with batched reads and writes (profile §7)."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import select
import socket
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress

from aioquic.asyncio.fragmentation import prevent_fragmentation

from meshnode.errors import TransportError
from meshnode.limits import HANDSHAKE_S
from meshnode.net.host.addresses import Address as HostAddress
from meshnode.net.host.resolver import HostResolver
from meshnode.net.udp.segmentation import Datagram, Segmentation, bursts, segment_size, split_datagrams_untrusted
from meshnode.net.udp.source_address import Address, SourceAddresses

DRAIN_DATAGRAMS = 64  # datagrams to read before replying and yielding to the event loop
_DATAGRAM_BYTES = 65_535
_ANCILLARY_BYTES = 128  # room for IPv4 or IPv6 packet info and the GRO segment size
_BUFFER_BYTES = 4 * 1024 * 1024  # requested; the kernel may grant less
_ERRORS_KEPT = 256
_MAPPED = "::ffff:"
_ANY = ("", "::", "0.0.0.0")  # noqa: S104


def open_socket(host: str, port: int) -> socket.socket:
    """Bind; an unspecified host means every interface, IPv6 and IPv4 on one socket where possible."""
    if host in _ANY:
        with contextlib.suppress(OSError):
            return _bind(socket.AF_INET6, "::", port)
        return _bind(socket.AF_INET, "0.0.0.0", port)  # noqa: S104
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return _bind(family, host, port)


def _bind(family: socket.AddressFamily, host: str, port: int) -> socket.socket:
    """Return a bound, non-blocking socket. Only `::` is dual-stack. Larger buffers are requested but optional."""
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        sock.setblocking(False)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if host == "::" else 1)
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            with contextlib.suppress(OSError):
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
    # An IPv6 address is (host, port, flow label, scope id), and its host may already end in the scope.
    scope = f"%{address[3]}" if len(address) == 4 and address[3] and "%" not in host else ""
    return f"[{host}{scope}]:{address[1]}"


def host_of(address: Address) -> str:
    """Return the host for use in notices. IPv6 is reduced to its /64, since one machine may own the whole prefix."""
    host = address[0].removeprefix(_MAPPED).partition("%")[0]
    with contextlib.suppress(ValueError):
        if ":" in host:
            return str(ipaddress.ip_network(f"{host}/64", strict=False))
    return host


class DatagramSocket:
    """Reads datagrams in batches. Sending never blocks, since QUIC retransmits lost data."""

    def __init__(self, sock: socket.socket, on_datagrams: Callable[[list[Datagram]], None]) -> None:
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
        with contextlib.suppress(OSError, AttributeError):
            if ipaddress.ip_address(self._sock.getsockname()[0]).is_unspecified:
                self._sources = SourceAddresses(self._sock)  # to reply from the dialed address, where supported
        # Enable GRO where the kernel has it, so that one read can return several datagrams.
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
        """Send datagrams in as few system calls as possible."""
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
        # On a wildcard socket, `pin` makes the datagrams come from the local address that the peer dialed.
        ancillary = [segment_size(burst), *(self._sources.pin(address) if self._sources is not None else ())]
        try:
            self._sock.sendmsg([data for data, _ in burst], ancillary, 0, address)
        except BlockingIOError:  # there may be room for some of them
            return False
        except OSError as error:
            # A permanent error turns GSO off, and so do several in a row. `sent` resets that count.
            self._segmentation.failed(error.errno)
            return False
        self._segmentation.sent()
        return True

    def rerouted(self) -> None:
        """Reset segmentation and source addresses after the local addresses changed."""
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
        """Read the waiting datagrams, up to a limit, and pass them on as one batch."""
        batch: list[Datagram] = []
        # Ancillary data gives a datagram's local address, and the segment size if GRO has joined several.
        read = (
            self._read_with_ancillary_untrusted
            if self._sources is not None or self._segmentation.receives
            else self._read_plain
        )
        for _ in range(DRAIN_DATAGRAMS):
            try:
                read(batch)
            except (BlockingIOError, InterruptedError):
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
        """Append the datagrams of one read, which GRO may have joined, and record their destination address."""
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
        """Wait until the socket is readable, have the event loop read it, and wait for that before polling again."""
        with suppress(RuntimeError):  # the loop was closed
            while not self._stopped:
                select.select([self._sock, self._interrupted], [], [])
                self._loop.call_soon_threadsafe(self._handle)
                self._handled.acquire()

    def _handle(self) -> None:
        """Run the callback on the event loop, and then let the thread wait for the socket again."""
        try:
            if not self._stopped:
                self._on_readable()
        finally:
            self._handled.release()
