"""Discovery with a fake responder: retries, status, floods and network changes (protocol §11)."""

import asyncio
import contextlib
import errno
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import replace
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from itertools import islice
from random import Random
from types import SimpleNamespace
from typing import cast

import pytest
from support.announcer import MESH_ID, service_of, site_key
from support.spoofer import forged_announcements
from support.waiting import eventually
from zeroconf import DNSIncoming, NonUniqueNameException
from zeroconf.asyncio import AsyncServiceInfo, AsyncZeroconf

from meshnode.errors import UsageError
from meshnode.limits import MULTICAST_INTERFACES, REFUSED_ANNOUNCEMENTS, RESOLVES_AT_ONCE, SEEN_SITES
from meshnode.net.host import socket_errors
from meshnode.net.host.adapters import local_interfaces
from meshnode.net.host.interfaces import Interface, Rules, Selection, select
from meshnode.net.host.wifi_guard import WifiGuard
from meshnode.net.host.wifi_policy import Network, Wifi, WifiPolicy
from meshnode.net.mdns import multicast
from meshnode.net.mdns.announcement import AnnouncementStatus, attestation_opener
from meshnode.net.mdns.announcement_cache import DiscoveredSite
from meshnode.net.mdns.discovery import MULTICAST_BLOCKED, ONLY_LOOPBACK, Discovery, DiscoveryState, DiscoveryTiming
from meshnode.net.mdns.multicast import Paths, multicast_paths
from meshnode.net.mdns.responder import (
    SERVICE_TYPE,
    AnnouncedService,
    ResolvedInstance,
    Responder,
)

LIMIT_S = 5.0
(LOOPBACK,) = (one for one in local_interfaces() if one.loopback)
QUICK = DiscoveryTiming(rescan_s=0.005, self_check_s=0.02, sweep_s=0.01, browse_s=0.0, retry_s=0.005, retry_cap_s=0.02)
OWN_INSTANCE = "own._meshnode._udp.local."


class Wire:
    """State shared by the fake responders of one discovery instance."""

    def __init__(self) -> None:
        self.log: list[str] = []
        self.broken: list[Exception] = []  # each new responder raises the next one
        self.announced = False
        self.echo = True  # whether announcements loop back and queries are answered
        self.known: dict[str, ResolvedInstance] = {}
        self.silent = asyncio.Event()  # when set, queries get no answer
        self.asking = 0
        self.read = 0  # number of instances whose addresses were read
        self.live: FakeResponder | None = None

    def make(self, paths: Paths, on_instance: Callable[[str, bool], None], ttl_s: int) -> Responder:
        if self.broken:
            raise self.broken.pop(0)
        self.live = FakeResponder(self, on_instance)
        return cast(Responder, self.live)


class FakeResponder:
    def __init__(self, wire: Wire, on_instance: Callable[[str, bool], None]) -> None:
        self._wire = wire
        self.on_instance = on_instance
        self.own_instance = OWN_INSTANCE
        self.is_reset, self.denial = False, ""

    async def browse(self) -> None:
        self._wire.log.append("browse")
        if self._wire.echo and self._wire.announced:
            self.on_instance(OWN_INSTANCE, False)

    async def announce(self, service: AnnouncedService, addresses: tuple[str, ...]) -> None:
        self._wire.log.append(f"announce {service.port} {','.join(addresses)}")
        self._wire.announced = True
        if self._wire.echo:
            self.on_instance(OWN_INSTANCE, False)

    async def change(self, service: AnnouncedService, addresses: tuple[str, ...]) -> None:
        self._wire.log.append(f"change {service.port} {','.join(addresses)}")

    def cached_summary(self, instance: str) -> ResolvedInstance | None:
        known = self._wire.known.get(instance)
        return None if known is None else replace(known, hosts=())

    def cached(self, instance: str) -> ResolvedInstance | None:
        self._wire.read += 1
        return self._wire.known.get(instance)

    def forget(self, instance: str) -> None:
        self._wire.known.pop(instance, None)

    async def resolve(self, instance: str, timeout_s: float) -> ResolvedInstance | None:
        self._wire.asking += 1
        await self._wire.silent.wait()
        return None

    async def close(self, *, goodbye: bool = True) -> None:
        self._wire.log.append("close" if goodbye else "close without a goodbye")


