"""`Node`: startup and shutdown of a running device, embedded in a program or run by `meshnode up`.

The network's libraries are imported with this module. If one of the node's threads imported them later, the program's
own import of the same package could fail at that moment.
"""

from __future__ import annotations  # `inspect.signature` cannot resolve names imported only for type checking

import asyncio
import atexit
import gc
import os
import platform
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Self, Unpack

import cryptography.hazmat.backends.openssl  # noqa: F401 - the first TLS handshake would import it
from msgspec.structs import replace

from meshnode.admin.settings.service import store_policy
from meshnode.admin.status import alerts
from meshnode.admin.status.sending import log_unsent, send_last_save
from meshnode.api.views.backup import BackupView, Progress
from meshnode.api.views.common import IDENTITY_CHOICE_HINT, CheckReport, Values
from meshnode.api.views.pairing import PairingState
from meshnode.api.views.replication import SyncStatus
from meshnode.engine.core import ancestry_periods
from meshnode.errors import CloseCode, ClosedError, CorruptStateError, DamagedError, UsageError
from meshnode.home import location
from meshnode.home.app_home import app_home, app_name, default_home
from meshnode.home.config import Config, require_enabled
from meshnode.home.directory import Home
from meshnode.home.lock import EMBEDDED, LOCK_WAIT_S, HomeLock, acquire_lock, holder_of
from meshnode.home.move_marker import check_not_moved
from meshnode.home.network_settings import SOFTWARE, NetworkSettings
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.mesh.pairing.invite_join import join
from meshnode.mesh.pairing.invite_listener import InviteListener
from meshnode.mesh.replication.network import Network
from meshnode.mesh.retention.history_limit import limit_history
from meshnode.mesh.retention.maintenance import finish_evictions, follow_purges, follow_requests, run_maintenance
from meshnode.mesh.retention.upkeep import finish_upkeep
from meshnode.model.site import SiteKey
from meshnode.node.callbacks import ErrorCallback, Subscription, report_error, subscribe_on_loop
from meshnode.node.control_socket import serve_control
from meshnode.node.everyday import everyday_dir
from meshnode.node.local import LocalNode, open_storage
from meshnode.node.open_options import OpenOptions, Settings, has_outlived_home, use_database
from meshnode.node.pairing import Pairing
from meshnode.recovery.identity.renewal import finish_renewal
from meshnode.recovery.reconcile.coordinator import ComparisonCoordinator
from meshnode.runtime.bootstrap import create_mesh
from meshnode.runtime.storage import wall_ms
from meshnode.store.delivery.site_names import store_own_name
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.meta import may_publish
from meshnode.util.paths import database_path, path_of
from meshnode.util.public_errors import public_methods
from meshnode.util.supervisor import Work, report_success
from meshnode.util.tasks import cancel_and_wait, run_in_thread_shielded

if TYPE_CHECKING:
    from meshnode.node.database.database import Database
    from meshnode.offline.folder.service import FolderSync

_CLEANUP, _COMPACTION = "cleaning up the database", "compacting old history"  # `finish_upkeep` takes these over


