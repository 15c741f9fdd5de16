"""UDP GSO and GRO, and the fallbacks for platforms without them (protocol §7)."""

import asyncio
import errno
import socket
import struct
from collections.abc import Iterable
from typing import Any

import pytest
from support.quic import ALICE, CAROL, PATIENCE_S, Station, station

from meshnode.net.udp import datagram_socket
from meshnode.net.udp.datagram_socket import (
    DRAIN_DATAGRAMS,
    SEGMENTED_BYTES,
    SEGMENTS,
    Address,
    Datagram,
    DatagramSocket,
    Segmentation,
    bursts,
    open_socket,
    segment_size,
    split_datagrams_untrusted,
)

HERE: Address = ("127.0.0.1", 1)
THERE: Address = ("127.0.0.1", 2)
GRO = (17, 104)


def of_sizes(*sizes: int, address: Address = HERE) -> list[Datagram]:
    return [(bytes([number % 251]) * size, address) for number, size in enumerate(sizes)]


def cut(*sizes: int) -> list[list[int]]:
    return [[len(data) for data, _ in burst] for burst in bursts(of_sizes(*sizes))]


def test_datagrams_are_grouped_into_bursts() -> None:
    assert cut() == []
    assert cut(1200) == [[1200]]
    assert cut(1200, 1200, 300) == [[1200, 1200, 300]]
    assert cut(1200, 300, 300, 1200) == [[1200, 300], [300], [1200]], "a smaller one is the last of its burst"
    assert cut(300, 1200, 1200) == [[300], [1200, 1200]], "the probe of a size is larger than what went before it"
    assert [len(burst) for burst in cut(*[100] * 200)] == [SEGMENTS, SEGMENTS, SEGMENTS, 200 - 3 * SEGMENTS]
    assert all(sum(burst) <= SEGMENTED_BYTES for burst in cut(*[8952] * 40))
    flight = of_sizes(1200, 1200) + of_sizes(1200, 1200, address=THERE) + of_sizes(1200)
    assert [len(burst) for burst in bursts(flight)] == [2, 2, 1]
    assert [each for burst in bursts(flight) for each in burst] == flight


def apart(data: bytes, *ancillary: tuple[int, int, bytes], flags: int = 0) -> list[bytes]:
    return list(split_datagrams_untrusted(data, ancillary, flags))


def test_coalesced_datagrams_are_split() -> None:
    size = (*GRO, struct.pack("=i", 4))
    assert apart(b"aaaabbbbcc", size) == [b"aaaa", b"bbbb", b"cc"]
    assert apart(b"aaaabbbb", (0, 8, b"address"), size) == [b"aaaa", b"bbbb"]
    assert apart(b"aaaa", size) == apart(b"aaaa") == [b"aaaa"]
    assert apart(b"") == [b""]


@pytest.mark.parametrize("value", [b"", b"\0", struct.pack("=i", 0), struct.pack("=i", -4), struct.pack("=i", 1 << 30)])
def test_an_invalid_segment_size_is_ignored(value: bytes) -> None:
    assert apart(b"aaaabbbb", (*GRO, value)) == [b"aaaabbbb"]


@pytest.mark.needs("posix")
def test_a_truncated_read_is_dropped() -> None:
    """The datagram boundaries are unknown, and QUIC retransmits the lost data."""
    assert apart(b"aaaabbbb", flags=socket.MSG_CTRUNC) == []
    assert apart(b"aaaabbbb", (*GRO, struct.pack("=i", 4)), flags=socket.MSG_TRUNC) == []


class Pair:
    """Two sockets of one address family, and the datagrams that the second received."""

    def __init__(self, host: str) -> None:
        self.got: list[bytes] = []
        self.batches: list[int] = []
        self.wanted = 0
        self.done = asyncio.Event()
        self.sender = DatagramSocket(open_socket(host, 0), lambda batch: None)
        self.receiver = DatagramSocket(open_socket(host, 0), self._take)
        there = host or ("::1" if self.receiver.raw.family == socket.AF_INET6 else "127.0.0.1")
        address = there, self.receiver.port
        self.address: Address = address if self.receiver.raw.family == socket.AF_INET else (*address, 0, 0)

    def _take(self, batch: list[Datagram]) -> None:
        self.batches.append(len(batch))
        self.got += [data for data, _ in batch]
        if len(self.got) >= self.wanted:
            self.done.set()

    async def carry(self, *sizes: int) -> None:
        """Send datagrams of these sizes at once; they arrive whole and in order."""
        flight = of_sizes(*sizes, address=self.address)
        self.got.clear()
        self.done.clear()
        self.wanted = len(flight)
        self.sender.send_all(flight)
        async with asyncio.timeout(PATIENCE_S):
            await self.done.wait()
        assert self.got == [data for data, _ in flight]

    def close(self) -> None:
        self.sender.close()
        self.receiver.close()


def hosts() -> list[str]:
    """Return the test addresses: both families and the wildcard."""
    try:
        open_socket("::1", 0).close()
    except OSError:
        return ["127.0.0.1", ""]
    return ["127.0.0.1", "::1", ""]


