"""Links are probed only when their path may have changed (protocol §7.5, §11)."""

import asyncio
from contextlib import closing
from ipaddress import IPv4Interface
from typing import Any, cast
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from support.lan import Lan
from support.quic import PATIENCE_S
from support.virtual_time import run_virtually

from meshnode.limits import LINK_ANSWER_S, LINK_PROBE_S
from meshnode.mesh.discovery.peer_discovery import LivenessProber, announces_new_path
from meshnode.net.host.addresses import Address
from meshnode.net.host.interfaces import Interface
from meshnode.net.host.network_changes import (
    POLL_S,
    SLEPT_S,
    TRUSTED_S,
    InterfaceCache,
    NetlinkMonitor,
    NetworkSnapshot,
    changed,
)
from meshnode.net.transport.link import Link

SITE = b"\x01" * 16
HERE, THERE = Address("10.0.0.1", 4747), Address("fe80::1%3", 4747)
NETWORK = (Interface("eth0", 2, (IPv4Interface("10.0.0.7/24"),)),)
LOOK = NetworkSnapshot(100.0, 5000.0, NETWORK)


@pytest.mark.parametrize(
    ("boot", "addresses", "is_elsewhere"),
    [
        (b"boot-one", [HERE], False),
        (b"boot-two", [HERE], True),
        (b"boot-one", [HERE, THERE], True),
        (b"boot-one", [THERE], True),
    ],
    ids=["the-same", "another-start", "one-more-address", "another-address"],
)
def test_announcements_that_indicate_a_new_path(boot: bytes, addresses: list[Address], is_elsewhere: bool) -> None:
    assert announces_new_path(b"boot-one", "10.0.0.1:4747", boot, addresses) is is_elsewhere
    assert announces_new_path(None, "10.0.0.1:4747", boot, addresses) is (addresses != [HERE])
    assert not announces_new_path(b"boot-one", "[fe80::1%3]:4747", b"boot-one", [THERE])


def test_network_change_detection() -> None:
    later = replace(LOOK, monotonic_s=100.0 + POLL_S, wall_s=5000.0 + POLL_S)
    assert not changed(LOOK, later)
    assert not changed(LOOK, replace(later, monotonic_s=100.0 + POLL_S + SLEPT_S / 2))
    assert not changed(LOOK, replace(later, wall_s=0.0)), "a clock that was set back"
    assert changed(LOOK, replace(later, interfaces=()))
    assert changed(LOOK, replace(later, wall_s=5000.0 + POLL_S + SLEPT_S)), "the machine slept"
    assert changed(LOOK, replace(later, monotonic_s=100.0 + POLL_S + SLEPT_S)), "this process stood still"


def test_interfaces_are_rescanned_only_when_they_may_have_changed() -> None:
    looks: list[int] = []
    now = 0.0

    def look() -> int:
        looks.append(1)
        return len(looks)

    seen = InterfaceCache(look, lambda: now)
    assert [seen.look(), seen.look()] == [1, 2], "nobody tells of changes"
    seen.trusted = True
    assert [seen.look(), seen.look()] == [2, 2]
    seen.forget()
    assert [seen.look(), seen.look()] == [3, 3], "the kernel told of one"
    now = TRUSTED_S
    assert [seen.look(), seen.look()] == [4, 4], "what it told may have been lost"
    seen.trusted = False
    assert seen.look() == 5


def test_a_failed_scan_is_not_cached() -> None:
    answers: list[Exception | str] = [OSError("no file is free"), "eth0"]

    def look() -> str:
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    seen = InterfaceCache(look, lambda: 0.0)
    seen.trusted = True
    with pytest.raises(OSError, match="no file"):
        seen.look()
    assert [seen.look(), seen.look()] == ["eth0", "eth0"]


class FakeLink:
    """A connection that responds immediately or never."""

    def __init__(self, answers: bool) -> None:
        self.answers = answers
        self.closed = False
        self.pings = 0

    async def ping(self, seconds: float) -> bool:
        self.pings += 1
        if not self.answers:
            await asyncio.sleep(seconds)
        return self.answers


class Asked:
    def __init__(self, link: FakeLink | None) -> None:
        self.link = link
        self.said: list[tuple[str, float]] = []
        self.begun = self.now()
        self.doubts = LivenessProber(
            lambda site: cast("Link | None", self.link),
            on_silent=lambda site: self.said.append(("silent", self.now() - self.begun)),
            on_answer=lambda site: self.said.append(("answers", self.now() - self.begun)),
        )

    def now(self) -> float:
        return asyncio.get_running_loop().time()


def test_a_responsive_link_is_probed_at_most_once_a_second() -> None:
    async def run() -> None:
        link = FakeLink(answers=True)
        asked = Asked(link)
        for _ in range(1000):
            asked.doubts.probe(SITE)
            await asyncio.sleep(0.01)
        assert 9 <= link.pings <= 10 / LINK_PROBE_S + 1
        assert asked.said == []
        await asked.doubts.stop()

    run_virtually(run())


def test_silence_and_recovery_are_each_reported_once() -> None:
    async def run() -> None:
        link = FakeLink(answers=False)
        asked = Asked(link)
        asked.doubts.probe(SITE)
        await asyncio.sleep(LINK_ANSWER_S * 3.5)
        link.answers = True
        await asyncio.sleep(LINK_ANSWER_S)
        assert asked.said == [("silent", LINK_ANSWER_S), ("answers", 4 * LINK_ANSWER_S)]
        await asked.doubts.stop()

    run_virtually(run())


@pytest.mark.parametrize("then", ["closed", "replaced", "gone"])
def test_a_closed_link_is_not_probed(then: str) -> None:
    async def run() -> None:
        link = FakeLink(answers=False)
        asked = Asked(link)
        asked.doubts.probe(SITE)
        await asyncio.sleep(LINK_ANSWER_S / 2)
        link.closed = then == "closed"
        asked.link = cast(Any, {"closed": link, "replaced": FakeLink(answers=True), "gone": None}[then])
        await asyncio.sleep(10.0)
        assert asked.said == ([("silent", LINK_ANSWER_S)] if then == "closed" else [])
        assert link.pings == 1
        await asked.doubts.stop()

    run_virtually(run())


@pytest.mark.needs("root", "ip", "tc")
async def test_netlink_reports_an_address_change() -> None:
    with Lan(1) as lan:
        stirred = asyncio.Event()
        with lan.inside(0):
            news = NetlinkMonitor(stirred.set)
        lan.readdress(0, "10.47.0.77/24")
        async with asyncio.timeout(PATIENCE_S):
            await stirred.wait()
        news.close()


async def test_interfaces_are_polled_if_netlink_is_refused(monkeypatch) -> None:
    monkeypatch.setattr("socket.socket.bind", Mock(side_effect=PermissionError))
    with closing(NetlinkMonitor(lambda: None)) as monitor:
        assert not monitor.listening
