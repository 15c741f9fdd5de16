"""Announce this node and browse for others on the local network (protocol §11).

Failures (no interface, no multicast, port 5353 in use, changing addresses) never stop discovery. They are reported in
its state and retried with jittered exponential backoff.
"""

import asyncio
import math
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import msgspec

from meshnode.errors import MalformedError, TransportError
from meshnode.limits import RESOLVES_AT_ONCE, WIFI_POLL_S
from meshnode.net.host.adapters import selection
from meshnode.net.host.addresses import Address, announced_addresses, dialable_untrusted, is_own
from meshnode.net.host.interfaces import ALLOW, OFF_LINE, Selection
from meshnode.net.host.wifi_guard import BlockedInterfaces, WifiGuard
from meshnode.net.mdns.announcement import AnnouncementStatus, OpenAttestation, SeenAnnouncement, parse_txt_untrusted
from meshnode.net.mdns.announcement_cache import (
    AnnouncementCache,
    DiscoveredSite,
    DiscoveryEvent,
    IgnoredAnnouncement,
    SiteLost,
)
from meshnode.net.mdns.multicast import Paths, multicast_paths
from meshnode.net.mdns.responder import AnnouncedService, ResolvedInstance, Responder
from meshnode.util.supervisor import Supervisor, describe, report_success
from meshnode.util.tasks import ChangeNotifier

ONLY_LOOPBACK = "only loopback can multicast: only nodes on this machine can be discovered"
_NOT_RECEIVED = "this node does not receive its own announcement"
MULTICAST_BLOCKED = (
    f"{_NOT_RECEIVED}: a firewall or the network blocks multicast; allow UDP port 5353, or list device addresses in "
    "`peers`"
)
NO_NETWORK = f"no network is up ({OFF_LINE}): only nodes on this machine can be discovered"
STARTING = "starting"
DISCOVERY_NOTICE = "discovery"  # notice kind


@dataclass(frozen=True, slots=True)
class DiscoveryTiming:
    rescan_s: float = 5.0  # between interface scans
    sweep_s: float = 30.0  # between checks for instances that expired without a goodbye
    self_check_s: float = 5.0  # wait for our own announcement before reporting blocked multicast
    resolve_s: float = 3.0  # for an instance to answer
    browse_s: float = 10.0  # minimum interval between queries
    requery_s: float = 120.0  # between periodic queries, since an outage may change no address
    retry_s: float = 1.0  # first backoff after a failure; doubles
    retry_cap_s: float = 60.0
    ignored_s: float = 60.0  # between notices about rejected announcements
    ttl_s: int = 120  # lifetime of our host records (RFC 6762 §10)


class DiscoveryState(msgspec.Struct, frozen=True):
    working: bool
    reason: str


