"""A running node's network: its transports, peer discovery and one session driver per link (protocol §7, §8, §10).

A session knows only its own peer. `Network` does what spans peers, such as telling the other sessions that one has
received events. A connection passes through these callbacks, all on the event loop:

| Callback          | When                          | Effect                                                          |
|-------------------|-------------------------------|-----------------------------------------------------------------|
| `_admit`          | The peer has proved its key   | Classifies it as a member, unknown, retired or refused          |
| `_on_link`        | The link is open              | Starts pairing, notifies a retired device, or creates a driver  |
| `_on_start`       | The driver starts             | Waits for the jobs of the peer's previous link                  |
| `_on_hello`       | The peer's hello has arrived  | Starts the exchange of reports, blobs and iroh addresses        |
| `_on_commit`      | Its frames are on disk        | Wakes the other sessions, and follows membership changes        |
| `_on_session_end` | The link has closed           | Informs discovery, and acts on the peer's close code            |

A driver's store jobs can outlast its link, so it stays in `_closing` until they have finished.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from meshnode.api.views.common import IDENTITY_CHOICE_HINT
from meshnode.engine.core.context import Context
from meshnode.engine.delivery import incarnation, session_setup
from meshnode.engine.delivery.policy import PolicyChange
from meshnode.engine.members.membership import load_introduction
from meshnode.errors import CloseCode, TransportError
from meshnode.home.config import Config
from meshnode.home.network_settings import NetworkSettings
from meshnode.limits import INTRODUCE_BYTES, LEAVING_LINKS
from meshnode.mesh.blobs.exchange import BlobExchange
from meshnode.mesh.clock.monitor import ClockMonitor
from meshnode.mesh.discovery.dial_state import Attempt, DialAddress
from meshnode.mesh.discovery.iroh_directory import IrohDirectory
from meshnode.mesh.discovery.peer_discovery import PeerDiscovery
from meshnode.mesh.progress.report_exchange import ReportExchange
from meshnode.mesh.replication.handlers import ComparisonHandler, PairingHandler
from meshnode.mesh.replication.history_recovery import HistoryRecovery
from meshnode.mesh.replication.listeners import follow_address, listen, publish_address
from meshnode.mesh.replication.peer_status import PeerState
from meshnode.mesh.replication.retirement_notification import RetirementNotifier
from meshnode.mesh.replication.session_driver import DriverHooks, SessionDriver, SessionEnd, updated_peer_state
from meshnode.model.iroh_address import IrohAddress
from meshnode.model.membership import Membership
from meshnode.model.notice_kinds import MEMBER_MOVED
from meshnode.model.site import short_text
from meshnode.model.transports import TRANSPORT_HYPERSWARM
from meshnode.net.host.addresses import Address, parse_address
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.endpoint import Endpoint
from meshnode.net.transport.config import ALPN_PAIRING, ALPN_SYNC, Admission, EndpointConfig
from meshnode.net.transport.interface import Route
from meshnode.net.transport.link import Link
from meshnode.net.transports import Transports
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.delivery import peers
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx
from meshnode.sync.effects import PeerHello
from meshnode.sync.handshake import HelloInfo
from meshnode.sync.session import SyncSession
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import BackgroundTasks
from meshnode.wire.frames import Hello
from meshnode.wire.stream_state import PATH, CommitResult

BOOT_BYTES = 8  # protocol §8.2
REPLACED_S = 10.0  # how long a new link waits for the jobs of the link that it replaces
RELAY_WAIT_S = 3.0  # how long an invite waits for iroh to choose a relay
_ITEM_HEAD = 8  # upper bound on the CBOR overhead per record, in bytes

logger = logging.getLogger("meshnode.network")

PORT_TAKEN = "port-taken"


class Network:
    """Owns the node's sockets and sessions. A new instance is created each time the node goes online."""

    def __init__(
        self, settings: NetworkSettings, storage: Storage, *, pairing: PairingHandler, comparisons: ComparisonHandler
    ) -> None:
        self.settings = settings
        self.publishing = settings.publishing
        self._storage = storage
        self._boot = secrets.token_bytes(BOOT_BYTES)
        self.comparisons = comparisons
        self._pairing = pairing
        self._reports = ReportExchange(storage, lambda: self.publishing)
        self._blobs = BlobExchange(storage)
        self.transfers = self._blobs.transfers
        self._drivers: dict[Link, SessionDriver] = {}
        self._closing: set[SessionDriver] = set()  # disconnected, but their jobs may still be running
        self._peer_states: dict[bytes, PeerState] = {}
        self._known_to: set[bytes] = set()  # sites that know this node and need no introduction
        self._unknown_to: set[bytes] = set()  # sites that refused us as a non-member, as they may after a restore
        self._introduction: tuple[bytes, ...] = ()  # the records that prove our membership to a peer that lacks them
        self._pairing_until = 0  # Unix ms until which pairing connections are accepted
        self._generation = -1  # the version of the membership that was last acted on
        self.turned_away_by: set[bytes] = set()  # peers that closed because this device is retired
        self._own_history = HistoryRecovery(time.monotonic)
        self._clock = ClockMonitor(storage, self.clock_changed)
        self._background = BackgroundTasks(storage.supervisor)
        self._spawn = self._background.spawn
        self.finder = PeerDiscovery(
            settings,
            self._boot,
            key_of=lambda site: self._membership.key_of(site),
            dial=storage.meter.counted(self._dial),
            on_worked=self._save_address,
            on_failed=self._dial_failed,
            on_notice=self._notice,
            on_over=lambda kind: self._spawn(self._end_notice(kind)),
            supervisor=storage.supervisor,
        )
        self._iroh_directory = IrohDirectory(settings, storage, self.finder.plans.set_iroh_address)
        self._transports = Transports(
            EndpointIdentity.create(settings.mesh_id, settings.key, wall_ms()),
            # With `yields`, a full node drops a connection to make room for a member with a closer site id.
            EndpointConfig(live_links=settings.config.max_links, yields=True),
            admit=self._admit,
            on_link=self._on_link,
            on_notice=self._notice,
            counts=storage.meter.endpoint,
            supervisor=storage.supervisor,
        )

    # --- lifecycle

    async def start(self) -> None:
        """Start listening, announcing and dialing. Raises TransportError, with nothing started, if binding fails."""
        await self._iroh_directory.load()
        # Read before listening: a joiner that is already dialing would be refused, and give up.
        self._known_to, addresses, self._pairing_until = await self._storage.read(
            lambda tx: (set(peers.read_all(tx)), peers.addresses(tx), self._pairing.open_until(tx))
        )
        try:
            await self._listen()
            await self.membership_changed()
        except BaseException:
            await self._transports.close()
            raise
        self._background.start("exchanging progress reports", self._reports.run)
        self._blobs.start()
        self._background.start("exchanging iroh addresses", self._iroh_directory.run)
        self.finder.start(self._transports, self._members(), addresses)
        self._background.start("watching the clock", self._clock.run)
        self.comparisons.start(self.open_drivers)

    async def _listen(self) -> None:
        iroh_port = await self._storage.read(peers.read_iroh_port)
        port_notice = await listen(self._transports, self.settings, iroh_port)
        if port_notice:
            await self.record_notice(PORT_TAKEN, None, port_notice)
        else:
            await self._end_notice(PORT_TAKEN)
        if TRANSPORT_HYPERSWARM in self.settings.config.transports:
            bootstrap = self.settings.config.hyperswarm_bootstrap
            self._transports.listen_hyperswarm(bootstrap, self.finder.plans.set_tunnels)
        iroh = self._transports.iroh
        publish_address(iroh, self._iroh_directory)
        if iroh is not None:
            self._background.start("watching the iroh address", partial(follow_address, iroh, self._iroh_directory))
            # QUIC has the configured port, so iroh chose another. Keep it, because members will dial it again.
            if self._transports.quic is not None and iroh.port != iroh_port:
                await self._storage.transact(lambda _context, tx: peers.save_iroh_port(tx, iroh.port))

    async def iroh_address(self) -> IrohAddress | None:
        """Return this node's iroh address, waiting briefly for its relay, or None if iroh is not enabled."""
        if self._transports.iroh is not None:
            await self._transports.iroh.socket.await_relay(RELAY_WAIT_S)
        return publish_address(self._transports.iroh, self._iroh_directory)

    async def stop(self, code: CloseCode, reason: str) -> None:
        await self._reports.flush()
        await self._iroh_directory.flush()
        for driver in list(self._drivers.values()):
            driver.send_bye(code, reason)
        await self.finder.stop()
        await self.comparisons.stop()
        drivers = [*self._drivers.values(), *self._closing]  # includes any that connected during the awaits
        await self._transports.close(code, reason)
        await self._blobs.stop()
        await self._background.stop()
        for driver in drivers:
            await driver.stopped()

    # --- state

    @property
    def port(self) -> int:
        return self._transports.port

    @property
    def quic(self) -> Endpoint | None:
        return self._transports.quic

    @property
    def iroh_relay(self) -> str | None:
        """The relay that iroh has chosen, an empty string if it has none, or None if iroh is not enabled."""
        return None if self._transports.iroh is None else self._transports.iroh.socket.address.relay

    @property
    def hyperswarm_state(self) -> str:
        """`on`, `connecting` or a problem, or an empty string if Hyperswarm is not enabled."""
        return "" if self._transports.hyperswarm is None else self._transports.hyperswarm.forwarder.state

    @property
    def handshaking(self) -> int:
        return self._transports.authenticator.handshaking

    @property
    def peer_states(self) -> dict[bytes, PeerState]:
        """A snapshot of each peer's in-memory state, which may be passed to any thread."""
        for driver in self.open_drivers():
            self._update_peer_state(driver)
        # The members whose stored progress report is as new as any connected peer's copy.
        current = self._reports.gossip.current_sites()
        return self._peer_states | {
            site: replace(self._peer_states.get(site, PeerState()), report_current=True)
            for site in current
            if site != self.settings.key.site
        }

    # --- notifications from the node

    def log_grew(self) -> None:
        for driver in self.open_drivers():
            driver.log_grew()

    def hurry(self) -> None:
        """Send delayed offers now, because a caller is waiting for sync to complete."""
        for driver in self.open_drivers():
            driver.hurry()

    def _broadcast_links(self) -> None:
        """Tell peers which sites we are connected to, so they relay other authors' events promptly (protocol §14.5)."""
        linked = self._connected_sites()
        for driver in self.open_drivers():
            driver.set_connected_sites(linked)

    def _connected_sites(self) -> list[bytes]:
        return [driver.peer for driver in self.open_drivers() if driver.session.hello is not None]

    def invite_opened(self, until_ms: int) -> None:
        self._pairing_until = max(self._pairing_until, until_ms)

    @property
    def linked(self) -> frozenset[bytes]:
        """The sites that have a session, and so are notified of changes."""
        return frozenset(driver.peer for driver in self._drivers.values())

    @property
    def awaits_backlog(self) -> bool:
        return any(driver.session.awaits_backlog for driver in self._drivers.values())

    @property
    def is_receiving(self) -> bool:
        return self.awaits_backlog or any(driver.session.incoming for driver in self._drivers.values())

    async def follow(self, config: Config) -> None:
        await self.finder.follow(config)

    def driver_to(self, site: bytes) -> SessionDriver | None:
        """Return the driver for a site, or None unless it is connected and has sent its hello."""
        found = (each for each in self.open_drivers() if each.peer == site and each.session.hello is not None)
        return next(found, None)

    async def policy_changed(self, change: PolicyChange) -> None:
        """Apply a new policy. A scope change reconnects, because the scope is part of the hello (protocol §8.7)."""
        for driver in list(self._drivers.values()):
            if change.scope:
                driver.send_bye(CloseCode.DONE, "reconnecting after a scope change")
                self.finder.plans.redial(driver.peer)
            else:
                # Frames that are already staged stay valid only if the policy excludes nothing new.
                driver.policy_changed(widened=not change.narrowed)
        if not change.scope:  # a new connection sends the requests by itself
            await self.ask()

    async def clock_changed(self, keep: bytes | None = None) -> None:
        """Replace every link except that to `keep`: their hellos, timers and watermarks date from the wrong clock."""
        for driver in list(self._drivers.values()):
            if driver.peer != keep:
                driver.send_bye(CloseCode.DONE, "reconnecting after a clock change")
                self.finder.plans.redial(driver.peer)
        await self.membership_changed()
        self.log_grew()

    async def membership_changed(self) -> None:
        """Recheck links, dial targets and announcements, and request newly acceptable events (protocol §9)."""
        self._generation = self._storage.engine.context.generation
        records = await self._storage.transact(lambda context, tx: tuple(load_introduction(context, tx, context.site)))
        fits_frame = sum(map(len, records)) + _ITEM_HEAD * len(records) < INTRODUCE_BYTES
        self._introduction = records if fits_frame else ()
        self._transports.authenticator.recheck()
        self._iroh_directory.membership_changed()
        self.finder.set_members(self._members())
        await self.ask()

    def _follow_membership(self) -> None:
        self._background.start("applying a membership change to connections", self.membership_changed)

    async def wake(self, sites: Iterable[bytes]) -> None:
        """Sync with these sites now: dial the disconnected, retry stalled streams and resend offers and requests."""
        wanted = set(sites)
        for driver in self.open_drivers():
            if driver.peer in wanted:
                driver.wake()
                wanted.discard(driver.peer)
        for site in wanted:
            self.finder.plans.redial(site)
        await self.ask()

    async def ask(self) -> None:
        """Send each connected peer this node's outstanding requests (protocol §8.6)."""
        for driver in self.open_drivers():
            driver.send_requests(await self._outstanding_requests(driver.peer))

    async def _outstanding_requests(self, peer: bytes) -> tuple[bytes, ...]:
        return await self._storage.write(
            lambda engine: session_setup.outstanding_requests(engine.context, peer, PATH), peer
        )

    # --- links

    def _admit(self, site: bytes, public_key: bytes, alpn: str) -> Admission:
        """Classify a site by its keyring entry (protocol §7.2). Pairing requires an open invite."""
        membership = self._membership
        if membership.retired(site) is not None:
            return Admission.RETIRED
        if alpn == ALPN_PAIRING:
            return Admission.UNKNOWN if wall_ms() <= self._pairing_until else Admission.REFUSED
        known = membership.key_of(site)
        if known is None:
            return Admission.UNKNOWN
        return Admission.MEMBER if known == public_key else Admission.REFUSED

    def _on_link(self, link: Link) -> None:
        close = partial(link.close, CloseCode.INTERNAL, "internal error")
        if link.alpn == ALPN_PAIRING:
            self._spawn(self._pair(link, self._pairing.accept(link)), close)
            return
        if self._membership.retired(link.site) is not None:
            self._spawn(RetirementNotifier(link).notify(self._storage), close)
            return
        # A closed session keeps its frames until they are on disk, so limit how many one peer can leave behind.
        if sum(driver.peer == link.site for driver in self._closing) >= LEAVING_LINKS:
            link.close(CloseCode.LIMIT, "earlier connections are still closing")
            return
        greeting = HelloInfo(
            site=self.settings.key.site,
            name=self.settings.name,
            software=self.settings.software,
            boot=self._boot,
            scope=self._storage.engine.context.policy.scope.patterns,
            wants_history=self.settings.config.fetch_history,
            introduce=() if self._is_known_to(link.site) else self._introduction,
        )
        session = SyncSession(greeting, link.site, admitted=link.admitted)
        session.counts = self._storage.meter.frames
        driver = SessionDriver(link, session, self._storage, self._hooks(), wall_ms)
        driver.allow_sending(self.publishing)
        driver.set_connected_sites(self._connected_sites())  # must be set before the first frame is sent
        self._drivers[link] = driver
        link.allow_streams()  # a blob stream can overtake the peer's hello
        link.on_moved = partial(self._path_changed, driver)
        # A link is not live yet if, for example, the peer still has to prove that it is a member (`admitted`).
        if link.live:
            driver.start()
        elif link.opened_by_us and not link.admitted:
            driver.open_to_non_member()  # the peer needs our control stream to present its records

    def _hooks(self) -> DriverHooks:
        return DriverHooks(
            on_start=self._on_start,
            on_hello=self._on_hello,
            on_commit=self._on_commit,
            on_state_change=self._wake_waiters,
            on_end=self._on_session_end,
            on_rollback=lambda driver: self._own_history.on_claim(driver.peer),
            on_comparison=self.comparisons.on_frame_untrusted,
            on_retirement_proof=lambda _driver: self._follow_membership(),
            on_progress=self._reports.receive_untrusted,
            on_iroh_records=self._iroh_directory.receive_untrusted,
        )

    def _is_known_to(self, peer: bytes) -> bool:
        """Return whether a peer has our records: it has sent us a hello, or one of us vouched for the other."""
        if peer in self._unknown_to:
            return False
        by_site, own = self._membership.by_site, self.settings.key.site
        vouched_for_us = own in by_site and by_site[own].vouched_by == peer
        vouched_by_us = peer in by_site and by_site[peer].vouched_by == own
        return peer in self._known_to or vouched_for_us or vouched_by_us

    async def _on_start(self, driver: SessionDriver) -> None:
        """Wait for the jobs of replaced links, because two sessions on one stream would cause reconnects."""
        if driver.link.closed:
            return  # `_on_session_end` has already run, so the peer must not be marked as connected
        self.finder.plans.linked(driver.peer, driver.link.route)
        leaving = [other.stopped() for other in self._closing if other.peer == driver.peer]
        if leaving:
            with suppress(TimeoutError):
                async with asyncio.timeout(REPLACED_S):
                    await asyncio.gather(*leaving)

    def _on_hello(self, driver: SessionDriver, peer_hello: PeerHello) -> None:
        hello = peer_hello.hello
        # The peer's time may confirm that our HLC is ahead and needs repair.
        self._spawn(self._clock.on_hello(peer_hello))
        self._known_to.add(driver.peer)
        self._unknown_to.discard(driver.peer)
        if not driver.link.opened_by_us and driver.link.route is Route.LAN:
            self._save_inbound_address(driver)
        before = self._peer_states.get(driver.peer, PeerState())
        self._peer_states[driver.peer] = updated_peer_state(
            driver, replace(before, newest=hello.max_hlc.get(driver.peer))
        )
        self._broadcast_links()
        self._reports.connected(driver)
        self._blobs.connected(
            driver.link,
            driver.offered,
            lambda: driver.session.is_sending,
            lambda: driver.session.peer_links or frozenset(),
        )
        self._iroh_directory.connected(driver)
        self._wake_waiters(driver)

    def _path_changed(self, driver: SessionDriver) -> None:
        if driver.link.route is Route.LAN:
            self._save_inbound_address(driver)
        self._wake_waiters(driver)

    def _save_inbound_address(self, driver: SessionDriver) -> None:
        address = parse_address(driver.link.remote_address)
        self.finder.plans.quic.record_inbound_address(driver.peer, address)
        self._save_address(driver.peer, address)

    def _on_commit(self, driver: SessionDriver, result: CommitResult) -> None:
        if result.own_events_returned:  # events that this node had lost, as after a restore
            self.own_events_returned()
        # The generation also reveals a membership change from another source that has not been acted on yet.
        if result.membership_changed or self._storage.engine.context.generation != self._generation:
            self._follow_membership()
        if result.added:
            for other in self.open_drivers():
                if other is not driver:
                    other.log_grew()
        self._wake_waiters(driver)

    def _wake_waiters(self, _driver: SessionDriver) -> None:
        self._storage.changed.notify()

    def _on_session_end(self, driver: SessionDriver, ending: SessionEnd) -> None:
        self._update_peer_state(driver)
        self.comparisons.ended(driver)
        self._reports.disconnected(driver)
        self._iroh_directory.disconnected(driver)
        self._storage.meter.link_ends.add(ending.name, ending.by)
        self._drivers.pop(driver.link, None)
        self._closing.add(driver)
        self._spawn(self._finish_session(driver))
        if driver.session.outdated_hello is not None:
            self._spawn(self._save_outdated(driver.session.outdated_hello))
        # The peer still counts as connected if a newer link has replaced this one.
        if not any(other.peer == driver.peer for other in self.open_drivers()):
            state = replace(self._peer_states[driver.peer].disconnected(), note=ending.why)
            state = replace(state, has_failed=ending.local and ending.code is CloseCode.INTERNAL)
            if ending.code is CloseCode.DUPLICATE:
                state = replace(state, offered=None)  # `wait_synced` must hear from the connection that takes over
            self._peer_states[driver.peer] = state
            # A peer that has dialed this address for another site, such as our former one, has not refused us.
            is_misdial = ending.code is CloseCode.NOT_AUTHENTICATED and not (ending.local or driver.link.opened_by_us)
            self.finder.unlinked(driver.peer, None if is_misdial else ending.code, ending.why, ours=ending.local)
        self._broadcast_links()
        self._own_history.on_disconnect(driver.peer)  # local writes no longer wait for this peer's answer
        if not ending.local:
            self._on_closed_by_peer(driver.peer, ending.code)
        self._storage.changed.notify()

    def _on_closed_by_peer(self, peer: bytes, code: CloseCode | None) -> None:
        if code is CloseCode.NOT_A_MEMBER:
            self._unknown_to.add(peer)  # the next connection presents our membership records
        elif code is CloseCode.TWIN:
            self._stop_publishing(peer)
        elif code is CloseCode.RETIRED:
            self._on_retirement_claim(peer)

    def _on_retirement_claim(self, peer: bytes) -> None:
        """Record a peer's unproven claim that this device is retired, and reconnect to receive the proof."""
        is_first_claim = peer not in self.turned_away_by
        self.turned_away_by.add(peer)
        if self._membership.retired(self.settings.key.site) is None and is_first_claim:
            text = f"{short_text(peer)} says that this device was retired, but has not sent proof"
            self._spawn(self._record_retirement_claim(peer, text))
            self.finder.plans.redial(peer)

    async def _finish_session(self, driver: SessionDriver) -> None:
        await driver.stopped()
        self._closing.discard(driver)
        if driver.session.hello is not None and not self._background.stopped:
            await self._storage.transact(
                lambda context, tx: peers.update_last_seen(tx, driver.peer, context.env.wall_ms()), driver.peer
            )

    async def _save_outdated(self, hello: Hello) -> None:
        await self._storage.transact(
            lambda _context, tx: peers.save_outdated(tx, hello.site, hello.software), hello.site
        )
        self._storage.changed.notify()

    @property
    def recovering(self) -> bool:
        """Whether local writes are blocked while this node fetches its own history."""
        return self._own_history.is_waiting

    def own_events_returned(self) -> None:
        """Unblock local writes after a peer returned this site's events, on a link or in a bundle (protocol §8.8)."""
        self._own_history.on_answer()

    def _stop_publishing(self, peer: bytes) -> None:
        """Stop sending events until the user resolves a duplicate identity (protocol §8.8)."""
        self.publishing = False
        for driver in self.open_drivers():
            driver.allow_sending(False)
        text = (
            f"{short_text(peer)} detected another running copy of this device, so both have stopped sending: "
            f"{IDENTITY_CHOICE_HINT}"
        )
        self._background.start("recording a copy of this device", partial(self._record_duplicate_identity, text))

    async def resumed(self) -> None:
        """Resume sending once the user has chosen this copy of a duplicated or restored device to carry on.

        Local writes wait until connected peers have returned the device's own missing events.
        """
        self.publishing = True
        for driver in self.open_drivers():
            driver.allow_sending(True)
        self._own_history.wait_for(*(driver.peer for driver in self.open_drivers()))
        await self.wake(self._peer_states.keys() - self.linked)  # being refused as a twin has put off the next dial

    # --- pairing

    async def _pair(self, link: Link, handshake: Awaitable[bytes | None]) -> None:
        if await handshake is not None:
            log_event(logger, logging.INFO, LogEvent.MEMBER_JOINED, peer=short_text(link.site))
            await self.joined()

    async def joined(self) -> None:
        await self.membership_changed()
        self.log_grew()

    def announce_nearby(self, port: int) -> str:
        """Announce the nearby pairing port, or withdraw it if `port` is 0. Return the discovery state."""
        self.finder.announce_nearby(port)
        return self.finder.state

    # --- dialing

    async def _dial(self, address: DialAddress, expect_site: bytes | None, on_proven: Callable[[], None]) -> bytes:
        """Open a sync connection and return the peer's site. `may_dial` lets tests simulate a network partition."""
        if isinstance(address, Address) and self.settings.may_dial is not None and not self.settings.may_dial(address):
            raise TransportError(f"{address.text()} is on the other side of a partition")
        log_event(logger, logging.DEBUG, LogEvent.DIALING, peer=short_text(expect_site or b""), address=address.label)
        try:
            link = await self._transports.dial(address, alpn=ALPN_SYNC, expect_site=expect_site, on_proven=on_proven)
        except TransportError as error:
            peer = error.site or expect_site
            # RETIRED may mean either side. Unless the peer is the retired one, it claims that this device is.
            if error.code is CloseCode.RETIRED and peer is not None and self._membership.retired(peer) is None:
                self._on_retirement_claim(peer)  # a refusal during the handshake carries no proof
            raise
        return link.site

    def _save_address(self, site: bytes, address: DialAddress) -> None:
        if not isinstance(address, Address):
            return  # the directory stores iroh addresses, and a tunnel does not last
        self._spawn(
            self._storage.transact(
                lambda context, tx: peers.save_address(tx, site, address.text(), context.env.wall_ms()), site
            )
        )

    def _dial_failed(self, attempt: Attempt, reason: str) -> None:
        site = attempt.expect_site
        address = attempt.addresses[0].label if attempt.addresses else ""
        log_event(
            logger, logging.INFO, LogEvent.DIAL_FAILED, peer=short_text(site or b""), address=address, reason=reason
        )
        if site is not None:
            self._peer_states[site] = replace(self._peer_states.get(site, PeerState()), note=reason)

    # --- members

    @property
    def _membership(self) -> Membership:
        return self._storage.engine.context.membership

    def _members(self) -> list[bytes]:
        return [member.site for member in self._membership.members() if member.cutoff is None]

    def open_drivers(self) -> list[SessionDriver]:
        """Return the driver of each established connection, one per site."""
        return [driver for link, driver in self._drivers.items() if link.live and not link.closed]

    def _update_peer_state(self, driver: SessionDriver) -> None:
        self._peer_states[driver.peer] = updated_peer_state(driver, self._peer_states.get(driver.peer, PeerState()))

    # --- notices

    async def record_notice(self, kind: str, peer: bytes | None, text: str) -> None:
        await self._storage.transact(lambda context, tx: context.record_notice(tx, kind, peer, text), peer)

    def _notice(self, kind: str, site: bytes | None, text: str) -> None:
        if kind == "twin" and site == self.settings.key.site and self.publishing:
            self._stop_publishing(site)  # this node dialed a copy of itself
        if kind == MEMBER_MOVED and site:
            self._spawn(self._record_move(site, text))
        else:
            self._spawn(self.record_notice(kind, site, text))

    async def _record_move(self, peer: bytes, text: str) -> None:
        def store(context: Context, tx: Tx) -> None:
            if peers.read(tx, peer):  # one that has never synced is still on its way into this mesh
                context.record_notice(tx, MEMBER_MOVED, peer, text)

        await self._storage.transact(store, peer)

    async def _end_notice(self, kind: str) -> None:
        def end(_context: Context, tx: Tx) -> None:
            if notices.is_active(tx, kind):
                notices.end(tx, kind)

        await self._storage.transact(end)

    async def _record_retirement_claim(self, peer: bytes, text: str) -> None:
        def store(context: Context, tx: Tx) -> None:
            if context.membership.retired(context.site) is None:  # the proof may have arrived in the meantime
                context.record_notice(tx, "retired-claim", peer, text)

        await self._storage.transact(store, peer)

    async def _record_duplicate_identity(self, text: str) -> None:
        """Store that another copy of this device is running, so that sending stays paused after a restart."""
        await self._storage.write(lambda engine: incarnation.record_duplicate_identity(engine.context))
        await self.record_notice("twin", None, text)
