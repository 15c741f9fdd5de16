"""A user-space UDP relay with seeded packet loss, delay and port rebinding.

It replaces netem, which not every kernel has. Datagrams sent to the relay are forwarded to `target`.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from support.datagrams import datagram_endpoint

Address = tuple[str, int]
HOST = "127.0.0.1"


@dataclass
class Conditions:
    """Network conditions, which can be changed while the relay runs."""

    loss: float = 0.0  # fraction of datagrams dropped, each way
    delay_s: float = 0.0  # each way
    carries: int = 65_535  # maximum datagram size in bytes


class Relay:
    """Forwards datagrams between one client and `target`."""

    def __init__(self, target: Address, conditions: Conditions, seed: int) -> None:
        self.conditions = conditions
        self.lost = 0
        self.carried = 0
        self._target = target
        self._source = random.Random(seed)
        self._dialer: Address | None = None
        self._front: asyncio.DatagramTransport
        self._back: asyncio.DatagramTransport
        self._closed = False

    @property
    def port(self) -> int:
        """The port that the client connects to."""
        return int(self._front.get_extra_info("sockname")[1])

    @property
    def back_port(self) -> int:
        """The source port that the target sees."""
        return int(self._back.get_extra_info("sockname")[1])

    async def open(self) -> None:
        self._front = await self._bind(self._from_dialer)
        self._back = await self._bind(self._from_target)

    async def rebind(self) -> None:
        """Simulate NAT rebinding: switch to a new source port and drop traffic to the old one."""
        old, self._back = self._back, await self._bind(self._from_target)
        old.close()

    def close(self) -> None:
        self._closed = True
        self._front.close()
        self._back.close()

    async def _bind(self, received: Callable[[bytes, Address], None]) -> asyncio.DatagramTransport:
        transport, _ = await datagram_endpoint(lambda: _Protocol(received), local_addr=(HOST, 0))
        return transport

    def _from_dialer(self, data: bytes, address: Address) -> None:
        self._dialer = address
        self._carry(data, to_target=True)

    def _from_target(self, data: bytes, address: Address) -> None:
        self._carry(data, to_target=False)

    def _carry(self, data: bytes, *, to_target: bool) -> None:
        if len(data) > self.conditions.carries or self._source.random() < self.conditions.loss:
            self.lost += 1
            return
        self.carried += 1
        asyncio.get_running_loop().call_later(self.conditions.delay_s, self._deliver, data, to_target)

    def _deliver(self, data: bytes, to_target: bool) -> None:
        if self._closed:
            return
        if to_target:
            self._back.sendto(data, self._target)
        elif self._dialer is not None:
            self._front.sendto(data, self._dialer)


class _Protocol(asyncio.DatagramProtocol):
    def __init__(self, received: Callable[[bytes, Address], None]) -> None:
        self._received = received

    def datagram_received(self, data: bytes, address: Address) -> None:
        self._received(data, address)


@asynccontextmanager
async def relay(port: int, conditions: Conditions | None = None, *, seed: int = 1) -> AsyncIterator[Relay]:
    """Run a relay in front of a loopback port."""
    opened = Relay((HOST, port), conditions or Conditions(), seed)
    await opened.open()
    try:
        yield opened
    finally:
        opened.close()
