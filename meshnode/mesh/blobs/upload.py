"""Store a file or stream as a blob, one chunk per transaction, so that its size does not matter."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Iterable, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, BinaryIO, Final, cast

from meshnode.errors import MeshError, UsageError, reason_of
from meshnode.limits import ATTACHMENT_BYTES, BLOB_CHUNK_BYTES
from meshnode.mesh.blobs import garbage, parts
from meshnode.mesh.blobs.parts import check_disk
from meshnode.model.blobs import Blob
from meshnode.runtime.storage import Storage
from meshnode.store.blobs import content, settings
from meshnode.store.sqlite.database import Tx
from meshnode.util.public_errors import mark_own

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.core.context import Context
    from meshnode.runtime.engine import Engine

type Stream = bytes | BinaryIO | Iterable[bytes] | AsyncIterable[bytes]

_LANE: Final = b"blobs"  # all chunks share one turn at the writer, beside local writes and each peer's events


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
            await self._storage.transact(
                lambda context, tx: content.finish_upload(tx, number, blob, context.env.wall_ms())
            )
            self.blob = blob
        finally:
            # This also runs after success. It only removes an upload that has not been given a hash.
            with suppress(MeshError):  # the next start cleans up instead
                await self._storage.transact(lambda _context, tx: content.abandon_upload(tx, number))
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
    return content.begin_upload(tx, context.env.wall_ms())


def _append(context: Context, tx: Tx, *, at: tuple[int, int], data: bytes) -> bytes:
    """Store a chunk, and return its digest. `at` has the numbers of the blob and of the chunk."""
    _check_room(context, tx, len(data))
    return content.append_upload(tx, *at, data, context.env.wall_ms())


async def _chunks(source: Stream) -> AsyncIterator[bytes]:
    buffer = bytearray()
    async for piece in _own_pieces(source):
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


async def _own_pieces(source: Stream) -> AsyncIterator[object]:
    try:
        async for piece in _pieces(source):
            yield piece
    except Exception as error:
        mark_own(error)
        raise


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
        yield source


async def write_chunk[T](
    storage: Storage, job: Callable[[Context, Tx], T], size: int, completes: Callable[[Tx], bool] = lambda _tx: False
) -> T:
    """Run a transaction that stores `size` bytes. It is durable only if `completes` returns True just before it.

    A checkpoint follows, after any jobs that are waiting by then. Left to itself, SQLite would checkpoint up to 16
    chunks at once, which stalls the writer for about 100 ms.

    A commit does not wait for the disk unless it may complete a blob. Nothing confirms an incomplete blob, so a power
    cut only makes its last chunks arrive again. The final commit syncs the WAL, and with it every earlier chunk.
    """

    def commit(engine: Engine) -> tuple[T, bool]:
        """Run the job. Return its result, and whether its WAL checkpoint was put off to let waiting jobs go first."""
        context = engine.context
        checkpoint_due = size > BLOB_CHUNK_BYTES // 2  # large chunks must not pile up into one slow checkpoint
        with context.db.snapshot() as tx:
            durable = completes(tx)
        with nullcontext() if durable else context.db.unsynced(), context.transaction() as tx:
            result = job(context, tx)
        if checkpoint_due and not any(storage.jobs_waiting()):
            context.db.checkpoint()
            checkpoint_due = False
        return result, checkpoint_due

    result, checkpoint_due = await storage.write(commit, _LANE)
    if checkpoint_due:
        await storage.write(lambda engine: engine.context.db.checkpoint(), _LANE)
    return result


async def write_parts_untrusted(storage: Storage, peer: bytes, group: Sequence[parts.Part]) -> None:
    """Verify and store parts that a peer sent, all or none. Raises MalformedError if one does not match its address."""
    job = partial(parts.store_parts_untrusted, peer, group)
    await write_chunk(storage, job, sum(len(part.data) for part in group), partial(parts.may_complete, group))


async def write_part_untrusted(storage: Storage, peer: bytes, blob: Blob, part: int, data: bytes) -> None:
    await write_parts_untrusted(storage, peer, [parts.Part(blob, part, data)])
