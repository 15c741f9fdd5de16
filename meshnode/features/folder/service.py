"""The background task behind `sync_folder`. It polls, because network drives send no change notifications."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from nacl.exceptions import CryptoError

from meshnode.engine.core.publish_guard import may_publish
from meshnode.errors import MeshError, reason_of
from meshnode.features.bundles.service import BundleService
from meshnode.features.folder.exchange import PeerExchange
from meshnode.features.folder.retirement_file import write_retirement
from meshnode.features.replication.mesh import FolderInbox, Mesh
from meshnode.model.site import site_text
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import cancel_and_wait
from meshnode.util.tasks import run_in_thread_shielded as in_thread

POLL_S: Final = 1.0
RETRY_POLLS: Final = 60  # between attempts at a file that failed; also the longest pause after an error

logger = logging.getLogger("meshnode.folder")


class FolderSync:
    """Exchanges files with every other member while the node is online. Its task starts at once."""

    def __init__(self, runtime: Runtime, mesh: Mesh, bundles: BundleService) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._bundles = bundles
        self._folder = runtime.home.path / os.path.expanduser(mesh.config.sync_folder)
        self._exchanges: dict[bytes, PeerExchange] = {}
        self._errors: list[str] = []
        self._lock = asyncio.Lock()
        self._linked: frozenset[bytes] = frozenset()
        self._stored: asyncio.Event | None = None  # set once the database has changed since the last round
        self.task = asyncio.create_task(self._follow(), name="meshnode-folder")

    async def stop(self) -> None:
        """Finish the round in progress, so that a short run receives too, and leave the last changes in the folder."""
        async with self._lock:
            await cancel_and_wait(self.task)
        await self.sync(stopping=True)

    async def sync(self, *, stopping: bool = False) -> None:
        """Read and write the files that are due. A problem is logged when it begins, and shown until it ends.

        `stopping` marks the last run before the node stops, which postpones nothing.
        """
        if self._mesh.network is None:  # the node is offline
            return
        async with self._lock:
            self._errors = []
            with self._collect_errors():
                if await self._scan() or stopping:
                    await self._receive()
                    if stopping:  # adopted files get no later turn to show what was received
                        with suppress(MeshError):  # what was captured earlier must still be sent
                            await self._runtime.files.flush()
                            await self._runtime.sync_whole_files(FLUSH_S)
                    await self._send(stopping=stopping)
            problem = f"{self._folder}: {self._errors[0]}" if self._errors else ""
            if problem and not self._mesh.folder_problem:
                log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work="sync folder", reason=problem)
            self._mesh.folder_problem = problem

    async def _follow(self) -> None:
        """Poll the folder until cancelled, backing off after errors."""
        pause_polls = polls_since_retry = 1
        while True:
            await self.sync()
            pause_polls = min(2 * pause_polls, RETRY_POLLS) if self._errors else 1
            await asyncio.sleep(pause_polls * POLL_S)
            polls_since_retry += pause_polls
            # Now and then, retry the files that failed. Clearing `_stored` forces a full run although nothing changed.
            if polls_since_retry >= RETRY_POLLS:
                polls_since_retry, self._stored = 0, None
                for exchange in self._exchanges.values():
                    exchange.retry()

    async def _scan(self) -> bool:
        """List the folder, and return whether there may be work."""
        runtime, settings = self._runtime, self._mesh.settings
        for member in runtime.storage.engine.context.membership.members():
            if member.site != settings.key.site and member.site not in self._exchanges:
                with suppress(CryptoError):  # no device can have an invalid key
                    self._exchanges[member.site] = PeerExchange(runtime, self._bundles, settings, self._folder, member)
        # `_stored` is set if the store has changed since the last scan. A peer that has disconnected may need files.
        has_news = self._stored is None or self._stored.is_set() or self._linked != runtime.peers.linked
        self._stored, self._linked = runtime.storage.changed.listen(), runtime.peers.linked
        # An exchange `is_deferred` if a bundle is due, but the last one was too recent.
        is_unfinished = bool(self._mesh.folder_problem) or any(each.is_deferred for each in self._exchanges.values())
        return await in_thread(self._list_files) or has_news or is_unfinished

    def _list_files(self) -> bool:
        """Refresh every peer's file listing, and return whether any changed. Blocks."""
        self._folder.stat()  # raises if it is not mounted
        changed = [each.scan() for each in self._exchanges.values()]
        return any(changed)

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
            unread=frozenset(site_text(site) for site, each in active.items() if each.unread_bundles(states[site])),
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
        """Return whether both this device and `site` are still members."""
        return not self._is_retired(site) and not self._is_retired(self._mesh.settings.key.site)

    def _is_retired(self, site: bytes) -> bool:
        """Return whether `site` is retired or is not a known member."""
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
            # Log the traceback once, not on every poll while the problem lasts.
            if not self._mesh.folder_problem:
                log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work="sync folder")
            self._errors.append(f"internal error ({type(error).__name__})")