class Rig:
    def __init__(self, pace: DiscoveryTiming, service: AnnouncedService | None) -> None:
        self.wire = Wire()
        self.interfaces: tuple[Interface, ...] = (LOOPBACK,)
        self.rules = Rules()
        self.joined: dict[str, Network] = {}
        self.guard = WifiGuard(WifiPolicy(), now=lambda: 0.0, read=self.read)
        self.scans = 0
        self.networks = asyncio.Event()
        self.sightings: asyncio.Queue[DiscoveredSite] = asyncio.Queue()
        self.gone: asyncio.Queue[bytes] = asyncio.Queue()
        self.notices: asyncio.Queue[tuple[str, str]] = asyncio.Queue()
        keys = {site_key(2).site: site_key(2).public_key}
        self.discovery = Discovery(
            service,
            open_attestation=attestation_opener(MESH_ID, keys.get),
            on_sighting=self.sightings.put_nowait,
            on_gone=self.gone.put_nowait,
            on_notice=lambda kind, site, text: self.notices.put_nowait((kind, text)),
            random=lambda: 1.0,
            on_network=self.networks.set,
            on_over=lambda kind: self.notices.put_nowait((kind, "")),
            scan=self.scan,
            guard=self.guard,
            responder=self.wire.make,
            pace=pace,
        )

    def hear(self, instance: str, gone: bool = False) -> None:
        assert self.wire.live is not None
        self.wire.live.on_instance(instance, gone)

    async def until(self, true: Callable[[], bool]) -> None:
        while not true():  # noqa: ASYNC110 - polls what has no event of its own; `running` sets the deadline
            await asyncio.sleep(0.001)

    async def rounds(self, count: int) -> None:
        """Wait for the given number of further interface scans."""
        wanted = self.scans + count
        await self.until(lambda: self.scans >= wanted)

    async def read(self, names: Iterable[str]) -> dict[str, Network]:
        return {name: self.joined[name] for name in names}

    def scan(self) -> Selection:
        self.scans += 1
        return select(self.interfaces, self.rules)


@contextlib.asynccontextmanager
async def running(pace: DiscoveryTiming = QUICK, *, announces: bool = True) -> AsyncIterator[Rig]:
    rig = Rig(pace, service_of({"who": 1}) if announces else None)
    rig.discovery.start()
    try:
        async with asyncio.timeout(LIMIT_S):
            yield rig
    finally:
        await rig.discovery.stop()


def resolved(who: int, instance: str, **options: object) -> ResolvedInstance:
    service = service_of({"who": who, **options})
    properties: dict[bytes, bytes | None] = {
        b"v": b"1",
        b"tag": service.tag.hex().encode(),
        b"site": service.site.hex().encode(),
        b"att": service.attestation,
    }
    return ResolvedInstance(instance, service.port, ("10.0.0.1",), properties)


async def test_a_responder_whose_socket_was_reset_is_replaced():
    async with running() as rig:
        await rig.until(lambda: rig.wire.announced)
        first, first.is_reset = rig.wire.live, True
        await rig.until(lambda: rig.wire.live is not first)
        assert "close" in rig.wire.log


async def test_a_denial_by_the_system_is_not_blamed_on_a_firewall():
    async with running() as rig:
        rig.wire.echo = False
        await rig.until(lambda: rig.wire.announced)
        rig.wire.live.denial = "denied by macOS"
        await rig.until(lambda: "denied by macOS" in rig.discovery.isolation_reason)
        assert "firewall" not in rig.discovery.isolation_reason


