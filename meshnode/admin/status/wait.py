"""The `wait` operation: repeat the status until nothing remains to be synced, and then compare rows."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from meshnode.admin.status.later_writes import LaterWrites
from meshnode.admin.status.overview import MERGING
from meshnode.admin.status.row_check import RowCheck
from meshnode.admin.status.sending import sent_result
from meshnode.admin.status.service import StatusService
from meshnode.admin.status.wait_result import is_lasting, wait_result, with_reasons, with_rows, with_unsent
from meshnode.api.states import wait_text
from meshnode.api.views.common import PeerView, Status, WaitResult
from meshnode.errors import BehindError
from meshnode.home.config import DISABLED
from meshnode.limits import HANDSHAKE_S
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.peer_status import MeshSnapshot, PeerState, peer_views
from meshnode.model.scope import Scope
from meshnode.model.transports import TRANSPORT_QUIC
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.delivery import peers
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import merge_queue
from meshnode.util.tasks import ChangeNotifier

_RECONNECT_MS = 600_000  # a member that has been away for longer may sync only by bundle or folder
_POLL_S = 1.0  # longest interval between two checks while waiting
_PAUSE_FACTOR = 10  # the pause after a check, as a multiple of its duration
_MAX_PAUSE_S = 0.1

DIAL_S = 3.0  # how long a member on the local network gets to answer a dial
_REDIAL_S: Final = 15.0  # waits that follow each other share a round of dialing


class WaitService:
    def __init__(
        self, runtime: Runtime, mesh: Mesh, status: StatusService, update_definitions: Callable[[], Awaitable[None]]
    ) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._status = status
        self._update_definitions = update_definitions
        self._dialed_at = -_REDIAL_S

    async def wait(self, *, timeout_s: float, live_only: bool = False, sent: bool = False) -> WaitResult:
        await self._runtime.files.note_blob_writes()
        deadline = time.monotonic() + timeout_s
        if sent:
            return await self._until_sent(deadline)
        if not self._runtime.running:  # a stopped node has nothing to wait for
            status = await self._status.status()
            result = wait_result(status, status.peers, wall_ms(), live_only=live_only)
            return replace(result, reason=self._runtime.not_running_reason()) if result.behind or live_only else result
        if timeout_s > 0 and not live_only:
            await self._make_contact(deadline - timeout_s / 2)  # a short wait must have time left to sync
        return await self._until_complete(deadline - time.monotonic(), live_only=live_only)

    async def wait_synced(self, peer: str | None, timeout_s: float) -> WaitResult:
        only = None if peer is None else await self._mesh.read(lambda mesh: self._mesh.others(mesh.tx, peer)[0].site)
        await self._runtime.files.note_blob_writes()
        result = await self._until_complete(timeout_s, only=only, require_contact=True)
        if not result.complete:
            raise BehindError(f"sync is incomplete: {wait_text(result)}", text=result.text or None)
        return result

    async def _make_contact(self, deadline: float) -> None:
        """Give the disconnected members one round of dialing, and the sync folder one reading."""
        mesh, began = self._mesh, time.monotonic()
        sites = await mesh.read(MeshSnapshot.active_others)
        round_s = DIAL_S if set(mesh.config.transports) == {TRANSPORT_QUIC} else HANDSHAKE_S
        while (network := mesh.network) and (absent := {site for site in sites if not network.driver_to(site)}):
            if began > self._dialed_at + _REDIAL_S:
                self._dialed_at = began
                await network.wake(absent)
            # A member that has connected may still owe its hello.
            is_dialing = time.monotonic() < self._dialed_at + round_s or absent & network.linked
            is_reading = mesh.config.sync_folder and not mesh.folder_problem and mesh.folder_read_at < began
            if not (is_dialing or is_reading) or time.monotonic() >= deadline:
                return
            await asyncio.sleep(_MAX_PAUSE_S)

    async def _until_sent(self, deadline: float) -> WaitResult:
        """Wait until the files' changes are in the store, and the store's have left this device."""
        while True:
            if self._runtime.running:
                status = await self._status.status_with(await self._sync_files(deadline - time.monotonic()))
            else:
                status = await self._status.status()
            delivery = await self._mesh.read(partial(sent_result, config=self._mesh.config))
            result = with_unsent(delivery, status)
            is_final = delivery.complete and is_lasting(status, [])
            if result.complete or is_final or not self._runtime.running or time.monotonic() >= deadline:
                return result
            await asyncio.sleep(_MAX_PAUSE_S)

    async def _deleted_rows_reason(self, views: Sequence[PeerView]) -> str:
        """Return a reason to keep waiting if a conflict needs a deleted row's values, or "".

        This applies only if no member has answered for the row yet, and one that could was connected a moment ago.
        """
        disconnected = {bytes.fromhex(view.site) for view in views if not (view.linked or view.retired)}
        if not disconnected:
            return ""
        scopes = await self._runtime.storage.read(lambda tx: _scopes_of_recent_peers(tx, disconnected))
        network = self._mesh.network
        rows = await network.comparisons.unasked_rows() if network and scopes else []
        if any(scope.contains(row.schema, row.table) for scope in scopes for row in rows):
            return "the values of deleted rows in conflicts have not been fetched: connect another device"
        return ""

    async def _merge_count(self) -> int | None:
        """Return a counter of automatic merges of concurrent edits, or None while one is queued.

        A merge writes new events, so `wait` checks again if the counter changed during its check.
        """
        storage = self._runtime.storage
        return None if await storage.read(merge_queue.count) else storage.engine.context.pending.merges

    async def _until_complete(
        self, timeout_s: float, *, live_only: bool = False, only: bytes | None = None, require_contact: bool = False
    ) -> WaitResult:
        """Wait until events, blobs, adopted files and rows are all in sync. On timeout, return what is not.

        `live_only` limits the wait to connected members, and `only` to one site. With `require_contact`, stored acks
        are not enough: each member must have connected, or reported through another, since this node came online.
        """
        loop = asyncio.get_running_loop()
        deadline, hurry_at = loop.time() + timeout_s, 0.0
        later = LaterWrites(self._runtime)
        row_check = RowCheck(self._runtime.storage, self._mesh, deadline, later)
        while True:
            stale_files = await self._sync_files(deadline - loop.time())
            if not stale_files:
                later.files_are_signed()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._update_definitions()
            changed = self._runtime.storage.changed.listen()
            check_started = loop.time()
            last_change, merges_before = self._runtime.storage.last_change(), await self._merge_count()
            views = await self._deliveries(later, only, require_contact=require_contact)
            awaited = [view for view in views if not view.retired and (view.linked or not live_only)]
            # The whole status is slow to read, and cannot be good before this is so.
            is_delivered = all(view.is_delivered for view in awaited) and not stale_files
            if is_delivered:
                stale_files = await self._sync_files(deadline - loop.time())  # for the events that have just arrived
            rows = await row_check.compare(awaited) if is_delivered and not stale_files else None
            is_last = loop.time() >= deadline or self._runtime.closed
            if is_last or (rows and not rows.pending):
                status = await self._status.status_with(stale_files)
                is_changing = bool(later.tables) or last_change != self._runtime.storage.last_change()
                status = _as_checked(status, views, is_changing=is_changing)
                result = with_rows(wait_result(status, views, wall_ms(), live_only=live_only), rows)
                if result.complete and (merges_before is None or merges_before != await self._merge_count()):
                    result = with_reasons(result, MERGING)
                if result.complete and not live_only:
                    result = with_reasons(result, await self._deleted_rows_reason(views))
                if result.complete and not (is_last or later.may_end()):
                    continue
                if result.complete or is_last or is_lasting(status, awaited):
                    return result if result.complete or self._mesh.config.enabled else replace(result, reason=DISABLED)
            if loop.time() >= hurry_at:
                hurry_at = loop.time() + _POLL_S  # rate-limited, because hurrying wakes this loop
                self._runtime.peers.hurry()
            # Every ack wakes this loop, and checking all peers each time would cost more than the delivery.
            pause_s = (loop.time() - check_started) * _PAUSE_FACTOR
            await asyncio.sleep(min(pause_s, _MAX_PAUSE_S, deadline - loop.time()))
            await ChangeNotifier.wait(changed, min(deadline - loop.time(), _POLL_S))

    async def _sync_files(self, seconds: float) -> dict[str, str]:
        """Sync the adopted files of both modes with the store. Return why a file is not current, by path."""
        seconds = min(seconds, FLUSH_S)
        return await self._runtime.files.flush(seconds) | await self._runtime.sync_whole_files(seconds)

    async def _deliveries(self, later: LaterWrites, only: bytes | None, *, require_contact: bool) -> list[PeerView]:
        """Return how far the changes that the wait covers are delivered, between this node and each member."""
        before = self._mesh.peer_states
        views = await self._mesh.read(lambda mesh: later.without_them(mesh, peer_views(mesh)))
        now, found = self._mesh.peer_states, []
        for view in views:
            site = bytes.fromhex(view.site)
            state, state_now = before.get(site, PeerState()), now.get(site, PeerState())
            has_contact = state.offered is not None or (view.via and state.report_current)
            # A new connection, whose backlog has not arrived, may have replaced the old one during the read.
            is_unsure = (require_contact and not has_contact) or (state_now.linked and state_now.awaits_backlog)
            if only in (None, site):
                found.append(replace(view, awaits_backlog=True) if is_unsure else view)
        return found


def _as_checked(status: Status, checked: Sequence[PeerView], *, is_changing: bool) -> Status:
    """Return the status with the deliveries as they were before rows were compared, since writing may never stop.

    If it has not stopped, the rows that are being signed or written do not count either.
    """
    earlier, views = {view.site: view for view in checked}, []
    for peer in status.peers:
        view = earlier.get(peer.site, peer)
        if peer.linked and not view.linked:  # its rows were not compared
            view = replace(peer, awaits_backlog=True)
        views.append(replace(view, differences=peer.differences, stuck=view.stuck or peer.stuck))
    files = [replace(file, unsigned=0, pending=0) if is_changing else file for file in status.files]
    return replace(status, peers=views, files=files)


def _scopes_of_recent_peers(tx: Tx, sites: set[bytes]) -> list[Scope]:
    """Return the scopes of those sites that were just connected."""
    seen = {site for site, row in peers.read_all(tx).items() if wall_ms() - row.last_seen_ms < _RECONNECT_MS}
    return [peers.scope_of(tx, site) for site in sites & seen]
