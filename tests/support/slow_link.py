"""Two network namespaces joined by a link with a rate, a delay and random loss. It needs TUN devices, but no netem."""

import fcntl
import multiprocessing
import os
import random
import struct
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from support.lan import DEVICE, Lan

QUEUE_S = 0.15  # the buffer at the bottleneck, beyond which packets are dropped
_TICK_S = 0.0004
_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001  # from <linux/if_tun.h>


class Shape(NamedTuple):
    mbit_per_s: float
    rtt_ms: float
    loss_percent: float = 0  # in each direction


class Direction:
    """The packets that are on their way in one direction."""

    def __init__(self, shape: Shape, seed: int) -> None:
        self._shape = shape
        self._chance = random.Random(seed)
        self._busy_until = 0.0
        self._packets: deque[tuple[float, bytes]] = deque()

    def send(self, packet: bytes, now: float) -> None:
        if self._busy_until - now < QUEUE_S and self._chance.random() * 100 >= self._shape.loss_percent:
            self._busy_until = max(self._busy_until, now) + len(packet) * 8 / (self._shape.mbit_per_s * 1e6)
            self._packets.append((self._busy_until + self._shape.rtt_ms / 2000, packet))

    def arrivals(self, now: float) -> Iterator[bytes]:
        while self._packets and self._packets[0][0] <= now:
            yield self._packets.popleft()[1]


@contextmanager
def slow_link(shape: Shape, tcp: str = "cubic") -> Iterator[Lan]:
    """Yield two hosts that can reach only each other. `tcp` is their TCP congestion controller."""
    with Lan(2, wired=False) as lan:
        devices = [_add_device(lan, host, tcp) for host in (0, 1)]
        forwarder = multiprocessing.get_context("fork").Process(target=_forward, args=(devices, shape), daemon=True)
        forwarder.start()
        try:
            yield lan
        finally:
            lan.close()  # first, so that the programs can say goodbye
            forwarder.kill()
            forwarder.join()
            for device in devices:
                os.close(device)


def _add_device(lan: Lan, host: int, tcp: str) -> int:
    with lan.inside(host):
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _TUN_WITHOUT_HEADER))
    lan.configure(host, "link", "set", DEVICE, "addrgenmode", "none", "txqueuelen", "10000")
    lan.configure(host, "address", "add", lan.address(host), "dev", DEVICE)
    lan.interface_up(host)
    lan.configure(host, "route", "add", lan.address(1 - host), "dev", DEVICE, "congctl", tcp)
    return device


def _forward(devices: list[int], shape: Shape) -> None:
    os.nice(-10)  # a real link does not wait for the hosts' processors
    routes = [(devices[host], Direction(shape, seed=host), devices[1 - host]) for host in (0, 1)]
    while True:
        for source, direction, target in routes:
            now = time.monotonic()
            with suppress(BlockingIOError):
                while True:
                    direction.send(os.read(source, 2048), now)
            for packet in direction.arrivals(now):
                os.write(target, packet)
        time.sleep(_TICK_S)
