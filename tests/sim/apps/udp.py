"""UDP in memory, for the product's QUIC endpoints. Each device is a port on the loopback address."""

import itertools
import socket
from collections import deque
from collections.abc import Callable, Sequence

from meshnode.net.udp.datagram_socket import Address, Datagram
from sim.apps.loop import Loop

HOST = "127.0.0.1"
FIRST_FREE_PORT = 40_000


class Network:
    """Delivers datagrams in order after `latency_s`, between the ports that `reaches` allows at that time."""

    def __init__(self, loop: Loop, latency_s: float) -> None:
        self.reaches: Callable[[int, int], bool] = lambda _source, _target: True
        self.sockets: dict[int, Socket] = {}
        self._loop, self._latency_s = loop, latency_s
        self._free_ports = itertools.count(FIRST_FREE_PORT)
        self._in_flight: deque[tuple[int, int, bytes]] = deque()

    def bind(self, _host: str, port: int) -> int:
        """Replace `open_socket`. The result is passed to `Socket`."""
        assert port not in self.sockets
        return port or next(self._free_ports)

    def send(self, source: int, target: int, data: bytes) -> None:
        if self.reaches(source, target):
            self._in_flight.append((source, target, data))
            self._loop.call_later(self._latency_s, self._deliver)

    def _deliver(self) -> None:
        source, target, data = self._in_flight.popleft()
        if target in self.sockets and self.reaches(source, target):
            self.sockets[target].on_datagrams([(data, (HOST, source))])


class Socket:
    """Replaces `DatagramSocket`, and the socket inside it."""

    family = socket.AF_INET
    unfragmented = False  # no probes for larger datagrams

    def __init__(self, network: Network, port: int, on_datagrams: Callable[[list[Datagram]], None]) -> None:
        self.port, self.on_datagrams, self.raw = port, on_datagrams, self
        self.send_errors: dict[Address, OSError] = {}
        self._network = network

    async def start(self) -> None:
        self._network.sockets[self.port] = self

    def send_all(self, flight: Sequence[Datagram]) -> None:
        if self._network.sockets.get(self.port) is self:
            for data, address in flight:
                self._network.send(self.port, address[1], data)

    def rerouted(self) -> None:
        pass

    def close(self) -> None:
        del self._network.sockets[self.port]
