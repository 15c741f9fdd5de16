"""Find and dial members, using mDNS, stored addresses and static peers (protocol §11)."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from meshnode.errors import CloseCode, TransportError
from meshnode.home.config import Config, wifi_policy_of
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.home.network_settings import NetworkSettings
from meshnode.limits import LINK_ANSWER_S, LINK_PROBE_S, LINK_SILENT_S
from meshnode.mesh.discovery.dial_plans import Dial, DialPlans
from meshnode.mesh.discovery.dial_state import Attempt, DialAddress
from meshnode.mesh.discovery.snapshot import MDNS_OFF, OFF, DiscoverySnapshot, snapshot_discovery, state_of
from meshnode.model.record import EndpointAttestation, seal_record
from meshnode.model.site import mesh_tag
from meshnode.net.host.addresses import Address
from meshnode.net.host.interfaces import Interface, Selection
from meshnode.net.host.network_changes import (
    POLL_S,
    SETTLE_S,
    SLEPT_S,
    InterfaceCache,
    NetlinkMonitor,
    NetworkSnapshot,
    changed,
)
from meshnode.net.mdns.announcement import attestation_opener
from meshnode.net.mdns.announcement_cache import DiscoveredSite
from meshnode.net.mdns.discovery import DISCOVERY_NOTICE, Discovery
from meshnode.net.mdns.responder import AnnouncedService
from meshnode.net.transport.link import Link
from meshnode.net.transports import Transports
from meshnode.runtime.storage import wall_ms
from meshnode.util.supervisor import BackgroundTasks, Supervisor, report_success
from meshnode.util.tasks import cancel_and_wait

OnNotice = Callable[[str, bytes | None, str], None]


class PeerDiscovery:
    """Connects mDNS, the dialer and liveness probes to the dial plans. An announcement never grants access.

    `_discovery` is the mDNS browser and announcer, and `_service` is our announcement. Both are None while mDNS is off.
    """

    def __init__(
        self,
        settings: NetworkSettings,
        boot: bytes,
        *,
        key_of: Callable[[bytes], bytes | None],
        dial: Dial,
        on_worked: Callable[[bytes, DialAddress], None],
        on_failed: Callable[[Attempt, str], None],
        on_notice: OnNotice,
        on_over: Callable[[str], None] = lambda _kind: None,
        supervisor: Supervisor | None = None,
    ) -> None:
        self._settings = settings
        self._config = settings.config
        self._nearby_port = 0  # the nearby pairing port, or 0
        self._boot = boot
        self._key_of = key_of
        self._on_notice, self._end_notice = on_notice, on_over
        self.plans = DialPlans(settings.key.site, settings.config, dial, on_worked=on_worked, on_failed=on_failed)
        self._supervisor = supervisor or Supervisor()
        self._tasks = BackgroundTasks(self._supervisor)
        self._transports: Transports
        self._prober = LivenessProber(
            lambda site: self._transports.link_to(site),
            on_silent=self.plans.mark_unresponsive,
            on_answer=self.plans.mark_responsive,
        )
        self._discovery: Discovery | None = None
        self._service: AnnouncedService | None = None
        self._guard = make_wifi_guard(settings.config)
        self._interfaces = InterfaceCache(lambda: select_interfaces(self._config), time.monotonic)

    def start(
        self, transports: Transports, members: Iterable[bytes], remembered: Mapping[bytes, Iterable[str]]
    ) -> None:
        self._transports = transports
        self.set_members(members)
        for site, addresses in remembered.items():
            self.plans.set_stored_addresses(site, addresses)
        self.plans.set_static_peers(self._config.peers)
        for dialer in self.plans.dialers:
            self._tasks.start("connecting to other devices", dialer.run)
        self._tasks.start("watching the network", self._watch)
        self._discover()

    async def stop(self) -> None:
        await self._tasks.stop()
        await self._prober.stop()
        if self._discovery is not None:
            await self._discovery.stop()

    @property
    def state(self) -> str:
        return state_of(self._discovery)

    @property
    def selection(self) -> Selection:
        return self._scan() if self._discovery is None else self._discovery.selection

    async def look(self, seconds: float) -> DiscoverySnapshot:
        if self._discovery is not None:
            self._discovery.refresh()
        await asyncio.sleep(seconds)
        if self._discovery is None:
            snapshot = DiscoverySnapshot(OFF, self.selection, isolation_reason=MDNS_OFF)
        else:
            snapshot = snapshot_discovery(self._discovery)
        return replace(snapshot, dialing=self.plans.reasons(), owners=self.plans.owners)

    def announce_nearby(self, port: int) -> None:
        """Announce the nearby pairing port, or withdraw it if `port` is 0 (protocol §10.4)."""
        self._nearby_port = port
        if self._discovery is not None and self._service is not None:
            self._service = replace(self._service, nearby=port)
            self._discovery.update(self._service)

    async def follow(self, config: Config) -> None:
        self._config = config
        self._interfaces.forget()
        self._guard.follow(wifi_policy_of(config))
        self.plans.set_static_peers(self._config.peers)
        self.plans.set_max_links(config.max_links)
        self._transports.authenticator.links.allow(config.max_links)
        discovery = self._discovery
        if discovery is None:
            self._discover()  # starts mDNS only if it is now enabled
        elif config.mdns_enabled:
            discovery.rescan()
        else:
            self._discovery = self._service = None
            await discovery.stop()
            self._end_notice(DISCOVERY_NOTICE)

    # --- membership and link changes

    def set_members(self, sites: Iterable[bytes]) -> None:
        self.plans.set_members(sites)
        if self._discovery is not None:
            # An announcement that could not be verified may be a new member's.
            self._discovery.recheck()

    def unlinked(self, site: bytes, code: CloseCode | None, why: str, *, ours: bool) -> None:
        self.plans.unlinked(site, code, why, ours=ours)
        if self._discovery is not None:
            # The peer may have moved, so ask for its current address.
            self._discovery.refresh()

    # --- discovery

    def _discover(self) -> None:
        if self._config.mdns_enabled and self._transports.quic is not None:
            self._discovery = self._build_discovery(self._transports.port)
            self._discovery.start()
        else:  # an earlier run may have left the notice
            self._end_notice(DISCOVERY_NOTICE)

    def _build_discovery(self, port: int) -> Discovery:
        """Build the mDNS announcer and browser. The signed port lets members verify the announcement."""
        key, mesh_id = self._settings.key, self._settings.mesh_id
        attestation = seal_record(key, mesh_id, EndpointAttestation(port, self._boot, wall_ms()))
        self._service = AnnouncedService(
            self._settings.name, key.site, mesh_tag(mesh_id), port, attestation, self._nearby_port
        )
        return Discovery(
            self._service,
            open_attestation=attestation_opener(mesh_id, self._key_of),
            on_sighting=self._on_sighting,
            on_gone=self.plans.quic.forget_announcement,
            on_notice=self._on_notice,
            on_network=self._network_changed,
            on_over=self._end_notice,
            scan=self._scan,
            guard=self._guard,
            supervisor=self._supervisor,
        )

    def _on_sighting(self, sighting: DiscoveredSite) -> None:
        if not sighting.verified:
            return
        addresses = [Address(host, sighting.port) for host in sighting.addresses]
        self.plans.quic.record_announcement(sighting.site, sighting.boot, addresses, time.monotonic())
        self.plans.wake()
        link = self._transports.link_to(sighting.site)
        # The peer has restarted or moved, so the connection may be dead without having timed out.
        if link is not None and announces_new_path(link.boot, link.remote_address, sighting.boot, addresses):
            self._prober.probe(sighting.site)

    # --- local network changes

    def _scan(self) -> Selection:
        return self._interfaces.look()

    async def _watch(self) -> None:
        """Watch for network changes and silent links. mDNS also rescans, but less often and only when enabled."""
        notified = asyncio.Event()

        def on_change() -> None:
            self._interfaces.forget()
            notified.set()

        monitor = NetlinkMonitor(on_change)
        self._interfaces.trusted = monitor.listening
        try:
            before = self._snapshot(())
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await notified.wait()
                    await asyncio.sleep(SETTLE_S)
                    if self._discovery is not None and self._guard.is_restricting:  # it may be another Wi-Fi network
                        self._guard.forget()
                        self._discovery.rescan()
                notified.clear()
                if time.time() - before.wall_s >= POLL_S + SLEPT_S:
                    self._interfaces.forget()  # netlink messages may have overflowed during sleep
                after = self._snapshot(before.interfaces)
                if changed(before, after):
                    self._network_changed()
                    if self._discovery is not None:
                        self._discovery.refresh()
                before = after
                for link in self._transports.links():
                    if link.unanswered_s >= LINK_SILENT_S:  # the path may have failed beyond this machine
                        self._prober.probe(link.site)
                report_success()
        finally:
            self._interfaces.trusted = False
            monitor.close()

    def _snapshot(self, before: tuple[Interface, ...]) -> NetworkSnapshot:
        """Snapshot the interfaces, reusing `before` if the scan fails. mDNS discovery reports the error."""
        used = before
        with suppress(TransportError):
            used = self._scan().used
        return NetworkSnapshot(time.monotonic(), time.time(), used)

    def _network_changed(self) -> None:
        """Probe all links and retry failed dials, since any route may have changed (protocol §7.5)."""
        self._transports.rerouted()
        for link in self._transports.links():
            self._prober.probe(link.site)
        self.plans.network_changed()


def announces_new_path(link_boot: bytes | None, link_address: str, boot: bytes, addresses: Collection[Address]) -> bool:
    """Return whether an announcement suggests that a connected peer has restarted (new boot id) or moved.

    `link_boot` and `link_address` describe the connection, and the other arguments the announcement. `link_boot` is
    None if the peer has not sent one.
    """
    return link_boot not in (None, boot) or any(address.text() != link_address for address in addresses)


class LivenessProber:
    """Runs one probe at a time per site, at most once a second, and reports to `on_silent` and `on_answer`.

    The idle timeout takes up to 45 s to detect a dead link. After a network change, a wake from sleep, or an
    announcement with a new address or boot id, a PING detects it sooner so that the link can be replaced.
    """

    def __init__(
        self,
        link_to: Callable[[bytes], Link | None],
        *,
        on_silent: Callable[[bytes], None],
        on_answer: Callable[[bytes], None],
    ) -> None:
        self._link_to = link_to
        self._on_silent = on_silent
        self._on_answer = on_answer
        self._probes: dict[bytes, asyncio.Task[None]] = {}

    def probe(self, site: bytes) -> None:
        if site not in self._probes and self._link_to(site) is not None:
            task = asyncio.get_running_loop().create_task(self._ping_until_answered(site))
            self._probes[site] = task
            task.add_done_callback(lambda _: self._probes.pop(site, None))

    async def stop(self) -> None:
        await cancel_and_wait(*self._probes.values())

    async def _ping_until_answered(self, site: bytes) -> None:
        """Ping until the link answers or closes. A link that recovers does not need replacing."""
        loop = asyncio.get_running_loop()
        begun, silent = loop.time(), False
        while (link := self._link_to(site)) is not None and not link.closed:
            if await link.ping(LINK_ANSWER_S):
                if silent:
                    self._on_answer(site)
                await asyncio.sleep(max(0.0, begun + LINK_PROBE_S - loop.time()))  # limits the rate of probes
                return
            # Report silence once, and not if a new link has replaced this one during the ping.
            if self._link_to(site) is link and not silent:
                silent = True
                self._on_silent(site)
