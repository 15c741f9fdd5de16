"""Node: one device of the mesh as an async context manager, the thing that people embed and that `meshnode up` runs."""

from __future__ import annotations

import asyncio
import gc
import os
import platform
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from types import TracebackType
from typing import Self, TypeVar, Unpack

import msgspec

from meshnode.api.interface import LEAVE_S
from meshnode.api.views.backup import BackupView, Progress
from meshnode.api.views.clock import ClockRepair
from meshnode.api.views.common import IDENTITY_CHOICE_HINT, CheckReport, Status, parse_table
from meshnode.api.views.members import LeaveView
from meshnode.api.views.metrics import MetricView
from meshnode.api.views.pairing import InviteView, NearbyView
from meshnode.api.views.reconcile import VerifyProgress, VerifyReport
from meshnode.engine.core.publish_guard import may_publish
from meshnode.engine.delivery.policy import PolicyChange
from meshnode.engine.members.authority import check_can_leave
from meshnode.errors import BusyError, CloseCode, ClosedError, NotFoundError, UsageError
from meshnode.features.adoption.capture_task import sign_captured
from meshnode.features.backup.backup import backup
from meshnode.features.discovery.snapshot import DISABLED_AT_START, MDNS_OFF, DiscoverySnapshot
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.identity.renewal import finish_renewal
from meshnode.features.members import administration
from meshnode.features.pairing import invite_management
from meshnode.features.pairing.nearby_host import PairingMode
from meshnode.features.reconcile.service import Verification, named_peer
from meshnode.features.replication.network import Network
from meshnode.features.replication.peer_status import PeerState
from meshnode.features.retention.maintenance import follow_purges, run_maintenance
from meshnode.features.settings.reload import ReloadOperations
from meshnode.features.status.discovery_report import OFFLINE_MESSAGE
from meshnode.features.status.metrics import RuntimeMetrics, collect_metrics, link_metrics, read_stored_metrics
from meshnode.features.status.overview import SOFTWARE
from meshnode.home.config import Config
from meshnode.home.database_file import database_of
from meshnode.home.default_path import default_home
from meshnode.home.directory import Home
from meshnode.home.interfaces import reachable_addresses, select_interfaces
from meshnode.home.lock import LOCK_WAIT_S, HomeLock, acquire_lock, holder_of
from meshnode.home.move_marker import check_not_moved
from meshnode.home.network_settings import NetworkSettings
from meshnode.limits import INVITE_TTL_MS, NEARBY_LONGEST_MS, NEARBY_TTL_MS
from meshnode.model.membership import Membership
from meshnode.model.site import SiteKey, site_text
from meshnode.node.embedded_api import WAIT_POLL_S, EmbeddedOperations
from meshnode.node.local import LocalNode
from meshnode.node.network_setup import create_network
from meshnode.node.open_options import OpenOptions, Settings, check_same_mesh, database_path, path_of, use_database
from meshnode.runtime.bootstrap import create_mesh
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite.database import Tx
from meshnode.util.notifier import ChangeNotifier
from meshnode.util.tasks import run_in_thread_shielded

T = TypeVar("T")


