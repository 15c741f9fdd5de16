"""Read what a device has left in the sync folder before it is retired, because its files are ignored afterwards.

This needs no network, so it also works while the node is stopped or offline.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from nacl.exceptions import CryptoError

from meshnode.errors import BehindError, MembershipError, MeshError, reason_of
from meshnode.home.config import sync_folder_of
from meshnode.mesh.blobs.wanted import RowNeeds, wanted_blobs
from meshnode.mesh.replication.mesh import Mesh
from meshnode.model.membership import Member
from meshnode.offline.bundles.service import BundleService
from meshnode.offline.folder.channel import Channel, bundle_name, channels
from meshnode.offline.folder.drive import PATIENCE_S, Drive, device_of
from meshnode.offline.folder.exchange import PeerExchange
from meshnode.runtime.runtime import Runtime
from meshnode.store.blobs import references
from meshnode.store.delivery.folder_state import FolderState
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import run_in_thread_shielded as in_thread


async def read_last_files(runtime: Runtime, mesh: Mesh, bundles: BundleService, member: Member) -> None:
    """Import a member's files, if a folder is set. Raises MembershipError unless all of them could be read."""
    folder = sync_folder_of(runtime.home.path, mesh.config)
    if folder is None:
        return
    try:
        async with _watched_drive() as drive:
            await in_thread(partial(device_of, folder, drive))
            async with _turn(mesh):
                with suppress(CryptoError):  # no device can have an invalid key, so it has left no files
                    await _read(runtime, bundles, member, folder, drive)
    except (OSError, MeshError) as error:
        runtime.check_open()
        reason = reason_of(error) if isinstance(error, OSError) else str(error)
        raise MembershipError(
            f"the device was not retired, because its last changes may be in the sync folder {folder}: {reason}. "
            "Try again once they can be read. To give them up, clear the setting `sync_folder` while you retire it"
        ) from error


async def _read(runtime: Runtime, bundles: BundleService, member: Member, folder: Path, drive: Drive) -> None:
    context = runtime.storage.engine.context
    assert context.key is not None
    outbox, inbox = channels(folder, drive, context.mesh_id, context.key, member.public_key)
    exchange = PeerExchange(runtime, bundles, "", member, outbox, inbox)  # only sending needs this device's name
    await in_thread(exchange.scan)
    if _is_other_folder(await exchange.read_state(), outbox, inbox):
        raise BehindError("files that were in it are gone, as when its drive is not mounted")
    await exchange.receive()
    while inbox.has_unchecked:
        await exchange.receive()
    if inbox.newest > (await exchange.read_state()).read:
        raise BehindError("its newest file is incomplete, is not downloaded, or has changes that were rejected")
    if await runtime.storage.read(partial(_lacks_content, author=member.site)):
        raise BehindError("some of its large values or attachments have not arrived")


def _is_other_folder(state: FolderState, outbox: Channel, inbox: Channel) -> bool:
    """Return whether the folder lacks a bundle that would be there if it were the one in use.

    Each device keeps its latest bundle. Ours only matters if the member has never written any.
    """
    if state.read or inbox.newest:
        return inbox.newest < state.read
    ours = state.vanished or state.written
    return ours != 0 and bundle_name(ours) not in outbox.files


def _lacks_content(tx: Tx, author: bytes) -> bool:
    """Return whether a row or a conflict waits for a blob that this author wrote."""
    written, needs = references.missing(tx, author), RowNeeds(tx)
    return any(each.no in written and needs.includes(each) for each in wanted_blobs(tx))


@asynccontextmanager
async def _watched_drive() -> AsyncIterator[Drive]:
    """Yield a drive whose calls fail once one of them hangs."""
    drive = Drive()

    async def watch() -> None:
        while not drive.is_hung:  # noqa: ASYNC110  # a hung call signals nothing
            await asyncio.sleep(PATIENCE_S / 10)
        drive.abandon()

    watching = asyncio.create_task(watch(), name="meshnode-drive")
    try:
        yield drive
    finally:
        watching.cancel()


@asynccontextmanager
async def _turn(mesh: Mesh) -> AsyncIterator[None]:
    """Wait for the running node's round to end, unless it is stuck. Two imports of one bundle must not overlap."""
    while True:
        with suppress(TimeoutError):
            await asyncio.wait_for(mesh.folder_lock.acquire(), PATIENCE_S)
            break
        if mesh.folder_problem:
            raise BehindError("the node is still reading it")
    try:
        yield
    finally:
        mesh.folder_lock.release()
