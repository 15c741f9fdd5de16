"""Blobs in the folder. Each has its own file, so that replacing a bundle does not upload them again.

A file holds the blob's parts, each with a length prefix.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from meshnode.engine.apply import deferred_merges
from meshnode.engine.core.context import Context
from meshnode.errors import MalformedError, NoRoomError
from meshnode.features.blobs import parts
from meshnode.features.blobs.upload import write_part_untrusted
from meshnode.features.folder.channel import Channel
from meshnode.features.folder.encryption import EncryptedInput
from meshnode.limits import BLOB_CHUNK_BYTES
from meshnode.model.blobs import Blob
from meshnode.runtime.storage import Storage
from meshnode.store.blobs import content, holders
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import run_in_thread_shielded as in_thread

_LENGTH_BYTES: Final = 4


async def write_blob(storage: Storage, channel: Channel, blob: Blob) -> bool:
    """Write a blob's file. Return False if part of the blob is gone or damaged here."""
    async with channel.create(channel.blob_name(blob)) as file:
        for number in range(blob.chunks + 1):
            data = await storage.read(partial(_stored_part, blob=blob, number=number))
            if data is None:
                return False
            await in_thread(partial(file.write, len(data).to_bytes(_LENGTH_BYTES) + data))
        await in_thread(file.commit)
    return True


async def read_blob(storage: Storage, channel: Channel, blob: Blob, peer: bytes) -> bool:
    """Store a blob from its file. Return False, with a notice, if it is wrong or does not fit."""
    try:
        missing = set(await storage.transact(partial(parts.missing_parts, blob=blob), peer))
        async with channel.open(channel.blob_name(blob)) as file:
            for number in range(blob.chunks + 1):
                data = await in_thread(partial(_next_part_untrusted, file))
                if number in missing:
                    await write_part_untrusted(storage, peer, blob, number, data)
    except (NoRoomError, MalformedError) as error:
        await storage.transact(partial(parts.record_failure, peer, blob, error), peer)
        return False
    await storage.transact(partial(_record_holder, peer=peer, blob=blob))
    # Apply the events that were waiting for this content.
    while storage.engine.context.pending.waiting_rows:
        await storage.transact(deferred_merges.step)
    return True


def _stored_part(tx: Tx, *, blob: Blob, number: int) -> bytes | None:
    """Return a part from this device's store, or None if it is missing or damaged."""
    stored = content.find(tx, blob)
    return None if stored is None else parts.read_part(tx, stored, number)


def _next_part_untrusted(file: EncryptedInput) -> bytes:
    size = int.from_bytes(file.read(_LENGTH_BYTES))
    if size > BLOB_CHUNK_BYTES:
        raise MalformedError("a part of a blob is too large")
    return file.read(size)


def _record_holder(context: Context, tx: Tx, *, peer: bytes, blob: Blob) -> None:
    """Keep the blob from being sent back to the device that it came from."""
    if stored := content.find(tx, blob):
        holders.add(tx, context.sites.number(tx, peer), [stored.no])