@public_methods
class Node(LocalNode):
    """A running node: `async with Node.open(folder) as node:`.

    Most applications need only `database` or `table` for rows, `pairing` for devices, `on_status` and `wait_synced` for
    the state of sync, and `conflicts`, `explain_conflicts` and `settle_conflicts`. `dir(node)` lists the everyday
    members, and `dir(Node)` lists all.

    Use a node from one event loop only; `BlockingNode` is for threads. Tables are named `name` or `schema.name`, and
    devices by name, site ID or short ID. Methods raise only errors from `meshnode.errors`. They raise ClosedError
    before the node is entered, after it is closed, and in a forked process.

    In the constructor, `config` replaces `config.toml`, and `lock` is the home's lock if the caller already holds it.
    See `open` for the other arguments.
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
        super().__init__(home, None, running=True)
        self._mesh = self._services.mesh
        self._options = wanted or OpenOptions(config)
        self._entered = False
        self._freeze = freeze
        self._lock_timeout_s = patience_s
        self._lock = lock
        self._tasks: list[asyncio.Task[None]] = []
        self._folder: FolderSync | None = None
        self._repairing = asyncio.Lock()
        self._servers = AsyncExitStack()

    def __dir__(self) -> list[str]:
        return everyday_dir(self, Node)

    @classmethod
    def open(
        cls,
        home: Home | str | os.PathLike[str] | None = None,
        *,
        app: str | None = None,
        database: str | os.PathLike[str] | None = None,
        invite: str = "",
        control: bool = False,
        patience_s: float = LOCK_WAIT_S,
        freeze: bool = True,
        **settings: Unpack[Settings],
    ) -> Self:
        """Return a node that starts when entered: `async with Node.open(name="desk") as node:`.

        `home` is the directory for keys and settings (default: `MESHNODE_HOME`, or the platform's data directory).
        Pass `app` instead to use the application's own home, `app_home(app)`, which commands select with `--app`.
        It never pairs with a node of another application.
        `database` is the SQLite file for the tables (default: a file in the home). `settings` override `config.toml`
        for this run.

        A new home joins the mesh of `invite`, or creates a mesh if there is no invite. An existing home in another
        mesh moves there with its rows, as with `join`, but raises UsageError if its mesh has other members.

        `control` serves the control socket, so that `meshnode` commands, the dashboard and attached apps can use the
        node while it runs. Only the same user can connect.

        `freeze` calls `gc.freeze()` as the first node of the process starts. Otherwise each full garbage collection
        scans all loaded code, which pauses every thread for 40 ms or more under load.

        Entering raises BusyError if the home stays locked for `patience_s` seconds, ConfigError for invalid settings,
        InviteError or PairingError if joining fails, StoreError if the database cannot be used, and TransportError if
        a `port` or `listen` that was passed cannot. If the network fails to start otherwise, the node opens offline,
        and `on_status` reports the problem `network-failed`.
        """
        if app is not None:
            if home is not None:
                raise UsageError("pass either `home` or `app`, not both")
            home = app_home(app)
        wanted = OpenOptions(None, settings, database_path(database), invite, control, may_start_offline=True)
        return cls(home, patience_s=patience_s, freeze=freeze, wanted=wanted.validated())

    async def __aenter__(self) -> Self:
        if self._entered:
            raise ClosedError("a Node can be entered only once: call Node.open() again")
        self._entered, self._runtime.loop = True, asyncio.get_running_loop()
        if self._options.invite and not self.home.founded:  # the home has no mesh yet
            await self._join()
        await asyncio.to_thread(self.home.prepare)
        self._lock = self._lock or await acquire_lock(
            self.home.lock_path, EMBEDDED, wait_s=self._lock_timeout_s, control=self._options.control
        )
        try:
            await self._open()
            await self._merge_if_invited()
            if self._options.control:
                await self._servers.enter_async_context(serve_control(self, self.home, self._mesh.settings.config))
        except BaseException as error:
            if isinstance(error, DamagedError | CorruptStateError) and self._is_embedded:
                error.args = (f"{error}. In Python, call `meshnode.repair(home)`",)
            await self._shutdown()
            raise
        if self._freeze and not gc.get_freeze_count():  # a later node would freeze earlier nodes' garbage
            gc.freeze()
            atexit.register(gc.unfreeze)  # or the program's open files and connections would never be flushed
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self._shutdown()

    async def close(self) -> None:
        """Send the last changes to connected peers, within a time limit, and finish pending writes. Idempotent."""
        self._entered = True  # so that it cannot be started later
        await self._shutdown()

    async def wait_closed(self) -> None:
        """Wait until the node is closed."""
        await self._runtime.closing.wait()

    async def set_online(self, online: bool) -> None:
        """Stop or restart all networking. Local reads and writes continue while the node is offline.

        Going online raises UsageError if the node was started with the setting `enabled` false, and TransportError if
        the network cannot start.
        """
        self.refuse_ended()
        async with self._mesh.lock:
            if online and self._network is None:
                require_enabled(self._mesh.settings.config)
                await self._connect()
            elif not online:
                self._mesh.is_online = False
                await self._disconnect()
        self.storage.changed.notify()  # wakes the subscribers to the status

    async def database(
        self,
        file: str | os.PathLike[str],
        *,
        name: str | None = None,
        local: Iterable[str] = (),
        synced: Iterable[str] = (),
        merge: Mapping[str, str] | None = None,
        profile: str | os.PathLike[str] | None = None,
        setup: Callable[[sqlite3.Connection], object] | None = None,
        id_block: int | None = None,
    ) -> Database:
        """Create or adopt the application's own SQLite file, and return a handle to it. Call this at every start.

        A new file is empty until the application creates a table. Each table syncs or gives a `SyncWarning`. `name`
        tells several files apart, and cannot change. `local` lists what never leaves this device, as `table` or
        `table.column`. That holds until a later release lists it in `synced`. `merge` maps `table.column` to a merge
        rule. All three may name what a migration has yet to add.

        `setup` is called with each connection to the file, the node's too, and on any thread. It defines the functions
        and collations that the schema uses, or loads extensions. Such a file syncs only after this call.

        `id_block` is the number of integer ids that a device takes at a time. Pass 1024 or less for 32-bit ids.

        `profile` is as for `adopt_file`, which has the other options. It is applied when it differs from the last one
        that this device passed, so that an older version of the application does not undo a newer one's.

        Use this for a file whose schema your program controls, and `adopt_file` for another application's.
        """
        self.refuse_ended()
        from meshnode.app_files.adoption.embedding import arguments  # these load adoption
        from meshnode.node.database import database, opening

        declared = arguments.parse(local, synced, merge, id_block, setup)
        path = path_of(file, "file").absolute()
        adopted = await opening.adopt(self._runtime, self._services, path, name, declared, profile, setup)
        return database.Database(self, adopted)

    def on_status(
        self, callback: Callable[[SyncStatus], object], *, failed: ErrorCallback | None = None
    ) -> Subscription[SyncStatus]:
        """Call `callback` on the event loop with the state of sync, now and whenever it changes.

        Use this for an indicator. `follow_status` is its iterator form, and `status` is a full report for diagnosis.
        """
        self.refuse_ended()
        return subscribe_on_loop(self.follow_status(), callback, failed)

    def on_unsynced(
        self, callback: Callable[[list[Values]], object], table: str, *, failed: ErrorCallback | None = None
    ) -> Subscription[list[Values]]:
        """Call `callback` on the event loop with the result of `unsynced`, now and whenever it changes."""
        self.refuse_ended()
        return subscribe_on_loop(self.follow_unsynced(table), callback, failed)

    def pairing(self, callback: Callable[[PairingState], object]) -> Pairing:
        """Return an object that pairs this device with another, and calls `callback` on the loop with each state.

        Use this in a user interface, rather than `nearby_open`, `pair` and their steps. A script needs only `invite`
        and `join`.
        """
        self.refuse_ended()
        return Pairing(self, self._runtime, lambda call: call(), callback)

    async def check(self, *, repair: bool = False, invite: str | None = None) -> CheckReport:
        """Check the database against its log, and report the differences. This reads the whole database.

        With `repair`, fix the differences and request lost events from peers. An embedded node raises DamagedError if
        the file must be rebuilt, because its program may have the file open. Otherwise `invite` supplies the
        membership for the new file.
        """
        self.refuse_ended()
        if not repair:
            return await self._services.integrity.check()
        in_place = partial(self._services.integrity.repair_in_place, self._reconnect)
        # Only `meshnode up` can close the database and rebuild its file, since no application shares its process.
        if self._is_embedded:
            return await in_place()
        from meshnode.recovery.integrity.repair_service import repair_running

        async def run() -> CheckReport:
            async with self._repairing:
                self.refuse_ended()
                return await repair_running(self.home, self.storage, in_place, self._suspended, invite or "")

        return await asyncio.shield(run())  # a client that hangs up must not leave the node half stopped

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
        from meshnode.recovery.backup.backup import backup  # most runs do not need it

        write = partial(backup, file, self.home, passphrase=passphrase, force=force, progress=progress)
        return await run_in_thread_shielded(write)

    async def watch_settings(self) -> None:
        """Reload `config.toml` whenever it is saved, until cancelled. An open node already does this."""
        await self._services.live_config.watch()

    async def _join(self) -> None:
        """Make a new home a member of the invite's mesh. Of this run's overrides, pairing needs only the network's."""
        config = self._options.settings_of(self.home) or self.home.config
        require_enabled(config)
        if await asyncio.to_thread(has_outlived_home, self.home, self._options.database):
            return  # it joins with those rows, once it is open
        await asyncio.to_thread(self.home.prepare)
        await run_in_thread_shielded(lambda: use_database(self.home, self._options.database))
        name = self._options.settings.get("name", self.home.config.name)
        needed = ("listen", "transports", "iroh_relays", "iroh_relay_token_file", "iroh_discovery")
        network = {each: getattr(config, each) for each in needed}
        config = replace(self.home.config, **network)
        home = Home(self.home.path, config, passphrase=self.home.passphrase, encrypt=self.home.encrypt)
        await join(home, self._options.invite, name=name)

    async def _merge_if_invited(self) -> None:
        """Move an existing home and its rows into the invite's mesh, unless it already belongs to it."""
        invite = self._options.invite
        if invite and parse_invite_untrusted(invite).mesh_id != self._mesh.settings.mesh_id:
            await self.join(invite)

    async def _create_mesh(self) -> None:
        """Create a mesh in a new home, unless an interrupted join is pending there."""
        self.home.refuse_joining()
        await run_in_thread_shielded(lambda: use_database(self.home, self._options.database))
        # A name passed to `open` takes precedence over the one in `config.toml`, and that over the host name.
        run_config = self._options.settings_of(self.home)
        await create_mesh(
            self.home, name=(run_config and run_config.name) or self.home.config.name or platform.node() or "meshnode"
        )

    def _prepare_home(self) -> SiteKey:
        """Finish an interrupted identity renewal, check that this home may run, and return its key. Blocks on disk."""
        if self.home.encrypt:
            from meshnode.recovery.identity.home_encryption import encrypt_home  # slow to load

            encrypt_home(self.home)
        use_database(self.home, self._options.database)
        self._runtime.home = self.home.reloaded()
        finish_renewal(self.home)
        check_not_moved(self.home)
        location.warn_if_unsafe(self.home.path)
        return self.home.site_key()

    async def _open(self) -> None:
        """Load the key and settings, open the database and start. A new home first gets a mesh of its own."""
        if not self.home.founded:
            await self._create_mesh()
        # A passphrase prompt must stay on the thread that has the terminal.
        key = self._prepare_home() if self.home.passphrase.may_ask else await run_in_thread_shielded(self._prepare_home)
        config = await self._services.live_config.load(self._options.settings_of(self.home))
        await self._open_storage(key)
        self._mesh.settings = NetworkSettings(
            key=key,
            mesh_id=self.storage.engine.context.mesh_id,
            name=config.name or self.home.config.name or platform.node(),
            software=SOFTWARE,
            config=replace(config, port=config.port or self.home.port),
            port_asked=config.port not in (0, self.home.port),  # a port that the user chose has no fallback
            publishing=await self._may_publish(),
            app=app_name(self.home.path),
            may_dial=self._options.may_dial,
        )
        self._services.preload()
        await self._start(online=config.enabled)

    async def _open_storage(self, key: SiteKey) -> None:
        """Open the database. Local writes wait while a restored node fetches its own history from a peer."""
        storage = await asyncio.to_thread(
            open_storage, self.home, key, lambda: self._runtime.peers.recovering, is_embedded=self._is_embedded
        )
        if (closed := self._runtime.opened_storage) is not None:  # by a rebuild, which subscribers and servers outlast
            storage.changed, storage.supervisor = closed.changed, closed.supervisor
        self._runtime.opened_storage = storage
        # Opening may have moved the store out of an adopted file, which changes the setting `database`.
        self._services.live_config.follow_store_move()

    async def _start(self, *, online: bool) -> None:
        """Start adoption, the background tasks and, if `online`, the network, on a database that was just opened."""
        await store_policy(self._runtime, self._mesh.settings.config)
        name = self._mesh.settings.name
        await self.storage.transact(lambda context, tx: store_own_name(tx, context.membership, name))
        if self._options.database:  # see `has_outlived_home`
            await self.storage.transact(lambda _, tx: meta.write(tx, meta.HOME, os.fsencode(self.home.path)))
        self._runtime.started_ms = wall_ms()
        # Tell the members from when this site's events record what they replace, before the files' writes are signed.
        await self.storage.transact(ancestry_periods.announce)
        self._mesh.folder_inbox = None  # unknown until the sync folder is read again
        await self._services.start_adoption()
        self._services.definitions.attach()  # from now on, definitions are exchanged within transactions
        await self._services.definitions.update()
        if online:
            await self._connect_at_start()
        self._start_tasks()
        if online and not self._mesh.settings.publishing:  # protocol §8.8
            text = f"the database may be a copy, so this device is not sending changes: {IDENTITY_CHOICE_HINT}"
            await self.storage.transact(lambda context, tx: context.record_notice(tx, "incarnation", None, text))

    def _start_tasks(self) -> None:
        runtime, storage, services = self._runtime, self.storage, self._services
        tasks: dict[str, Work] = {
            _CLEANUP: partial(run_maintenance, storage, self._mesh),
            "finishing an eviction": partial(finish_evictions, storage, self._mesh),
            "requesting history after a purge": partial(follow_purges, storage, lambda: runtime.peers.log_grew()),
            "requesting a table's history": partial(follow_requests, storage, lambda: runtime.peers.ask()),
            _COMPACTION: partial(limit_history, storage, self._mesh),
            "starting to sync the adopted files": services.follow_files,
            "starting to sync the whole files": services.follow_whole_files,
            "publishing database states": services.follow_states,
            "exchanging table definitions": services.definitions.follow,
            "merging concurrent edits": services.write_backs.follow,
            "recording notices": partial(alerts.follow, runtime),
            "reloading the settings": self.watch_settings,
        }
        self._tasks = [runtime.supervisor.start(work, run) for work, run in tasks.items()]
        self._start_folder()

    def _start_folder(self) -> None:
        """Start the exchange through the sync folder, now or as soon as one is set."""

        def start() -> None:
            from meshnode.offline.folder.service import FolderSync  # most nodes do not need it

            self._folder = FolderSync(self._runtime, self._mesh, self._services.bundles)
            self._tasks.append(self._folder.task)

        async def start_later() -> None:
            if not self._mesh.config.sync_folder:
                report_success()
                await self.storage.changed.until(lambda: bool(self._mesh.config.sync_folder))
            start()

        if self._mesh.config.sync_folder:
            start()
        else:
            self._tasks.append(self._runtime.supervisor.start("starting to use the sync folder", start_later))

    async def _shutdown(self) -> None:
        """Stop everything and release the home's lock, after any repair in progress. Idempotent."""
        try:
            await self._servers.aclose()  # first, so that requests in progress can finish
            async with self._repairing:  # a repair that fails ends the node
                if self._network and self._network.linked and self._network.publishing and not self._runtime.closed:
                    await send_last_save(self._runtime, self._mesh)
                if self._folder is not None and not self._runtime.closed:
                    await self._folder.stop()  # writes the last changes to the sync folder
                if self._network and not self._runtime.closed:
                    await log_unsent(self._runtime, self._mesh)
                if self._tasks and not self._runtime.closed:
                    await cancel_and_wait(*(each for each in self._tasks if each.get_name() in (_CLEANUP, _COMPACTION)))
                    await finish_upkeep(self._runtime, self._mesh)
        finally:
            self._runtime.closing.set()
            async with self._repairing:
                await self._stop()
            self._runtime.cleanups.close()
            if self._lock is not None:
                self._lock.release()

    async def _stop(self) -> None:
        """Stop the background tasks and the network, and close the database if startup got as far as opening it."""
        await cancel_and_wait(*self._tasks)
        await self._disconnect()
        if self._runtime.opened_storage is not None:
            self._runtime.opened_storage.changed.notify()  # wakes subscribers, so that they notice the close
            await self._runtime.opened_storage.close()

    @asynccontextmanager
    async def _suspended(self) -> AsyncIterator[None]:
        """Close the network and the database, keeping the home's lock. The node ends if they cannot be reopened."""
        async with self._mesh.lock:
            online = self._network is not None
            await self._stop()
            try:
                yield
            finally:
                try:
                    await self._open_storage(self._mesh.settings.key)
                    self._mesh.settings = replace(self._mesh.settings, publishing=await self._may_publish())
                    await self._start(online=online)
                except BaseException:
                    self._runtime.closing.set()
                    raise

    @asynccontextmanager
    async def _paused(self) -> AsyncIterator[None]:
        """Stop the network and the background tasks while the store moves to another file or mesh."""
        async with self._repairing, self._mesh.lock:
            self.refuse_ended()
            await cancel_and_wait(*self._tasks)
            online = self._network is not None
            await self._disconnect()
            try:
                yield
            finally:
                self._services.live_config.follow_store_move()  # the setting `database` may have changed
                self._services.definitions.attach()  # a new store has no hook for table definitions yet
                self._start_tasks()
                if online:
                    await self._connect()

    async def _reconnect(self) -> None:
        """Restart the network, and thus every peer session. An offline node stays offline."""
        async with self._mesh.lock:
            if self._network is not None:
                await self._disconnect()
                await self._connect()

    async def _connect_at_start(self) -> None:
        """Start the network. If that fails, an application goes on offline, so that its user can reach the data."""
        try:
            await self._connect()
        except Exception as error:
            if not self._options.tolerates(error):
                raise
            report_error(error, "starting the network")

    async def _connect(self) -> None:
        """Start the network, after checking again whether this node may send changes. The status shows a failure."""
        settings = self._mesh.settings = replace(self._mesh.settings, publishing=await self._may_publish())
        pairing, comparisons = InviteListener(settings, self.storage), ComparisonCoordinator(self._runtime)
        try:
            # A peer can connect before `start` returns, and its session must already hear of local writes.
            self._runtime.peers = network = Network(settings, self.storage, pairing=pairing, comparisons=comparisons)
            await network.start()
        except BaseException as error:
            self._mesh.detach(problem=str(error) or type(error).__name__)
            raise
        self._mesh.attach(network)

    async def _disconnect(self) -> None:
        """Stop nearby pairing and close the peer connections, unless the node is already offline."""
        if self._network is not None:
            await self._services.pairing.stop_nearby("this device stopped syncing")
        if (network := self._mesh.detach()) is not None:
            await network.stop(CloseCode.SHUTTING_DOWN, "shutting down")

    async def _may_publish(self) -> bool:
        """Return whether this node may send changes. It may not if its database could be a copy (protocol §8.8)."""
        incarnation = self.home.incarnation()
        return await self.storage.read(lambda tx: may_publish(tx, incarnation))

    @property
    def _is_embedded(self) -> bool:
        holder = holder_of(self.home.lock_path)
        return holder is None or holder.verb != "up"

    @property
    def _network(self) -> Network | None:
        return self._mesh.network
