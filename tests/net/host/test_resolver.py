"""A hung name lookup delays only the callers that need that name (protocol §11)."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from support.command import run_code
from support.quic import ALICE, CAROL, station

from meshnode.errors import TransportError
from meshnode.limits import ADDRESSES_PER_SITE
from meshnode.net.host.resolver import HostResolver

THREADS = 40  # more than an event loop's default executor has


class Resolver:
    """A resolver that answers on the test's command."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.answers = threading.Event()

    def look_up(self, host: str, port: int, **_: Any) -> list[Any]:
        self.asked.append(host)
        assert self.answers.wait(10)
        return [(socket.AF_INET, socket.SOCK_DGRAM, 17, "", (f"127.0.0.{last}", port)) for last in range(1, 100)]


@pytest.fixture
def resolver() -> Iterator[Resolver]:
    made = Resolver()
    yield made
    made.answers.set()


async def test_hung_lookups_do_not_block_ip_dials_or_other_threads(resolver: Resolver) -> None:
    async with station(ALICE) as alice, station(CAROL) as carol:
        alice.endpoint._resolver = HostResolver(resolver.look_up)
        hanging = [asyncio.ensure_future(alice.endpoint.dial(f"nas-{number}", 4747)) for number in range(THREADS)]
        await asyncio.sleep(0)
        async with asyncio.timeout(60):
            assert (await alice.endpoint.dial("127.0.0.1", carol.endpoint.port)).site == CAROL.site
            assert await asyncio.to_thread(lambda: "the store's readers") == "the store's readers"
        for dial in hanging:
            dial.cancel()
        await asyncio.gather(*hanging, return_exceptions=True)


async def test_a_lookup_times_out_and_is_shared(resolver: Resolver) -> None:
    names = HostResolver(resolver.look_up)
    for _ in range(3):
        with pytest.raises(TransportError, match=r"nas:4747: the name was not resolved within 0\.01 s"):
            await names.resolve("nas", 4747, 0.01)
    assert resolver.asked == ["nas"]
    resolver.answers.set()
    assert len(await names.resolve("nas", 4747, 5)) == ADDRESSES_PER_SITE
    assert names._pending == {}


async def test_a_dead_address_delays_a_dial_only_briefly() -> None:
    """For example, a stale AAAA record sorts first. Sequential dials would spend half the timeout on it."""

    def two(host: str, port: int, **_: Any) -> list[Any]:
        return [(socket.AF_INET, socket.SOCK_DGRAM, 17, "", (at, port)) for at in ("127.0.0.99", "127.0.0.1")]

    async with station(ALICE) as alice, station(CAROL) as carol:
        alice.endpoint._resolver = HostResolver(two)
        proven: list[bool] = []
        async with asyncio.timeout(3):
            link = await alice.endpoint.dial("nas", carol.endpoint.port, on_proven=lambda: proven.append(True))
        assert link.site == CAROL.site
        assert proven == [True]
        assert len(alice.endpoint._connections) == 1
        with pytest.raises(TransportError, match=r"127\.0\.0\.(1|99):9: no answer within"):
            await alice.endpoint.dial("nas", 9, timeout=0.5)


async def test_an_invalid_name_raises_transport_error() -> None:
    with pytest.raises(TransportError, match="unknown host name"):
        await HostResolver().resolve("a..b", 4747, 5)


async def test_a_hung_lookup_does_not_delay_exit() -> None:
    code = """
import asyncio, threading
from meshnode.errors import TransportError
from meshnode.net.host.resolver import HostResolver

try:
    asyncio.run(HostResolver(lambda *_, **__: threading.Event().wait()).resolve("nas", 4747, 0.01))
except TransportError as error:
    print(error)
"""
    ended = await run_code(code)
    assert (ended.code, ended.out, ended.err) == (0, "nas:4747: the name was not resolved within 0.01 s\n", "")