async def test_the_responder_learns_of_the_errors_of_its_sockets(monkeypatch):
    monkeypatch.setattr(socket_errors, "sys", SimpleNamespace(platform="darwin"))
    responder = Responder(multicast_paths(select([LOOPBACK])), lambda name, gone: None, 120)
    try:
        await responder.browse()
        protocol = responder._zeroconf.zeroconf.engine.senders[0].transport.get_protocol()
        protocol.error_received(OSError(errno.EHOSTUNREACH, "No route to host"))
        assert ("Local Network" in responder.denial, responder.is_reset) == (True, False)
        protocol.error_received(ConnectionResetError())
        assert responder.is_reset
    finally:
        await responder.close()


@pytest.mark.parametrize(
    ("system", "addresses", "hosts"),
    [
        ("linux", ("10.0.0.1/24", "fe80::1/64"), ("10.0.0.1", "fe80::1")),
        ("darwin", ("10.0.0.1/24", "fe80::1/64"), ("10.0.0.1",)),  # a dual-stack socket would lose IPv4
        ("darwin", ("fe80::1/64",), ("fe80::1",)),
    ],
)
def test_macos_does_not_multicast_on_a_dual_stack_socket_if_it_has_ipv4(system, addresses, hosts, monkeypatch):
    monkeypatch.setattr(multicast, "sys", SimpleNamespace(platform=system))
    monkeypatch.setattr(multicast, "_try_group", lambda host, index: None)
    monkeypatch.setattr(multicast, "_try_port", lambda dual_stack: None)
    assert multicast_paths(select([Interface("en0", 4, tuple(map(ip_interface, addresses)))])).hosts == hosts


async def test_every_failure_is_reported_and_retried() -> None:
    async with running() as rig:
        rig.wire.broken = [OSError(19, "No such device"), RuntimeError("odd"), OSError(98, "Address in use")]
        reasons = [(await rig.notices.get())[1] for _ in range(3)]
        assert reasons == ["[Errno 19] No such device", "RuntimeError: odd", "[Errno 98] Address in use"]
        await rig.until(lambda: rig.discovery.state.working)


async def test_a_repeated_problem_is_reported_once() -> None:
    async with running() as rig:
        rig.wire.broken = [OSError(98, "Address in use") for _ in range(5)]
        await rig.until(lambda: rig.discovery.state.working)
        assert [text for kind, text in rig.notices._queue] == ["[Errno 98] Address in use", ONLY_LOOPBACK]  # type: ignore[attr-defined]


async def test_a_missing_own_announcement_is_reported_until_it_arrives() -> None:
    async with running() as rig:
        rig.wire.echo = False
        await rig.until(lambda: rig.discovery.state == DiscoveryState(True, MULTICAST_BLOCKED))
        rig.wire.echo = True
        await rig.until(lambda: rig.discovery.state == DiscoveryState(True, ONLY_LOOPBACK))


async def test_multicast_blocked_later_is_reported_and_retried() -> None:
    async with running(replace(QUICK, requery_s=0.05)) as rig:
        await rig.until(lambda: rig.wire.log.count("browse") > 1)
        assert rig.discovery.state == DiscoveryState(True, ONLY_LOOPBACK)
        rig.wire.echo = False
        await rig.until(lambda: rig.discovery.state == DiscoveryState(True, MULTICAST_BLOCKED))
        asked = len(rig.wire.log)
        rig.discovery._timing = QUICK  # the next query would otherwise be minutes away
        await rig.until(lambda: len(rig.wire.log) > asked + 2)
        rig.wire.echo = True
        await rig.until(lambda: rig.discovery.state == DiscoveryState(True, ONLY_LOOPBACK))


async def test_missing_interfaces_are_reported_and_new_ones_are_used() -> None:
    async with running() as rig:
        rig.interfaces = ()
        assert await rig.notices.get() == ("discovery", "no network interface has an address")
        rig.interfaces = (LOOPBACK,)
        await rig.until(lambda: rig.discovery.state.working)


@pytest.mark.needs("127.0.0.2")
async def test_a_new_address_is_announced_without_a_goodbye() -> None:
    async with running() as rig:
        await rig.until(lambda: len(rig.wire.log) >= 2)
        address = IPv4Interface("127.0.0.2/8")
        rig.interfaces = (Interface(LOOPBACK.name, LOOPBACK.index, (*LOOPBACK.addresses, address)),)
        await rig.until(lambda: any(line.startswith("change") for line in rig.wire.log))
        assert "close" not in rig.wire.log
        assert rig.networks.is_set()