@pytest.mark.parametrize("host", hosts())
async def test_flights_arrive_unchanged(host: str) -> None:
    pair = Pair(host)
    await pair.sender.start()
    await pair.receiver.start()
    await pair.carry(1200, 1200, 1200, 1200, 500)
    await pair.carry(8952, 8952, 60, 60, 60, 1452, 1, 8952)
    await pair.carry(*[100] * 150)
    pair.close()
    pair.sender.send_all(of_sizes(1200, 1200, address=pair.address))


async def test_reads_per_wake_up_stay_bounded_with_gro() -> None:
    pair = Pair("127.0.0.1")
    await pair.sender.start()
    flight = of_sizes(*[50] * 600, address=pair.address)
    pair.wanted = len(flight)
    pair.sender.send_all(flight)
    await pair.receiver.start()
    async with asyncio.timeout(PATIENCE_S):
        await pair.done.wait()
    assert max(pair.batches) < DRAIN_DATAGRAMS + 2 * SEGMENTS
    pair.close()


class Refusing:
    """A socket whose kernel or NIC rejects segmentation offload."""

    def __init__(self, sock: socket.socket, number: int) -> None:
        self._sock, self._number = sock, number
        self.asked = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sock, name)

    def fileno(self) -> int:
        return self._sock.fileno()

    def sendmsg(
        self, buffers: Iterable[bytes], ancillary: Iterable[Any] = (), flags: int = 0, address: Any = None
    ) -> int:
        parts, beside = list(buffers), list(ancillary)
        if any(kind == 103 for _, kind, _ in beside):
            self.asked += 1
            raise OSError(self._number, "refused")
        return self._sock.sendmsg(parts, beside, flags, address)


@pytest.mark.needs("linux")
@pytest.mark.parametrize(
    ("number", "asked"),
    [(errno.EIO, 1), (errno.ENOPROTOOPT, 1), (errno.EINVAL, 8), (errno.EAGAIN, 20)],
    ids=["card", "kernel", "again-and-again", "full"],
)
async def test_refused_segments_are_sent_individually(number: int, asked: int) -> None:
    pair = Pair("127.0.0.1")
    pair.sender._segmentation.sends = True
    refusing = pair.sender._sock = Refusing(pair.sender._sock, number)  # type: ignore[assignment]
    await pair.receiver.start()
    for _ in range(20):
        await pair.carry(1200, 1200, 700)
    assert refusing.asked == asked
    pair.sender.rerouted()
    assert pair.sender._segmentation.sends is pair.sender._segmentation._has_segments
    pair.receiver.close()
    pair.sender._sock.close()


async def test_a_rejected_mtu_probe_loses_no_other_datagram_and_leaves_gso_on() -> None:
    with open_socket("127.0.0.1", 0) as plain:
        sender = DatagramSocket(plain, lambda batch: None)
        sender._send_burst = lambda burst: pytest.fail("a probe was sent in a burst")
        sender.send_all(of_sizes(9000, 1200, address=plain.getsockname()))
        sender.send_all(of_sizes(65_530, 1100, address=plain.getsockname()))
        plain.settimeout(5)
        assert [len(plain.recv(65_535)) for _ in range(3)] == [9000, 1200, 1100]


def test_dials_to_unreachable_addresses_leave_gso_on() -> None:
    with open_socket("127.0.0.1", 0) as plain:
        state = DatagramSocket(plain, lambda batch: None)._segmentation
        for _ in range(100):
            state.failed(errno.ENETUNREACH)
        assert state.sends is state._has_segments


async def test_a_kernel_without_either_option(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(datagram_socket, "_UDP_SEGMENT", 10_103)
    monkeypatch.setattr(datagram_socket, "_UDP_GRO", 10_104)
    async with station(CAROL) as carol, station(ALICE) as alice:
        for here in (carol, alice):
            assert not here.endpoint._socket._segmentation.sends
            assert not here.endpoint._socket._segmentation.receives
        await bulk(alice, carol)


@pytest.mark.parametrize(("sends", "receives"), [(True, True), (True, False), (False, True), (False, False)])
async def test_a_bulk_stream_arrives_with_any_offload_combination(
    sends: bool, receives: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not receives:
        monkeypatch.setattr(Segmentation, "listen", lambda self, sock: None)
    async with station(CAROL) as carol, station(ALICE) as alice:
        if not sends:
            alice.endpoint._socket._segmentation.sends = False
        await bulk(alice, carol)


async def bulk(alice: Station, carol: Station) -> None:
    """Transfer a stream of many datagrams in one direction."""
    link = await alice.endpoint.dial("127.0.0.1", carol.endpoint.port)
    theirs = await carol.first()
    link.send_events(bytes(range(256)) * 4096)
    await carol.until(lambda: len(theirs.events) == 1 << 20)
    assert bytes(theirs.events) == bytes(range(256)) * 4096
    async with asyncio.timeout(PATIENCE_S):
        await link.drained(0)


def test_the_segment_size_is_that_of_the_first_datagram() -> None:
    assert segment_size(of_sizes(1200, 1200, 5)) == (17, 103, struct.pack("=H", 1200))
