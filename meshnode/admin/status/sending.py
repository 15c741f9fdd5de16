"""Whether this device may be turned off: its changes have reached another device or the sync folder."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

from meshnode.api.views.common import PeerView, WaitResult
from meshnode.errors import MeshError
from meshnode.home.config import Config
from meshnode.limits import BULK_ROWS
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.peer_status import MeshSnapshot, peer_views
from meshnode.model.formatting import first_names
from meshnode.runtime.runtime import Runtime
from meshnode.store.delivery import offers
from meshnode.store.delivery.backlog import find_stream
from meshnode.store.delivery.outbound_stream import read_outbound
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.util.log_events import LogEvent, log_event
from meshnode.wire.stream_state import PATH

LAST_SAVE_S: Final = 4.0  # the longest that sending may delay a stop
_CAPTURE_S: Final = 2.5  # the part of it for reading the files
_VERSION_S: Final = 20.0  # in addition, for copying large whole files; a service manager waits for 30 seconds

LOG = logging.getLogger("meshnode.node")


def sent_result(mesh: MeshSnapshot, config: Config) -> WaitResult:
    """Check whether the stored changes can reach the other devices without this one."""
    peers = [peer for peer in peer_views(mesh) if not peer.retired]
    lacking = [peer.name or peer.short for peer in peers if _lacks_changes(peer) and not peer.in_folder]
    if not lacking or any(_can_relay(mesh, peer) for peer in peers):
        return WaitResult(complete=True, members=len(peers))
    folder = " or the sync folder" if config.sync_folder else ""
    reason = f"some changes have not reached {first_names(lacking)}{folder}"
    return WaitResult(complete=False, members=len(peers), reason=reason)


def _lacks_changes(peer: PeerView) -> bool:
    return bool(peer.behind or peer.blobs_behind or peer.stuck)


def _can_relay(mesh: MeshSnapshot, peer: PeerView) -> bool:
    """Return whether a member has everything. One with a narrow scope lacks nothing, and still does not."""
    scope = mesh.offered_to(bytes.fromhex(peer.site)).scope
    return not _lacks_changes(peer) and all(scope.contains(schema, table) for _, schema, table in mesh.applied)


async def send_last_save(runtime: Runtime, mesh: Mesh) -> None:
    """Sign the files' writes, and let the connected members acknowledge them, for up to `LAST_SAVE_S`."""
    runtime.files.begin_closing()
    with suppress(TimeoutError, MeshError):  # `log_unsent` says what is left
        await runtime.sync_whole_files(_VERSION_S)
        async with asyncio.timeout(LAST_SAVE_S):
            await runtime.files.flush(_CAPTURE_S)
            await runtime.publish_states()
            runtime.peers.hurry()
            await runtime.storage.changed.poll(partial(_has_sent_last_save, mesh), bool, 2 * LAST_SAVE_S)


async def _has_sent_last_save(mesh: Mesh) -> bool:
    """Return whether each connected member has everything or, during a bulk transfer, this device's newest event."""
    # This includes a member that has yet to send its hello, as when its connection has just been replaced.
    acked_live = {each.peer: each.session.newest_live_acked for each in mesh.require_network().open_drivers()}

    def has_last_save(snapshot: MeshSnapshot, peer: PeerView) -> bool:
        site = bytes.fromhex(peer.site)
        if site not in acked_live or peer.stuck:
            return True
        if peer.behind <= BULK_ROWS:
            return not (_lacks_changes(peer) or peer.in_flight)
        return _newest_unacked(snapshot, site) <= acked_live[site]

    def read(snapshot: MeshSnapshot) -> bool:
        return all(has_last_save(snapshot, peer) for peer in peer_views(snapshot))

    return await mesh.read(read)


def _newest_unacked(mesh: MeshSnapshot, peer: bytes) -> int:
    """Return the log position of this device's newest event, or 0 if the ordered stream has delivered it to a peer."""
    outbound = read_outbound(mesh.tx, find_stream(mesh.tx, peer, PATH))
    own_no = SiteNumbers().find(mesh.tx, mesh.own) or 0
    return max(offers.newest_of(mesh.tx, own_no, outbound.cursor if outbound else 0, 1), default=0)


async def log_unsent(runtime: Runtime, mesh: Mesh) -> None:
    """Log what a stopping node leaves for its next start. That is normal while the other devices are off."""

    def read(snapshot: MeshSnapshot) -> list[str]:
        from meshnode.admin.status.files import unfinished_work  # slow to load

        result = sent_result(snapshot, mesh.config)
        stale_files = unfinished_work(snapshot.tx, runtime.home.path, snapshot.membership) if result.members else {}
        return [result.reason, *(f"{path}: {why}" for path, why in stale_files.items())]

    if LOG.isEnabledFor(logging.INFO):
        with suppress(MeshError):
            for reason in filter(None, await mesh.read(read)):
                log_event(LOG, logging.INFO, LogEvent.UNSENT, reason=reason)