async def test_another_port_is_announced_at_once() -> None:
    async with running(DiscoveryTiming(rescan_s=LIMIT_S * 2)) as rig:
        await rig.until(lambda: rig.discovery.state.working)
        rig.discovery.update(service_of({"who": 1, "port": 5000}))
        await rig.until(lambda: rig.wire.log[-1].startswith("change 5000"))


async def test_refresh_queries_are_rate_limited() -> None:
    async with running(DiscoveryTiming(rescan_s=0.005, browse_s=LIMIT_S * 2)) as rig:
        await rig.until(lambda: rig.discovery.state.working)
        rig.discovery.refresh()
        await rig.rounds(5)
        assert rig.wire.log.count("browse") == 1
    async with running(DiscoveryTiming(rescan_s=LIMIT_S * 2, browse_s=0.0)) as rig:
        await rig.until(lambda: rig.discovery.state.working)
        rig.discovery.refresh()
        await rig.until(lambda: rig.wire.log.count("browse") == 2)


async def test_the_network_is_queried_periodically() -> None:
    async with running(DiscoveryTiming(rescan_s=0.005, browse_s=LIMIT_S, requery_s=0.01)) as rig:
        await rig.until(lambda: rig.wire.log.count("browse") >= 3)


async def test_arrivals_and_departures_are_reported() -> None:
    async with running() as rig:
        await rig.until(lambda: rig.discovery.state.working)
        rig.wire.known["x"] = resolved(2, "x")
        rig.hear("x")
        assert (await rig.sightings.get()).verified
        rig.hear("x", gone=True)
        assert await rig.gone.get() == site_key(2).site


async def test_all_announcements_including_own_are_listed_with_status() -> None:
    async with running() as rig:
        await rig.until(lambda: rig.discovery.state.working)
        rig.wire.known["x"] = ResolvedInstance("x", 4747, ("10.0.0.1",), {})
        rig.hear("x")
        own, odd = rig.discovery.seen()
        assert (own.instance, own.standing, own.site) == (OWN_INSTANCE, AnnouncementStatus.OWN, site_key(1).site)
        assert (odd.instance, odd.standing, odd.addresses) == ("x", AnnouncementStatus.MALFORMED, ("10.0.0.1",))


async def test_an_expired_unanswered_record_is_dropped() -> None:
    async with running() as rig:
        await rig.until(lambda: rig.discovery.state.working)
        rig.wire.known["x"] = resolved(2, "x")
        rig.hear("x")
        await rig.sightings.get()
        del rig.wire.known["x"]
        rig.wire.silent.set()
        assert await rig.gone.get() == site_key(2).site


async def test_a_flood_of_names_is_bounded_and_one_notice() -> None:
    async with running() as rig:
        await rig.until(lambda: rig.discovery.state.working)
        while not rig.notices.empty():
            rig.notices.get_nowait()
        for number in range(1000):
            rig.hear(f"flood {number}")
        await rig.until(lambda: rig.wire.asking == RESOLVES_AT_ONCE)
        await rig.rounds(5)
        assert rig.wire.asking == RESOLVES_AT_ONCE
        for number in range(1000):
            rig.wire.known[f"lie {number}"] = resolved(2, f"lie {number}", attested_port=1)
            rig.hear(f"lie {number}")
        kind, text = rig.notices.get_nowait()
        assert kind == "announcement-ignored"
        assert "attested port" in text
        assert rig.notices.empty()
        assert rig.sightings.empty()
        # All instances without a TXT record were looked up, but only the listed ones among the rest.
        assert (rig.wire.read, len(rig.wire.known)) == (1000 + REFUSED_ANNOUNCEMENTS, REFUSED_ANNOUNCEMENTS)