class Discovery:
    """Announces `service` and reports other nodes until stopped.

    If `service` is None it only browses, and `own` supplies this node's site and mesh tag.
    """

    def __init__(
        self,
        service: AnnouncedService | None,
        *,
        open_attestation: OpenAttestation,
        on_sighting: Callable[[DiscoveredSite], None] = lambda _sighting: None,
        on_gone: Callable[[bytes], None] = lambda _site: None,
        on_notice: Callable[[str, bytes | None, str], None] = lambda _kind, _site, _text: None,
        random: Callable[[], float] = random.random,
        on_network: Callable[[], None] = lambda: None,
        on_over: Callable[[str], None] = lambda _kind: None,
        scan: Callable[[], Selection] = selection,
        guard: WifiGuard | None = None,
        responder: Callable[[Paths, Callable[[str, bool], None], int], Responder] = Responder,
        pace: DiscoveryTiming | None = None,
        own: tuple[bytes, bytes] | None = None,
        supervisor: Supervisor | None = None,
    ) -> None:
        self._working, self._problem = False, STARTING
        self._is_isolated = False  # no network is up, or this node does not receive its own announcement
        self._awaited_tool = ""  # the system command being awaited
        self._service = service
        self._on_sighting, self._on_gone, self._on_notice = on_sighting, on_gone, on_notice
        self._random, self._scan, self._make_responder = random, scan, responder
        self._timing = DiscoveryTiming() if pace is None else pace
        self._on_network = on_network  # called when the interfaces or their addresses change
        self._end_notice = on_over  # called when a notice's condition has cleared
        self._guard = guard  # applies the Wi-Fi policy; None allows every network
        self._blocked = BlockedInterfaces()  # updated only after the sockets on these interfaces are closed
        self._send_goodbye = True  # whether to send an mDNS goodbye when the responder closes
        own_site, own_tag = own or ((None, None) if service is None else (service.site, service.tag))
        self._cache = AnnouncementCache(own_site, open_attestation, own_tag)
        self.selection = Selection(())
        self._scanned = False
        self._responder: Responder | None = None
        self._paths: Paths | None = None
        self._supervisor = supervisor or Supervisor()
        self._task: asyncio.Task[None] | None = None
        self._resolving: dict[str, asyncio.Task[None]] = {}
        self._wakeup = asyncio.Event()
        self._announcement_outdated = False  # `service` has changed since it was announced
        self._browse_wanted = False  # query early, without waiting for the periodic query
        self._received_own = False
        self._failures = 0
        self._ignored = 0  # rejected announcements since the last notice
        self._next_ignored_notice_at = float("-inf")

    # --- public interface

    def start(self) -> None:
        """Start in the background. Problems are reported in `state` and as notices."""
        self._task = self._supervisor.start("finding devices on the local network", self._run)

    async def stop(self) -> None:
        """Withdraw the announcement and close the sockets. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait({task})

    @asynccontextmanager
    async def running(self, *, enabled: bool = True) -> AsyncIterator[None]:
        if enabled:
            self.start()
        try:
            yield
        finally:
            await self.stop()

    def update(self, service: AnnouncedService) -> None:
        self._service = service
        self._announcement_outdated = True
        self._wakeup.set()

    def refresh(self) -> None:
        """Query the network again, for example after losing a peer."""
        self._browse_wanted = True
        self._wakeup.set()

    def rescan(self) -> None:
        self._wakeup.set()

    def recheck(self) -> None:
        self._dispatch(self._cache.recheck())

    @property
    def state(self) -> DiscoveryState:
        problem = (
            f"waiting for {self._awaited_tool}" if self._awaited_tool and self._problem == STARTING else self._problem
        )
        for name, why in self._blocked.reasons.items():
            problem = problem.replace(f"{name}: {why}", name)  # avoid repeating the reason
        blocked = (f"disabled on {name}: {why}" for name, why in self._blocked.reasons.items())
        return DiscoveryState(self._working, "; ".join(filter(None, (*blocked, problem))))

    @property
    def listening(self) -> frozenset[str]:
        return frozenset() if self._paths is None else self._paths.names

    @property
    def refused(self) -> tuple[str, ...]:
        """One message for each selected interface that cannot multicast."""
        return () if self._paths is None else self._paths.refused

    @property
    def isolation_reason(self) -> str:
        """Why other machines cannot be discovered, or an empty string if they can."""
        state = self.state
        beyond_loopback = self._paths is not None and self._paths.beyond_loopback
        is_cut_off = not state.working or not beyond_loopback or self._is_isolated
        return state.reason or ONLY_LOOPBACK if is_cut_off else ""

    def sightings(self) -> list[DiscoveredSite]:
        return self._cache.sightings()

    def seen(self) -> list[SeenAnnouncement]:
        """Return every announcement with its status, including this node's own once it has been received."""
        own_instance = None if self._responder is None else self._responder.own_instance
        if own_instance is None or self._service is None or not self._received_own:
            return self._cache.seen()
        addresses = announced_addresses(self.selection.used)
        service = self._service
        own_announcement = SeenAnnouncement(
            own_instance, AnnouncementStatus.OWN, "this node", service.site, service.tag, service.port, addresses
        )
        return [own_announcement, *self._cache.seen()]

    # --- running

    async def _run(self) -> None:
        """Run responders. A network that is unusable is no failure, and a change of it ends the wait early."""
        while True:
            try:
                await self._run_responder()
            except (OSError, TransportError) as error:
                self._set_state(False, str(error))
                report_success()
                self._failures += 1
                backoff_s = min(self._timing.retry_cap_s, self._timing.retry_s * 2 ** min(self._failures - 1, 16))
                if self._blocked.reasons:
                    backoff_s = min(backoff_s, self._timing.rescan_s)  # notice a move to an allowed network promptly
                await self._wait(backoff_s * (0.5 + self._random() / 2))
            except Exception as error:
                self._set_state(False, describe(error))
                raise

    async def _wait(self, seconds: float) -> None:
        await ChangeNotifier.wait(self._wakeup, seconds)
        self._wakeup.clear()

    async def _run_responder(self) -> None:
        """Run one responder until its interfaces change or its sockets are reset."""
        self._blocked, self._send_goodbye = await self._scan_network(), True
        paths = multicast_paths(self.selection)
        responder = self._make_responder(paths, self._instance_changed, self._timing.ttl_s)
        self._responder, self._paths, self._received_own = responder, paths, False
        try:
            await responder.browse()
            self._set_state(True, _reach_problem(paths, self.selection))
            if self._service is not None:
                self._announcement_outdated = False
                await responder.announce(self._service, announced_addresses(self.selection.used))
            self._failures = 0
            await self._maintain_responder(responder, paths)
        finally:
            self._responder = self._paths = None
            for task in self._resolving.values():
                task.cancel()
            await responder.close(goodbye=self._send_goodbye)

    async def _maintain_responder(self, responder: Responder, paths: Paths) -> None:
        """Keep announcing and browsing. Return when the responder must be replaced, as after an address change.

        The *self-check* tests multicast: this node must receive its own announcement in answer to a query.
        """
        clock = asyncio.get_running_loop().time
        browsed_at = self_check_started = swept_at = clock()
        while True:
            # A move to another Wi-Fi network may change no address, and this node answers there until it notices.
            is_guarded = self._guard is not None and self._guard.is_restricting
            await self._wait(min(self._timing.rescan_s, WIFI_POLL_S if is_guarded else math.inf))
            used = self.selection.used
            blocked = await self._scan_network()
            self._send_goodbye = not blocked.moved  # it would reveal this node to a network that the policy blocks
            has_changed = self.selection.used != used
            # Retry interfaces that failed, since a new IPv6 address is tentative at first.
            may_need_other_sockets = has_changed or paths.refused
            if (may_need_other_sockets and multicast_paths(self.selection).hosts != paths.hosts) or responder.is_reset:
                return
            self._blocked = blocked
            if has_changed:  # a cable may have been unplugged or plugged in
                self._announcement_outdated = True
                self._set_state(True, _reach_problem(paths, self.selection))
            if self._announcement_outdated and self._service is not None:
                self._announcement_outdated = False
                await responder.change(self._service, announced_addresses(self.selection.used))
            since_query = clock() - browsed_at
            if since_query >= (self._timing.browse_s if self._browse_wanted else self._timing.requery_s):
                self._browse_wanted, browsed_at = False, clock()
                if clock() - self_check_started >= self._timing.self_check_s:
                    # Repeat the self-check: multicast can become blocked without any address changing.
                    self._received_own, self_check_started = False, clock()
                await responder.browse()
            if clock() - swept_at >= self._timing.sweep_s:
                swept_at = clock()
                for instance in self._cache.instances():  # resolves expired records again, or drops the instance
                    self._process(responder, instance)
            if self._service is not None and clock() - self_check_started >= self._timing.self_check_s:
                self._report_self_check(responder, paths)
                self._browse_wanted |= not self._received_own  # repeat a failed check soon
            report_success()

    async def _scan_network(self) -> BlockedInterfaces:
        before, found = self.selection, self._scan()
        blocked = BlockedInterfaces() if self._guard is None else await self._check_policy(self._guard, found)
        self.selection = found.without(blocked.reasons)
        same = before.used == self.selection.used and before.networks == self.selection.networks
        if self._scanned and not same:  # the first scan is not a change
            self._on_network()
        self._scanned = True
        return blocked

    async def _check_policy(self, guard: WifiGuard, found: Selection) -> BlockedInterfaces:
        """Return the interfaces that the Wi-Fi policy blocks. Meanwhile, `state` can name the awaited command."""
        self._awaited_tool = guard.tool
        try:
            return await guard.look(found.used)
        finally:
            self._awaited_tool = ""

    def _report_self_check(self, responder: Responder, paths: Paths) -> None:
        # If every interface is down, that is the problem to report. `denial` is macOS refusing local network access.
        if self._received_own or self.selection.unplugged:
            self._set_state(True, _reach_problem(paths, self.selection))
        else:
            problem = f"{_NOT_RECEIVED}: {responder.denial}" if responder.denial else MULTICAST_BLOCKED
            self._set_state(True, problem, multicast_blocked=True)

    def _set_state(self, working: bool, reason: str, *, multicast_blocked: bool = False) -> None:
        """Update the state, reporting each problem once when it starts and once when it clears.

        Being limited to loopback by the Wi-Fi policy is not a problem.
        """
        if reason == ONLY_LOOPBACK and self._blocked.reasons:
            reason = ""
        previous, self._working, self._problem = self._problem, working, reason
        self._is_isolated = multicast_blocked or bool(self.selection.unplugged)
        if reason and reason != previous:
            self._on_notice(DISCOVERY_NOTICE, None, reason)
        elif previous and not reason:
            self._end_notice(DISCOVERY_NOTICE)

    # --- incoming announcements

    def _instance_changed(self, instance: str, gone: bool) -> None:
        """Handle a change that the browser reports. Hearing our own announcement shows that multicast works."""
        responder = self._responder
        if responder is None:
            return
        if instance == responder.own_instance:
            self._received_own = self._received_own or not gone
        elif gone:
            self._dispatch(self._cache.remove(instance))
        else:
            self._process(responder, instance)

    def _process(self, responder: Responder, instance: str) -> None:
        """Store an instance whose DNS records zeroconf already has, or start a query for the missing ones."""
        # The summary is cheap because it has no addresses, and suffices if our cache has no room for the instance.
        summary = responder.cached_summary(instance)
        if summary is not None and not self._needs_addresses_untrusted(summary):
            self._store_untrusted(responder, summary)
            return
        resolved = responder.cached(instance)
        if resolved is not None:
            self._store_untrusted(responder, resolved)
        elif instance in self._resolving:
            return
        elif len(self._resolving) < RESOLVES_AT_ONCE:
            task = asyncio.create_task(self._resolve(responder, instance))
            self._resolving[instance] = task
            task.add_done_callback(lambda _: self._resolving.pop(instance, None))
        elif not self._cache.contains(instance):  # too many queries are running, as in a flood
            responder.forget(instance)

    async def _resolve(self, responder: Responder, instance: str) -> None:
        resolved = await responder.resolve(instance, self._timing.resolve_s)
        if resolved is None:
            self._dispatch(self._cache.remove(instance))
            responder.forget(instance)
        else:
            self._store_untrusted(responder, resolved)

    def _needs_addresses_untrusted(self, summary: ResolvedInstance) -> bool:
        """Return whether to read an instance's addresses, which is too expensive to do for a whole flood."""
        try:
            announcement = parse_txt_untrusted(summary.instance, summary.port, summary.properties, ())
        except MalformedError:
            return self._cache.can_list_rejected(summary.instance)
        return self._cache.would_keep(announcement)

    def _store_untrusted(self, responder: Responder, resolved: ResolvedInstance) -> None:
        """Pass an instance to the cache, without the addresses that cannot be dialed or lead back to this node."""
        own_port = 0 if self._service is None else self._service.port
        port = resolved.port or 0
        hosts = dialable_untrusted(resolved.hosts, self.selection.used)
        hosts = tuple(host for host in hosts if not is_own(Address(host, port), own_port, self.selection.every))
        try:
            announcement = parse_txt_untrusted(resolved.instance, resolved.port, resolved.properties, hosts)
        except MalformedError as error:
            self._dispatch(self._cache.add_malformed(resolved.instance, port, hosts, str(error)))
        else:
            self._dispatch(self._cache.add(announcement))
        if not self._cache.contains(resolved.instance):  # there was no room, so zeroconf must not keep it either
            responder.forget(resolved.instance)

    def _dispatch(self, changes: list[DiscoveryEvent]) -> None:
        """Schedule the callbacks on the event loop, so that their exceptions cannot reach zeroconf."""
        loop = asyncio.get_running_loop()
        for change in changes:
            if isinstance(change, DiscoveredSite):
                loop.call_soon(self._on_sighting, change)
            elif isinstance(change, SiteLost):
                loop.call_soon(self._on_gone, change.site)
            else:
                self._count_ignored(change, loop.time())

    def _count_ignored(self, one: IgnoredAnnouncement, now: float) -> None:
        """Post at most one notice a minute, with a count, since any host can send invalid announcements."""
        self._ignored += 1
        if now >= self._next_ignored_notice_at:
            others = self._ignored - 1
            text = f"{one.reason} (and {others} more since the last notice)" if others else one.reason
            self._on_notice("announcement-ignored", one.site, text)
            self._ignored, self._next_ignored_notice_at = 0, now + self._timing.ignored_s


def _reach_problem(paths: Paths, selection: Selection) -> str:
    if selection.unplugged:
        return NO_NETWORK
    if paths.beyond_loopback:
        return ""
    unmatched = selection.describe_unmatched(ALLOW)  # configured interface patterns that match nothing
    return "; ".join((*filter(None, (unmatched,)), ONLY_LOOPBACK, *paths.refused))
