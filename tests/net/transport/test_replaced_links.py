"""Both sides replace a dead link within 3 s, in every role and over thousands of timings (protocol §7.5).

The production link registry runs on both sides in virtual time, over simulated links.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from support.virtual_time import run_virtually

from meshnode.errors import CloseCode
from meshnode.net.transport.config import EndpointConfig
from meshnode.net.transport.interface import Route
from meshnode.net.transport.link_registry import LinkRegistry
from meshnode.net.transport.notice_throttle import NoticeThrottle

SITES = (b"\x01" * 16, b"\x02" * 16)
REPLACED_S = 3.0
RUNS = 200  # per case
LONG_S = 15.0  # long enough to resolve any pair of duplicates


def now() -> float:
    return asyncio.get_running_loop().time()


@dataclass
class Path:
    """State shared by both ends of a connection: its latency and the time at which it fails."""

    delay_s: float
    dies_at: float = float("inf")
    ends: list[SimLink] = field(default_factory=list)
    closed: bool = False  # closed by one end; the other finds out later, if at all

    def end(self) -> None:
        for link in self.ends:
            link.end()

    def carry(self, arrived: Callable[[], None]) -> None:
        if now() + self.delay_s < self.dies_at:
            asyncio.get_running_loop().call_later(self.delay_s, arrived)


class SimLink:
    """One end of a connection, with only the interface that the registry uses."""

    def __init__(self, host: Host, path: Path, *, opened_by_us: bool, dialed_at: float, start: bytes) -> None:
        self.host, self.path = host, path
        self.site, self.opened_by_us = SITES[1 - host.number], opened_by_us
        self.route = Route.LAN
        self.instance = self.boot = self.reported_boot = start
        self.begun = now()
        self.live = self.closed = False
        self.asked_at: float | None = None
        self.connection: Any = SimpleNamespace(begun=dialed_at, sink=self, close=self.close, ping=self.ping)
        path.ends.append(self)

    @property
    def unanswered_s(self) -> float:
        return 0.0 if self.asked_at is None else now() - self.asked_at

    async def ping(self, seconds: float) -> bool:
        answer = asyncio.get_running_loop().create_future()
        self.asked_at = now() if self.asked_at is None else self.asked_at

        def answered() -> None:
            self.asked_at = None
            if not answer.done():
                answer.set_result(not self.closed)

        self.path.carry(lambda: None if self.path.closed else self.path.carry(answered))
        try:
            async with asyncio.timeout(seconds):
                return bool(await answer)
        except TimeoutError:
            return False

    def close(self, code: CloseCode = CloseCode.DONE, reason: str = "") -> None:
        if not self.closed:
            self.path.closed = True
            self.end()
            self.path.carry(self.path.end)

    def end(self) -> None:
        """Handle a close by either side."""
        if not self.closed:
            self.closed = True
            self.host.registry.ended(self)  # type: ignore[arg-type]

    def ended(self, ending: object) -> None:
        """Notify the node. The connection may linger briefly."""


class Host:
    def __init__(self, number: int) -> None:
        self.number = number
        self.live_at: dict[SimLink, float] = {}
        self.notices: list[str] = []
        board = NoticeThrottle(lambda kind, site, text: self.notices.append(kind), now, 60.0)
        self.registry = LinkRegistry(SITES[number], EndpointConfig(), board, self.took)  # type: ignore[arg-type]

    def took(self, link: SimLink) -> None:
        self.live_at[link] = now()

    @property
    def links(self) -> list[SimLink]:
        return self.registry.live()  # type: ignore[return-value]


@dataclass(frozen=True)
class Case:
    older_by: int  # the host that dialed it
    newer_by: int
    restarted: int | None = None  # the host that has restarted since
    overlapping: bool = False  # the newer was dialed before the older was confirmed


CASES = {
    f"{'small' if older == 0 else 'large'}-then-{'small' if newer == 0 else 'large'}{suffix}": Case(
        older, newer, **more
    )
    for older in (0, 1)
    for newer in (0, 1)
    for suffix, more in (
        ("", {}),
        ("-overlapping", {"overlapping": True}),
        ("-small-restarted", {"restarted": 0}),
        ("-large-restarted", {"restarted": 1}),
    )
    if not (more.get("overlapping") and older != newer)
}


async def link_up(hosts: list[Host], path: Path, by: int, starts: list[bytes], dialed_at: float) -> None:
    """Establish a connection: at once for the acceptor, and after a delay for the dialer unless refused."""

    def up(number: int) -> None:
        start = starts[1 - number]
        link = SimLink(hosts[number], path, opened_by_us=number == by, dialed_at=dialed_at, start=start)
        hosts[number].registry.enter(link)  # type: ignore[arg-type]

    up(1 - by)
    await asyncio.sleep(path.delay_s)
    if not path.closed:
        up(by)


async def play(case: Case, source: random.Random, *, dead: bool) -> tuple[list[Host], Path, Path]:
    """Open two connections in sequence. With `dead`, the older one has failed by the time of the newer."""
    hosts = [Host(0), Host(1)]
    starts = [b"start-0", b"start-1"]
    first, second = (Path(source.uniform(0.0001, 0.25)) for _ in range(2))
    dialed_at = now()
    await link_up(hosts, first, case.older_by, starts, dialed_at)
    older = sorted(first.ends, key=lambda end: end.host.number)
    if case.overlapping:
        first.dies_at = now() if dead else first.dies_at
        dialed_at = older[case.newer_by].begun - source.uniform(0.0, first.delay_s)
    else:
        await asyncio.sleep(source.uniform(0.0, 5.0))
        first.dies_at = now() if dead else first.dies_at
        if source.random() < 0.5:  # a liveness probe caused the new connection
            pings = [asyncio.create_task(end.ping(1.0)) for end in older if source.random() < 0.7]
            await asyncio.sleep(source.uniform(0.0, 2.0))
            del pings
        dialed_at = now()
    if case.restarted is not None:
        number = case.restarted
        hosts[number].registry.stop()
        hosts[number] = Host(number)
        starts[number] = b"start-x"
        if dead:
            older[number].closed = True
    await link_up(hosts, second, case.newer_by, starts, dialed_at)
    await asyncio.sleep(LONG_S)
    return hosts, first, second


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(CASES))
def test_a_dead_link_is_replaced_within_3_s(name: str) -> None:
    async def runs() -> None:
        for seed in range(RUNS):
            hosts, older, newer = await play(CASES[name], random.Random(f"{name} {seed}"), dead=True)
            for number, host in enumerate(hosts):
                assert [link.path for link in host.links] == [newer], f"seed {seed}: host {number}"
                took_s = host.live_at[host.links[0]] - host.links[0].begun
                assert took_s <= REPLACED_S, f"seed {seed}: host {number} took {took_s:.2f} s"
                assert host.notices == [], f"seed {seed}"
            assert not any(end.live for end in older.ends if end.host in hosts)

    run_virtually(runs())


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(name for name in CASES if CASES[name].restarted is None))
def test_both_ends_keep_the_same_one_of_two_responsive_links(name: str) -> None:
    async def runs() -> None:
        for seed in range(RUNS):
            hosts, older, newer = await play(CASES[name], random.Random(f"{name} {seed}"), dead=False)
            assert [[link.path for link in host.links] for host in hosts] in (
                [[older], [older]],
                [[newer], [newer]],
            ), f"seed {seed}"
            if CASES[name].older_by != CASES[name].newer_by:
                assert hosts[0].links[0].opened_by_us, "that of the smaller site"

    run_virtually(runs())


@pytest.mark.parametrize("name", sorted(name for name in CASES if CASES[name].restarted is not None))
def test_two_responsive_boots_of_one_site_are_twins(name: str) -> None:
    async def runs() -> None:
        case = CASES[name]
        assert case.restarted is not None
        for seed in range(RUNS // 10):
            hosts, _, _ = await play(case, random.Random(f"{name} {seed}"), dead=False)
            witness = hosts[1 - case.restarted]
            assert witness.notices == ["twin"], f"seed {seed}"
            assert witness.links == []

    run_virtually(runs())


def test_overdue_acks_shorten_the_ping_timeout() -> None:
    async def run() -> None:
        hosts, older, newer = [Host(0), Host(1)], Path(0.01), Path(0.01)
        await link_up(hosts, older, 0, [b"a", b"b"], now())
        older.dies_at = now()
        (link,) = hosts[1].links
        assert not await link.ping(1.5)
        await link_up(hosts, newer, 1, [b"a", b"b"], now())
        await asyncio.sleep(LONG_S)
        (link,) = hosts[1].links
        assert hosts[1].live_at[link] - link.begun < 0.6

    run_virtually(run())


def test_a_link_survives_acks_delayed_by_a_local_stall() -> None:
    """This process was paused for a while, without the peer knowing."""

    async def run() -> None:
        hosts, older, newer = [Host(0), Host(1)], Path(0.01), Path(0.01)
        await link_up(hosts, older, 0, [b"a", b"b"], now())
        (link,) = hosts[1].links
        link.asked_at = now() - 60.0
        await link_up(hosts, newer, 1, [b"a", b"b"], now())
        await asyncio.sleep(LONG_S)
        assert [[link.path for link in host.links] for host in hosts] == [[older], [older]]

    run_virtually(run())