async def test_excess_non_members_are_neither_read_nor_cached() -> None:
    async with running() as rig:
        await rig.until(lambda: rig.discovery.state.working)
        for number in range(SEEN_SITES + 100):
            rig.wire.known[f"s{number}"] = resolved(1000 + number, f"s{number}")
            rig.hear(f"s{number}")
        assert rig.wire.read == len(rig.wire.known) == len(rig.discovery.sightings()) == SEEN_SITES
        rig.wire.known["member"] = resolved(2, "member")
        rig.hear("member")
        await rig.until(lambda: any(one.verified for one in rig.discovery.sightings()))


@pytest.mark.slow
async def test_zeroconf_retains_no_records_from_a_flood() -> None:
    """Cached records would be sent with every query and scanned by every new browser."""
    made: list[Responder] = []
    discovery = Discovery(
        None,
        open_attestation=attestation_opener(MESH_ID, {}.get),
        on_sighting=lambda sighting: None,
        on_gone=lambda site: None,
        on_notice=lambda kind, site, text: None,
        random=lambda: 1.0,
        scan=lambda: Selection((LOOPBACK,)),
        responder=lambda *how: made.append(Responder(*how)) or made[-1],  # type: ignore[func-returns-value]
        pace=DiscoveryTiming(sweep_s=LIMIT_S * 2),
    )
    discovery.start()
    try:
        async with asyncio.timeout(LIMIT_S):
            await eventually(lambda: discovery.state.working)
            library = made[0]._zeroconf.zeroconf
            await library.async_wait_for_start()
        before = len(library.cache.names())
        told = {"address": "127.0.0.1", "mesh_tag": "00" * 8, "site": "00" * 16, "label": "x", "attestation": "00"}
        for data in islice(forged_announcements(told, Random(1)), 1000):
            library.record_manager.async_updates_from_response(DNSIncoming(data))
        kept = discovery.seen()
        assert len(kept) > SEEN_SITES
        # Each visible instance keeps its own name and its host's. The flood's one member is announced twice.
        assert len(library.cache.names()) - before <= 2 * (len(kept) + 2)
        pointers = library.cache.entries_with_name(SERVICE_TYPE)
        assert len(pointers) - len(kept) <= RESOLVES_AT_ONCE
    finally:
        await discovery.stop()


async def test_without_an_announcement_it_only_browses() -> None:
    async with running(announces=False) as rig:
        await rig.until(lambda: rig.discovery.state.working)
        await rig.rounds(10)
        assert set(rig.wire.log) == {"browse"}
        assert rig.discovery.state.reason == ONLY_LOOPBACK


async def test_stop_sends_a_goodbye_and_is_idempotent() -> None:
    async with running() as rig:
        await rig.until(lambda: rig.discovery.state.working)
        await rig.discovery.stop()
        assert rig.wire.log[-1] == "close"
        await rig.discovery.stop()


def test_interfaces_that_cannot_multicast_are_named_with_the_reason() -> None:
    nowhere = Interface("ghost0", 9999, LOOPBACK.addresses[:0])
    paths = multicast_paths(Selection((LOOPBACK, nowhere)))
    assert paths.hosts == ("127.0.0.1",)
    assert not paths.beyond_loopback
    assert paths.refused == ("ghost0: it has neither an IPv4 nor an IPv6 link-local address",)


def test_loopback_is_used_if_no_other_interface_can_multicast() -> None:
    nowhere = Interface("ghost0", 9999, LOOPBACK.addresses[:0])
    paths = multicast_paths(Selection((nowhere,), spare=(LOOPBACK,)))
    assert (paths.hosts, paths.beyond_loopback) == (("127.0.0.1",), False)
    assert paths.refused == ("ghost0: it has neither an IPv4 nor an IPv6 link-local address",)


async def test_rules_excluding_all_interfaces_are_reported_until_changed() -> None:
    async with running() as rig:
        rig.rules = Rules(deny=("lo",))
        text = "every network interface is skipped: lo: listed in `deny_interfaces`"
        assert await rig.notices.get() == ("discovery", text)
        rig.rules = Rules()
        await rig.until(lambda: rig.discovery.state.working)