class Node(EmbeddedOperations, ReloadOperations, LocalNode):
    """A running node: `async with Node.open(folder) as node:`. One event loop only; see `BlockingNode` for threads.

    `config` stands for all that `config.toml` says, and `lock` is the home's lock where the caller took it already; the
    rest is said of `open`. Every method raises errors of `meshnode.errors` and no others: ClosedError before the node
    was entered, after it was left, and in a forked process.
    """

    def __init__(
        self,
        home: Home | str | os.PathLike[str] | None = None,
        *,
        config: Config | None = None,
        lock: HomeLock | None = None,
        patience_s: float = LOCK_WAIT_S,
        freeze: bool = False,
        wanted: OpenOptions | None = None,
    ) -> None:
        if not isinstance(home, Home):
            home = Home(default_home() if home is None else path_of(home, "home"))
        super().__init__(home, None)
        self._wanted = wanted or OpenOptions(config)
        self._entered = False
        self._freeze = freeze
        self._patience_s = patience_s
        self._lock = lock
        self._network: Network | None = None
        self._started_ms = 0
        self._closed = asyncio.Event()
        self._last_heard: Mapping[bytes, PeerState] = {}
        self._chores: list[asyncio.Task[None]] = []
        self._nearby: PairingMode | None = None
        self._repairing = asyncio.Lock()

    # --- life

    @classmethod
    def open(
        cls,
        home: Home | str | os.PathLike[str] | None = None,
        *,
        database: str | os.PathLike[str] | None = None,
        invite: str = "",
        patience_s: float = LOCK_WAIT_S,
        freeze: bool = True,
        **settings: Unpack[Settings],
    ) -> Self:
        """A node of this device, to be entered: `async with Node.open(name="desk") as node:`.

        `home` is the folder of its keys and settings (default: `MESHNODE_HOME`, else the platform's data folder).
        `database` is the program's own SQLite file, for the node to keep its tables in; one in the home otherwise.
        Where no node lives yet, entering joins the mesh of `invite`, or without one founds a mesh; where one does, an
        invite to another mesh is a UsageError. `settings` are those of `config.toml`, for this run. `freeze` calls
        `gc.freeze()` once in a process, when the first node is open: what is loaded by then is not looked through by
        every full garbage collection any more, which would hold all threads up for 40 ms and more while much comes in.

        Entering raises BusyError where another process, or another Node, has the home and keeps it for `patience_s`
        seconds, ConfigError for settings that cannot be, InviteError and PairingError for an invite that leads
        nowhere, StoreError or TransportError where the database or the UDP port cannot be used.
        """
        wanted = OpenOptions(None, settings, database_path(database), invite)
        return cls(home, patience_s=patience_s, freeze=freeze, wanted=wanted.refused())

    async def __aenter__(self) -> Self:
        if self._entered:
            raise ClosedError("a Node is entered once: open its home again by another one")
        self._entered, self._loop = True, asyncio.get_running_loop()
        if self._wanted.invite and not self.home.founded:
            await self._join()
        await asyncio.to_thread(self.home.prepare)
        self._lock = self._lock or await acquire_lock(self.home.lock_path, "an embedded Node", wait_s=self._patience_s)
        try:
            await self._open()
        except BaseException:
            await self._shut()
            raise
        if self._freeze and not gc.get_freeze_count():  # again would keep what earlier nodes left
            gc.freeze()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self._shut()

    async def close(self) -> None:
        """Leave the node: say goodbye to its links, finish what is being written. Again is nothing more."""
        self._entered = True
        await self._shut()

    async def wait_closed(self) -> None:
        """Until the node has been left."""
        await self._closed.wait()

    async def _join(self) -> None:
        from meshnode.features.pairing.invite_join import join  # of no use to most nodes

        await asyncio.to_thread(self.home.prepare)
        await run_in_thread_shielded(lambda: use_database(self.home, self._wanted.database))
        name = self._wanted.settings.get("name", self.home.config.name)
        await join(self.home, self._wanted.invite, name=name)

    async def _found(self) -> None:
        self.home.refuse_joining()
        await run_in_thread_shielded(lambda: use_database(self.home, self._wanted.database))
        given = self._wanted.settings_of(self.home)
        await create_mesh(
            self.home, name=(given and given.name) or self.home.config.name or platform.node() or "meshnode"
        )

    def _ready(self) -> SiteKey:
        use_database(self.home, self._wanted.database)
        self.home = self.home.reloaded()
        finish_renewal(self.home)
        check_not_moved(self.home)
        return self.home.site_key()

    async def _open(self, *, online: bool = True) -> None:
        if not self.home.founded:
            await self._found()
        key = self._ready() if self.home.passphrase.may_ask else await run_in_thread_shielded(self._ready)
        config = await self._begin(self._wanted.settings_of(self.home))
        self._storage = await asyncio.to_thread(
            lambda: Storage.open(database_of(self.home, key), key, self._recovering)
        )
        engine = self.storage.engine
        if self._wanted.invite:
            check_same_mesh(self._wanted.invite, engine.context.mesh_id)
        self._settings = NetworkSettings(
            key=key,
            mesh_id=engine.context.mesh_id,
            name=config.name or self.home.config.name or platform.node(),
            software=SOFTWARE,
            config=msgspec.structs.replace(config, port=config.port or self.home.port),
            port_asked=config.port not in (0, self.home.port),
            publishing=await self._may_publish(),
        )
        await self._apply_settings(config)
        self._started_ms = wall_ms()
        if online:
            await self._connect()
        self._chores = [
            asyncio.create_task(run_maintenance(self.storage), name="meshnode-house"),
            asyncio.create_task(follow_purges(self.storage, self._ask, self._log_grew), name="meshnode-purges"),
            asyncio.create_task(sign_captured(self.storage, self._log_grew), name="meshnode-capture"),
            asyncio.create_task(self.watch_settings(), name="meshnode-settings"),
        ]
        if online and not self._settings.publishing:
            await self._warn_of_copy()

    async def _shut(self) -> None:
        self._closed.set()
        async with self._repairing:
            await self._stop()
        if self._lock is not None:
            self._lock.release()

    async def _stop(self) -> None:
        for chore in self._chores:
            chore.cancel()
        await asyncio.gather(*self._chores, return_exceptions=True)
        await self._disconnect()
        if self._storage is not None:
            self._storage.changed.ring()
            await self._storage.close()

    @asynccontextmanager
    async def _suspended(self) -> AsyncIterator[None]:
        """Close the network and the database, keeping the home's lock. The node ends if they cannot be reopened."""
        async with self._switching:
            online = self._network is not None
            await self._stop()
            try:
                yield
            finally:
                try:
                    await self._open(online=online)
                except BaseException:
                    self._closed.set()
                    raise

    async def _reconnect(self) -> None:
        async with self._switching:
            if self._network is not None:
                await self._disconnect()
                await self._connect()

    async def _connect(self) -> None:
        self._settings = replace(self._settings, publishing=await self._may_publish())
        network = create_network(self._settings, self.storage)
        await network.start()
        self._network = network

    async def _disconnect(self) -> None:
        await self._close_nearby("the node stopped")
        network, self._network = self._network, None
        if network is not None:
            self._last_heard = {site: replace(each, linked=False) for site, each in network.heard.items()}
            await network.stop(CloseCode.SHUTTING_DOWN, "shutting down")

    async def _warn_of_copy(self) -> None:
        """The database was copied or restored alone (profile §8): say so, and offer nothing until somebody chose."""
        assert self._network is not None
        text = (
            f"the database may be a copy, so nothing is offered to others until its owner chose: {IDENTITY_CHOICE_HINT}"
        )
        await self._network.record_notice("incarnation", None, text)

    # --- what a running node does otherwise

    async def status(self) -> Status:
        """How the node is."""
        status = await super().status()
        network = self._network
        return msgspec.structs.replace(
            status,
            running=True,
            online=network is not None,
            name=self._settings.name,
            pid=os.getpid(),
            port=network.port if network else self._settings.config.port,
            addresses=self._invite_addresses(),
            started_ms=self._started_ms,
            publishing=network.publishing if network else self._settings.publishing,
            discovery=network.finder.state if network else "off",
            discovery_off=await self._what_turned_mdns_off() if network else "",
            skipped_interfaces=dict(network.finder.selection.skipped) if network else {},
            restart_required=list((await self._effective_config()).pending),
        )

    async def check(self, *, repair: bool = False) -> CheckReport:
        """Check the database against its log, and optionally repair it.

        An embedded node raises DamagedError if the file must be rebuilt, because its program may have the file open.
        """
        check, holder = super().check, holder_of(self.home.lock_path)
        if not repair or holder is None or holder.verb != "up":
            return await check(repair=repair)
        from meshnode.features.integrity.repair_service import repair_running

        async def run() -> CheckReport:
            async with self._repairing:
                self.refuse_ended()
                return await repair_running(self.home, self.storage, lambda: check(repair=True), self._suspended)

        return await asyncio.shield(run())  # a client that hangs up must not leave the node half stopped

    async def metrics(self) -> list[MetricView]:
        """What is measured of the node; whoever scrapes keeps no other reader waiting."""
        network, heard = self._network, self._heard()
        links = {driver.peer: link_metrics(driver) for driver in network.live()} if network is not None else {}
        now = RuntimeMetrics(links, network.handshaking if network is not None else 0, self.storage.jobs_waiting())
        stored = await self.storage.read_isolated(lambda tx: read_stored_metrics(self._mesh(tx, heard)))
        return collect_metrics(stored, self.home.database_path, self.storage.meter, now)

    async def backup(
        self,
        file: str | os.PathLike[str],
        *,
        passphrase: str | None = None,
        force: bool = False,
        progress: Progress | None = None,
    ) -> BackupView:
        """Write a verified backup as `meshnode.backup` does. `progress` is called on a worker thread."""
        self.refuse_ended()
        home = self.home
        return await run_in_thread_shielded(
            lambda: backup(file, home, passphrase=passphrase, force=force, progress=progress)
        )

    async def invite(self, ttl_ms: int = INVITE_TTL_MS, *, confirm: bool = False) -> InviteView:
        """Open an invite and answer whoever comes with it."""
        self.refuse_ended()
        view = await super().invite(ttl_ms, confirm=confirm)
        if self._network is not None:
            self._network.invite_opened(view.expires_ms)
        return view

    async def nearby_open(self, ttl_ms: int = NEARBY_TTL_MS) -> NearbyView:
        """Let nearby devices pair, for a short time; opened again, what was under way ends."""
        self.refuse_ended()
        if not 0 < ttl_ms <= NEARBY_LONGEST_MS:
            raise UsageError(f"it can be open for at most {NEARBY_LONGEST_MS // 60_000} minutes")
        founder = await self.storage.write(invite_management.founder_public_key)
        async with self._switching:
            await self._close_nearby("it was opened again")
            if self._network is None:
                raise UsageError("this node is cut off from others on purpose: let it talk again first")
            self._nearby = PairingMode(self._settings, founder, self._network, self.storage)
            await self._nearby.open(ttl_ms)
            return self._nearby.view

    async def nearby(self, *, seen: str = "", timeout_s: float = 0.0) -> NearbyView:
        """How far that is, as soon as it is not `seen`."""
        _ = self.storage
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout_s
        while True:
            rung = self.storage.changed.listen()
            view = NearbyView(state="closed") if self._nearby is None else self._nearby.view
            left = end - loop.time()
            if view.state != seen or left <= 0 or self._ended():
                return view
            await ChangeNotifier.wait(rung, left)

    async def nearby_answer(self, code: str, *, yes: bool) -> NearbyView:
        """The word of the person here on the digits."""
        self.refuse_ended()
        if self._nearby is None:
            raise NotFoundError("this device was not opened to nearby ones: `meshnode nearby --open`")
        return self._nearby.answer(code, yes)

    async def nearby_close(self) -> NearbyView:
        """Let nobody pair any more."""
        self.refuse_ended()
        await self._close_nearby("closed here")
        return await self.nearby()

    async def _close_nearby(self, reason: str) -> None:
        if self._nearby is not None:
            await self._nearby.close(reason)

    async def leave(self, *, timeout_s: float = LEAVE_S) -> LeaveView:
        """Retire this device once the linked members have what it wrote, and wait until they have turned it away."""
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout_s
        await self.storage.write(lambda engine: check_can_leave(engine.context))
        if self._linked():
            await self.wait(timeout_s=timeout_s, live_only=True)
        left = await self._sign(administration.leave)
        while True:
            rung = self.storage.changed.listen()
            told = self._network.turned_away_by if self._network is not None else frozenset()
            patience = end - loop.time()
            if self._linked() <= told or patience <= 0 or self._ended():
                return administration.with_told(left, await self.peers(), set(map(site_text, told)))
            await ChangeNotifier.wait(rung, min(patience, WAIT_POLL_S))

    async def repair_clock(self, *, recovery: str | None = None, passphrase: str | None = None) -> ClockRepair:
        """Trust the system clock, and reissue everything that this device dated later."""
        repair = await super().repair_clock(recovery=recovery, passphrase=passphrase)
        if self._network is not None:
            await self._network.clock_changed()
        return repair

    async def verify(
        self,
        peer: str,
        *,
        table: str | None = None,
        repair: bool = False,
        tell: Callable[[VerifyProgress], None] | None = None,
    ) -> VerifyReport:
        """Compare with a linked member, over the link that stands."""
        only = None if table is None else parse_table(table)
        site, name = await self.storage.read(lambda tx: named_peer(tx, self._others(tx, peer)))
        if self._network is None:
            raise UsageError("this node is cut off from others on purpose: let it talk again first")
        comparing = Verification(self._network, self.storage, site, name, only, tell or (lambda _progress: None))
        return await comparing.run(repair=repair)

    async def set_online(self, online: bool) -> None:
        """Cut this node off, or let it talk again; local reads and writes go on."""
        self.refuse_ended()
        async with self._switching:
            if online and self._network is None:
                await self._connect()
            elif not online:
                await self._disconnect()

    # --- what LocalNode leaves open

    async def _diagnostic_context(self) -> DiagnosticContext:
        return replace(await super()._diagnostic_context(), running=True)

    def _linked(self) -> frozenset[bytes]:
        return self._network.linked if self._network is not None else frozenset()

    def _own_name(self) -> str:
        return self._settings.name

    async def _took_in(self, *, membership_changed: bool, answered: bool = False) -> None:
        if self._network is not None:
            if answered:
                self._network.answered()
            if membership_changed:
                await self._network.membership_changed()
            self._network.log_grew()

    async def _follow(self, config: Config, changed: Sequence[str]) -> None:
        others = {name: getattr(config, name) for name in changed}
        await self._apply_settings(config)
        self._settings = replace(self._settings, config=msgspec.structs.replace(self._settings.config, **others))
        if self._network is not None:
            await self._network.follow(self._settings.config)

    async def _policy_changed(self, change: PolicyChange) -> None:
        if self._network is not None and change.any:
            await self._network.policy_changed(change)

    def _membership(self, _tx: Tx) -> Membership:
        return self.storage.engine.context.membership

    def _heard(self) -> Mapping[bytes, PeerState]:
        return self._network.heard if self._network is not None else self._last_heard

    def _hurry(self) -> None:
        if self._network is not None:
            self._network.hurry()

    def _poll_s(self) -> float | None:
        return None

    def _ended(self) -> bool:
        return self._closed.is_set()

    def _invite_addresses(self) -> list[str]:
        port = self._network.port if self._network is not None else self._settings.config.port
        return reachable_addresses(self._settings.config, port)

    async def _scan_network(self, seconds: float) -> tuple[DiscoverySnapshot, str]:
        if self._network is None:
            return DiscoverySnapshot(
                OFFLINE_MESSAGE, select_interfaces(self._settings.config), deaf=OFFLINE_MESSAGE
            ), OFFLINE_MESSAGE
        around = await self._network.finder.look(seconds)
        off = await self._what_turned_mdns_off()
        return replace(around, deaf=off or around.deaf), ""

    async def _what_turned_mdns_off(self) -> str:
        """The settings, or whoever started the node; nothing while it is on."""
        force = await self._effective_config()
        if force.config.mdns_enabled:
            return ""
        return DISABLED_AT_START if "mdns_enabled" in force.overridden else MDNS_OFF

    async def _wake(self, sites: Sequence[bytes]) -> None:
        if self._network is not None:
            await self._network.wake(sites)

    async def _may_publish(self) -> bool:
        beside = self.home.incarnation()
        return await self.storage.read(lambda tx: may_publish(tx, beside))

    async def _resumed(self) -> None:
        self._settings = replace(self._settings, publishing=True)
        if self._network is not None:
            await self._network.resumed()

    async def _sign(self, job: Callable[[Engine], T]) -> T:
        result = await self._write(job)
        if self._network is not None:
            await self._network.membership_changed()
            self._network.log_grew()
        return result

    async def _let_in(self) -> None:
        if self._network is not None:
            await self._network.joined()

    async def _ask(self) -> None:
        if self._network is not None:
            await self._network.ask()

    def _recovering(self) -> bool:
        return self._network is not None and self._network.recovering

    def _log_grew(self) -> None:
        if self._network is not None:
            self._network.log_grew()

    def _written(self, done: asyncio.Future[T]) -> None:
        if done.exception() is None:  # looked at, so that asyncio logs nothing where the caller is gone
            self._log_grew()

    async def _write(self, job: Callable[[Engine], T], *, joinable: bool = False) -> T:
        if self._recovering():
            raise BusyError(
                "this node was restored from an older copy and waits for its own history from a peer, half a minute at "
                "most: try again"
            )
        # Where it is the next job, links ask for it beforehand: their frames are then staged in its transaction.
        is_next = joinable and self.storage.is_free
        written = self.storage.submit(job, joinable=joinable)
        if is_next:
            self._log_grew()
        else:
            written.add_done_callback(self._written)
            written = asyncio.shield(written)  # what a cancelled caller wrote goes out too
        result = await written
        await asyncio.sleep(0)  # links have their turn before the caller goes on, and builds an answer
        return result
