"""Store a file or stream as a blob, one chunk per transaction, so that its size does not matter."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, BinaryIO, TypeAlias, cast

from meshnode.errors import MeshError, UsageError, reason_of
from meshnode.features.blobs import garbage
from meshnode.features.blobs.chunk_writes import write_chunk
from meshnode.features.blobs.parts import check_disk
from meshnode.limits import ATTACHMENT_BYTES, BLOB_CHUNK_BYTES
from meshnode.model.blobs import Blob
from meshnode.runtime.storage import Storage
from meshnode.store.blobs import settings, uploads
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.core.context import Context

Stream: TypeAlias = bytes | BinaryIO | Iterable[bytes] | AsyncIterable[bytes]


class Upload:
    """One blob being added. `blob` is set once `run` has finished."""

    def __init__(self, storage: Storage) -> None:
        self.blob: Blob | None = None
        self._storage = storage

    async def run(self, source: Stream, expected: int) -> AsyncGenerator[int]:
        """Store the content, and yield the bytes stored so far. A known size is checked before anything is read."""
        number, size = await self._storage.transact(partial(_begin, size=expected)), 0
        digests: list[bytes] = []
        try:
            async for chunk in _chunks(source):
                size += len(chunk)
                _check_size(size)
                job = partial(_append, at=(number, len(digests)), data=chunk)
                digests.append(await write_chunk(self._storage, job, len(chunk)))
                yield size
            blob = Blob.of_digests(digests, size)
            await self._storage.transact(lambda context, tx: uploads.finish(tx, number, blob, context.env.wall_ms()))
            self.blob = blob
        finally:
            # This also runs after success. It only removes an upload that has not been given a hash.
            with suppress(MeshError):  # the next start cleans up instead
                await self._storage.transact(lambda _context, tx: uploads.abandon(tx, number))
                # Each transaction deletes only a part, and returns whether it found any.
                while await self._storage.transact(lambda _context, tx: garbage.remove_abandoned(tx)):
                    pass


def _check_size(size: int) -> None:
    if size > ATTACHMENT_BYTES:
        raise UsageError(f"an attachment can have at most {ATTACHMENT_BYTES:,} bytes, and this one has {size:,}")


def _check_room(context: Context, tx: Tx, size: int) -> None:
    settings.check_quota(tx, size)
    check_disk(context, size)


def _begin(context: Context, tx: Tx, *, size: int) -> int:
    """Start an upload, and return its blob's number. `size` is 0 if it is unknown."""
    _check_size(size)
    _check_room(context, tx, size)
    return uploads.begin(tx, context.env.wall_ms())


def _append(context: Context, tx: Tx, *, at: tuple[int, int], data: bytes) -> bytes:
    """Store a chunk, and return its digest. `at` has the numbers of the blob and of the chunk."""
    _check_room(context, tx, len(data))
    return uploads.append(tx, *at, data, context.env.wall_ms())


async def _chunks(source: Stream) -> AsyncIterator[bytes]:
    buffer = bytearray()
    async for piece in _pieces(source):
        if not isinstance(piece, bytes | bytearray | memoryview):
            raise UsageError(f"an attachment's content must be bytes, not {type(piece).__name__}")
        rest = memoryview(piece).cast("B")
        while len(buffer) + len(rest) >= BLOB_CHUNK_BYTES:
            room = BLOB_CHUNK_BYTES - len(buffer)
            yield b"".join((buffer, rest[:room]))
            buffer, rest = bytearray(), rest[room:]
        buffer += rest
    if buffer:
        yield bytes(buffer)


async def _pieces(source: Stream) -> AsyncIterator[object]:
    """Yield the pieces of a source, which is read off the event loop unless it is asynchronous."""
    if isinstance(source, AsyncIterable):
        async for each in source:
            yield each
    elif hasattr(source, "read"):
        try:
            while data := await asyncio.to_thread(cast("BinaryIO", source).read, BLOB_CHUNK_BYTES):
                yield data
        except OSError as error:
            raise UsageError(f"cannot read the attachment: {reason_of(error)}") from error
    elif isinstance(source, Iterable) and not isinstance(source, bytes | bytearray | memoryview):
        pieces, end = iter(source), object()
        while (piece := await asyncio.to_thread(next, pieces, end)) is not end:
            yield piece
    else:
        # Plain bytes are one piece. `_chunks` rejects any other type.
        yield source