async def test_a_skipped_interface_does_not_affect_the_announcement() -> None:
    async with running() as rig:
        await rig.until(lambda: rig.discovery.state.working)
        container = Interface("veth1", 9, (IPv6Interface("fe80::9/64"),))
        rig.interfaces = (LOOPBACK, container)
        await rig.rounds(3)
        assert [line.split()[0] for line in rig.wire.log] == ["browse", "announce"]
        assert not rig.networks.is_set()
        assert [name for name, _ in rig.discovery.selection.skipped] == ["veth1"]
        vpn = Interface("wg0", 10, (IPv4Interface("10.8.0.2/24"),))
        rig.interfaces = (LOOPBACK, container, vpn)  # the reachable addresses may have changed
        await rig.networks.wait()
        assert "10.8.0.2" not in "".join(rig.wire.log)


# An interface that tests can multicast on, but that is not treated as loopback-only.
WLAN = Interface("wlan0", LOOPBACK.index, (IPv4Interface("127.0.0.3/8"), IPv4Interface("10.1.1.1/24")))
CAREFUL = WifiPolicy(announce_on_untrusted_wifi=False, trusted_ssids=frozenset({b"Home"}))
QUIET = 'disabled on wlan0: connected to "Cafe", which is not in `trusted_ssids`'


@pytest.mark.needs("127.0.0.2")
async def test_an_untrusted_network_disables_discovery_without_a_notice() -> None:
    async with running() as rig:
        rig.interfaces, rig.joined = (LOOPBACK, WLAN), {"wlan0": Wifi(b"Cafe")}
        rig.guard.follow(CAREFUL)
        await rig.until(lambda: rig.discovery.state == DiscoveryState(True, QUIET))
        assert rig.discovery.selection.skipped == (("wlan0", QUIET.partition(": ")[2]),)
        assert "10.1.1.1" not in "".join(rig.wire.log)
        rig.joined = {"wlan0": Wifi(b"Hotel")}
        rig.guard.follow(CAREFUL)
        await rig.until(lambda: rig.discovery.state == DiscoveryState(True, QUIET.replace("Cafe", "Hotel")))
        rig.wire.echo = False
        rig.joined = {"wlan0": Wifi(b"Home")}
        rig.guard.follow(CAREFUL)
        await rig.until(lambda: rig.wire.log[-1:] == ["announce 4747 10.1.1.1"])
        await rig.until(lambda: rig.discovery.state == DiscoveryState(True, MULTICAST_BLOCKED))
        assert not [text for kind, text in rig.notices._queue if "disabled on" in text]  # type: ignore[attr-defined]


@pytest.mark.needs("127.0.0.2")
@pytest.mark.parametrize("moved", [False, True])
async def test_goodbye_is_sent_when_trust_ends_but_not_on_a_new_network(moved: bool) -> None:
    async with running(DiscoveryTiming(rescan_s=LIMIT_S * 2)) as rig:
        await rig.until(lambda: rig.discovery.state.working)
        rig.interfaces, rig.joined = (LOOPBACK, WLAN), {"wlan0": Wifi(b"Home")}
        rig.guard.follow(CAREFUL)
        rig.discovery.rescan()
        await rig.until(lambda: rig.wire.log[-1:] == ["announce 4747 10.1.1.1"])
        del rig.wire.log[:]
        rig.joined = {"wlan0": Wifi(b"Cafe" if moved else b"Home")}
        rig.guard.follow(CAREFUL if moved else WifiPolicy(announce_on_untrusted_wifi=False))
        rig.discovery.rescan()
        await rig.until(lambda: len(rig.wire.log) == 3)
        assert rig.wire.log[0] == ("close without a goodbye" if moved else "close")


