"""The background task behind `sync_folder`. It polls, because network drives send no change notifications."""

import asyncio
import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from nacl.exceptions import CryptoError

from meshnode.errors import MeshError, reason_of
from meshnode.home.config import sync_folder_of
from meshnode.mesh.replication.mesh import FolderInbox, Mesh
from meshnode.model.site import site_text
from meshnode.offline.bundles.service import BundleService
from meshnode.offline.folder.channel import channels
from meshnode.offline.folder.drive import NO_ANSWER, Drive, device_of
from meshnode.offline.folder.exchange import PeerExchange, write_retirement
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.meta import may_publish
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import log_failure, report_success
from meshnode.util.tasks import cancel_and_wait
from meshnode.util.tasks import run_in_thread_shielded as in_thread

POLL_S: Final = 1.0
RETRY_S: Final = 60.0  # between attempts at a file that failed; also the longest pause after an error
_WORK: Final = "using the sync folder"

logger = logging.getLogger("meshnode.folder")


class FolderSync:
    """Exchanges files with every other member while the node is online. Its task starts at once."""

    def __init__(self, runtime: Runtime, mesh: Mesh, bundles: BundleService) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._bundles = bundles
        self._folder: Path | None = None  # follows the setting
        self._drive = Drive()
        self._device: int | None = None  # of the file system on which the folder was last seen
        self._exchanges: dict[bytes, PeerExchange] = {}
        self._errors: list[str] = []
        self._fault: Exception | None = None  # the round's unexpected exception
        self._lock = mesh.folder_lock
        self._linked: frozenset[bytes] = frozenset()
        self._stored: asyncio.Event | None = None  # set once the database has changed since the last round
        self._is_ending = False
        self.task = runtime.supervisor.start(_WORK, self._follow)

    async def stop(self) -> None:
        """Finish the round in progress, so that a short run receives too, and leave the last changes in the folder."""
        self._is_ending = True
        async with self._lock:
            await cancel_and_wait(self.task)
        try:
            await self.sync(stopping=True)
        except Exception as error:  # the node must still close
            log_failure(_WORK, error)

    async def sync(self, *, stopping: bool = False, backing_off: bool = False) -> None:
        """Read and write the files that are due.

        `stopping` marks the last run before the node stops, which postpones nothing. While `backing_off` after an
        error, only a change in the folder leads to another attempt.
        """
        async with self._lock:
            if self._folder != self._configured:
                self._folder, self._drive, self._device = self._configured, Drive(), None
                self._mesh.folder_inbox = None
                self._report("")
            if self._folder is None or self._mesh.network is None:  # the node is offline
                return
            running = asyncio.create_task(self._round(self._folder, stopping=stopping, backing_off=backing_off))
            try:
                await self._wait_for(running)
            finally:
                if running.cancel():  # it is still running, so this task was cancelled
                    self._is_ending = True
                    await self._wait_for(running)
            running.result()

    @property
    def _configured(self) -> Path | None:
        return sync_folder_of(self._runtime.home.path, self._mesh.config)

    async def _follow(self) -> None:
        """Poll the folder until cancelled. After an error, attempts get rarer, but the folder is watched as usual."""
        clock = asyncio.get_running_loop().time
        pause_s, attempt_at, retry_at = POLL_S, 0.0, clock() + RETRY_S
        while True:
            backing_off = clock() < attempt_at
            await self.sync(backing_off=backing_off)
            report_success()
            if not self._mesh.folder_problem:
                pause_s, attempt_at = POLL_S, 0.0
            elif not backing_off:
                pause_s = min(2 * pause_s, RETRY_S)
                attempt_at = clock() + pause_s
            await asyncio.sleep(POLL_S)
            # Now and then, retry the files that failed. Clearing `_stored` forces a full run although nothing changed.
            if clock() >= retry_at:
                retry_at, self._stored = clock() + RETRY_S, None
                for exchange in self._exchanges.values():
                    exchange.retry()

    async def _wait_for(self, running: asyncio.Task[None]) -> None:
        """Wait for a round, and report a drive that hangs. Give that up if the node is stopping or has a new folder."""
        while not running.done():
            await asyncio.wait({running}, timeout=POLL_S)
            if self._drive.is_hung:
                self._report(NO_ANSWER)
                if self._is_ending or self._folder != self._configured:
                    self._drive.abandon()

    async def _round(self, folder: Path, *, stopping: bool, backing_off: bool) -> None:
        self._errors, began = [], time.monotonic()
        with self._collect_errors():
            has_changed = await self._scan(folder)
            if backing_off and not has_changed:
                return
            if self._has_news() or has_changed or stopping:
                await self._receive()
                if stopping:  # adopted files get no later turn to show what was received
                    with suppress(MeshError):  # what was captured earlier must still be sent
                        await self._runtime.files.flush()
                        await self._runtime.sync_whole_files(FLUSH_S)
                    await self._runtime.publish_states()
                await self._send(stopping=stopping)
        if fault := self._fault:
            self._fault = self._device = None  # the next round begins afresh, as with another drive
            raise fault
        self._mesh.folder_read_at = began
        self._report(self._errors[0] if self._errors else "")

    def _report(self, reason: str) -> None:
        """Log a problem when it begins, and show it until it ends, which an empty `reason` says."""
        problem = reason and f"{self._folder}: {reason}"
        if problem and not self._mesh.folder_problem:
            log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work="sync folder", reason=problem)
        if problem != self._mesh.folder_problem:
            self._mesh.folder_problem = problem
            self._runtime.storage.changed.notify()  # wakes the subscribers to the status

    async def _scan(self, folder: Path) -> bool:
        """List the folder, and return whether it has changed. Raises OSError if it is missing."""
        runtime, settings, known_device = self._runtime, self._mesh.settings, self._device
        self._device = None
        self._device = await in_thread(partial(device_of, folder, self._drive))
        if is_new := self._device != known_device:  # it may be another stick, so nothing is known or postponed
            self._exchanges = {}
        for member in runtime.storage.engine.context.membership.members():
            if member.site != settings.key.site and member.site not in self._exchanges:
                with suppress(CryptoError):  # no device can have an invalid key
                    both = channels(folder, self._drive, settings.mesh_id, settings.key, member.public_key)
                    self._exchanges[member.site] = PeerExchange(runtime, self._bundles, settings.name, member, *both)
        return any(await in_thread(lambda: [each.scan() for each in self._exchanges.values()])) or is_new

    def _has_news(self) -> bool:
        """Return whether work was left, or may have arisen since the last call. A peer that has left may need files."""
        runtime = self._runtime
        has_news = self._stored is None or self._stored.is_set() or self._linked != runtime.peers.linked
        self._stored, self._linked = runtime.storage.changed.listen(), runtime.peers.linked
        is_unfinished = any(each.is_deferred or each.inbox.has_unchecked for each in self._exchanges.values())
        return has_news or is_unfinished or bool(self._mesh.folder_problem)

    async def _receive(self) -> None:
        """Import the active peers' files. The status shows their bundles as unread in the meantime."""
        await self._update_unread()
        for site, exchange in self._exchanges.items():
            if self._is_active(site):
                with self._collect_errors():
                    await exchange.receive()
        await self._update_unread()

    async def _update_unread(self) -> None:
        """Publish which peers have unread bundles, and whether any bundle builds on events that are missing here."""
        active = {site: each for site, each in self._exchanges.items() if self._is_active(site)}
        states = {site: await each.read_state() for site, each in active.items()}
        inbox = FolderInbox(
            unread=frozenset(site_text(site) for site, each in active.items() if each.inbox.newest > states[site].read),
            has_gap=any(state.has_gap for state in states.values()),
        )
        if self._mesh.folder_inbox != inbox:
            self._mesh.folder_inbox = inbox
            self._runtime.storage.changed.notify()  # wakes `wait`, which depends on the inbox

    async def _send(self, *, stopping: bool) -> None:
        """Write each active peer's files, or this device's retirement if it has left. Remove those of retired peers."""
        incarnation = self._runtime.incarnation()
        if not await self._runtime.storage.read(lambda tx: may_publish(tx, incarnation)):
            return  # the files may belong to another copy of this device
        for site, exchange in self._exchanges.items():
            with self._collect_errors():
                if self._is_active(site):
                    await exchange.send(stopping=stopping)
                elif not self._is_retired(site):  # so it is this device that is retired
                    await write_retirement(self._runtime, exchange.outbox)
                elif exchange.outbox.files:
                    await in_thread(partial(exchange.outbox.remove, *exchange.outbox.files))

    def _is_active(self, site: bytes) -> bool:
        return not self._is_retired(site) and not self._is_retired(self._mesh.settings.key.site)

    def _is_retired(self, site: bytes) -> bool:
        membership = self._runtime.storage.engine.context.membership
        return membership.key_of(site) is None or membership.retired(site) is not None

    @contextmanager
    def _collect_errors(self) -> Iterator[None]:
        """Keep a failure with one peer from stopping the exchange with the others."""
        try:
            yield
        except OSError as error:
            self._errors.append(reason_of(error))
        except MeshError as error:
            self._errors.append(str(error))
        except Exception as error:
            self._fault = error