@pytest.mark.needs("127.0.0.2")
async def test_a_move_that_changes_no_address_is_noticed_before_the_next_scan(monkeypatch) -> None:
    monkeypatch.setattr("meshnode.net.mdns.discovery.WIFI_POLL_S", 0.005)
    async with running(DiscoveryTiming(rescan_s=LIMIT_S * 2)) as rig:
        rig.interfaces, rig.joined = (LOOPBACK, WLAN), {"wlan0": Wifi(b"Home")}
        rig.guard.follow(CAREFUL)
        rig.discovery.rescan()
        await rig.until(lambda: rig.wire.log[-1:] == ["announce 4747 10.1.1.1"])
        rig.joined = {"wlan0": Wifi(b"Cafe")}
        rig.guard.forget()  # the rig's clock stands still
        await rig.until(lambda: "close without a goodbye" in rig.wire.log)


@pytest.mark.needs("127.0.0.2")
async def test_a_fully_blocked_node_rescans_soon() -> None:
    async with running(DiscoveryTiming(rescan_s=0.005, retry_s=LIMIT_S * 2)) as rig:
        rig.interfaces, rig.joined = (WLAN,), {"wlan0": Wifi(b"Cafe")}
        rig.guard.follow(CAREFUL)
        once = f"{QUIET}; every network interface is skipped: wlan0"
        await rig.until(lambda: rig.discovery.state.reason == once)
        rig.joined = {"wlan0": Wifi(b"Home")}
        rig.guard.follow(CAREFUL)
        await rig.until(lambda: rig.wire.log[-1:] == ["announce 4747 10.1.1.1"])


def test_the_number_of_multicast_interfaces_is_bounded() -> None:
    many = tuple(Interface(f"lo:{number}", LOOPBACK.index, LOOPBACK.addresses) for number in range(40))
    assert len(multicast_paths(Selection(many)).hosts) == MULTICAST_INTERFACES


async def test_a_neighbour_that_disputes_every_name_does_not_silence_us(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[dict[str, bool]] = []

    async def register(self: AsyncZeroconf, info: AsyncServiceInfo, **how: bool) -> asyncio.Future[None]:
        calls.append(how)
        if how.get("allow_name_change"):
            raise NonUniqueNameException
        sent: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        sent.set_result(None)
        return sent

    monkeypatch.setattr(AsyncZeroconf, "async_register_service", register)
    responder = Responder(multicast_paths(Selection((LOOPBACK,))), lambda name, gone: None, 120)
    try:
        await responder.announce(service_of({"who": 1}), ("127.0.0.1",))
    finally:
        await responder.close()
    assert calls == [{"allow_name_change": True}, {"cooperating_responders": True}]
    assert responder.own_instance == "meshnode-27411066._meshnode._udp.local."


async def test_an_attestation_too_large_for_a_txt_record_is_refused() -> None:
    responder = Responder(multicast_paths(Selection((LOOPBACK,))), lambda name, gone: None, 120)
    try:
        service = service_of({"who": 1})
        huge = AnnouncedService(service.name, service.site, service.tag, service.port, bytes(252))
        with pytest.raises(UsageError, match="TXT"):
            await responder.announce(huge, ("127.0.0.1",))
    finally:
        await responder.close()


@pytest.mark.needs("127.0.0.2")
async def test_a_cleared_problem_ends_its_notice() -> None:
    async with running() as rig:
        rig.rules = Rules(deny=("lo",))
        while (await rig.notices.get())[1] != "every network interface is skipped: lo: listed in `deny_interfaces`":
            pass
        rig.interfaces, rig.rules = (LOOPBACK, WLAN), Rules()
        while await rig.notices.get() != ("discovery", ""):
            pass
        assert rig.discovery.state == DiscoveryState(True, "")


async def test_the_state_names_a_pending_system_command(monkeypatch: pytest.MonkeyPatch) -> None:
    async def hang(names: Iterable[str]) -> dict[str, Network]:
        return await asyncio.Future()

    async with running() as rig:
        monkeypatch.setattr(rig.guard, "_read", hang)
        rig.interfaces = (LOOPBACK, WLAN)
        rig.guard.follow(CAREFUL)
        await rig.until(lambda: rig.discovery.state == DiscoveryState(False, f"waiting for {rig.guard.tool}"))
        assert (rig.discovery.isolation_reason, rig.discovery.listening) == (
            f"waiting for {rig.guard.tool}",
            frozenset(),
        )
