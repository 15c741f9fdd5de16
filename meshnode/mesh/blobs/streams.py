"""Length-prefixed messages on a side stream, their pacing, and the requesting end of a blob stream (protocol §24.3)."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from meshnode.codec.framing import PREFIX_BYTES
from meshnode.errors import CloseCode, ProtocolError, TransportError
from meshnode.limits import BLOB_CHUNK_BYTES, BLOB_SILENCE_S, KIB
from meshnode.model.blobs import Blob
from meshnode.net.transport.interface import SideStream
from meshnode.net.transport.link import Link
from meshnode.util.tasks import ChangeNotifier
from meshnode.wire.blob_frames import Ask, Get, Holding, expand_part_untrusted

_PIECE_BYTES: Final = 32 * KIB  # a pause begins between two pieces
_KNOWN_FLAGS: Final = Holding.SERVES | Holding.NEEDS | Holding.PEERS_LACK | Holding.ALL_LACK

LONGEST_PAUSE_S: Final = 0.04  # beyond this, the rows wait for something other than the transfer
RUN_PER_PAUSE: Final = 3  # the transfer runs this many times as long as it paused, so that rows cannot starve it


async def send(stream: SideStream, data: bytes, pacer: Pacer | None = None) -> None:
    await stream.write(len(data).to_bytes(PREFIX_BYTES) + data[:_PIECE_BYTES])
    for start in range(_PIECE_BYTES, len(data), _PIECE_BYTES):
        if pacer is not None:
            await pacer.pause_for_rows()
        await stream.write(data[start : start + _PIECE_BYTES])


async def receive_untrusted(
    stream: SideStream, most: int, deadline: asyncio.Timeout | None = None, pacer: Pacer | None = None
) -> bytes:
    """Return the next message. Raises TransportError at the end of the stream. Any bytes postpone the `deadline`."""
    length = int.from_bytes(await _read_exactly(stream, PREFIX_BYTES, deadline))
    if length > most:
        raise ProtocolError(f"a message of {length} bytes on a blob stream exceeds {most}", CloseCode.LIMIT)
    return await _read_exactly(stream, length, deadline, pacer)


async def _read_exactly(
    stream: SideStream, count: int, deadline: asyncio.Timeout | None, pacer: Pacer | None = None
) -> bytes:
    pieces: list[bytes] = []
    loop = asyncio.get_running_loop()
    while count:
        if pacer is not None and pieces:
            await pacer.pause_for_rows()  # flow control then pauses the sender
        if not (piece := await stream.read(count)):
            raise TransportError("the blob stream ended")
        pieces.append(piece)
        count -= len(piece)
        # Progress extends the timeout. Waiting until half of it is used avoids a new timer for every piece.
        if deadline is not None and (deadline.when() or 0) - loop.time() < BLOB_SILENCE_S / 2:
            deadline.reschedule(loop.time() + BLOB_SILENCE_S)
    return b"".join(pieces)


class Requester:
    """Sends requests to a peer, on a stream that is opened when needed. Methods raise TransportError."""

    def __init__(self, link: Link, pacer: Pacer | None = None) -> None:
        self._link = link
        self._pacer = pacer
        self._stream: SideStream | None = None

    async def ask(self, blobs: Sequence[Blob]) -> list[Holding]:
        await self.request(Ask(blobs))
        answer = await self._answer_untrusted(len(blobs))
        if len(answer) != len(blobs):
            raise ProtocolError("the answer to blob-ask has the wrong length")
        return [Holding(flags & _KNOWN_FLAGS.value) for flags in answer]

    async def request(self, request: Ask | Get) -> None:
        """Send a request. Its answers follow those of earlier requests."""
        self._stream = self._stream or await self._link.open_stream()
        await send(self._stream, request.encode())

    async def part_untrusted(self, size: int) -> bytes:
        """Return the next part, which should have this size, or no bytes if the peer does not serve it."""
        answer = await self._answer_untrusted(BLOB_CHUNK_BYTES)
        return expand_part_untrusted(answer, size)

    async def _answer_untrusted(self, most: int) -> bytes:
        """Return the next answer. A silent peer must not keep a blob from being fetched elsewhere."""
        assert self._stream is not None
        try:
            async with asyncio.timeout(BLOB_SILENCE_S) as deadline:
                return await receive_untrusted(self._stream, most, deadline, self._pacer)
        except TimeoutError:
            raise TransportError("the other device does not answer on its blob stream") from None

    def reset(self) -> None:
        """Abandon the pending requests. The next one opens a new stream."""
        stream, self._stream = self._stream, None
        if stream is not None and not self._link.closed:
            stream.abort()


class Pacer:
    """Pauses a connection's blob transfers while this node's rows travel to the same peer.

    A transfer keeps the event loops of both nodes busy, and a writer thread waits for the GIL after every statement, so
    sharing the connection fairly does not keep a row's latency low. `changed` signals that `rows_delivered` may have
    become true.
    """

    def __init__(self, changed: ChangeNotifier, rows_delivered: Callable[[], bool]) -> None:
        self._changed = changed
        self._rows_delivered = rows_delivered
        self._runs_until = 0.0  # a time of the event loop

    async def pause_for_rows(self) -> None:
        """Wait until the peer has acknowledged the rows, for at most `LONGEST_PAUSE_S`.

        After a pause, the transfer runs uninterrupted for a proportional time, so constant writes cannot starve it.
        """
        now = asyncio.get_running_loop().time
        if self._rows_delivered():
            return
        begun = now()
        if begun < self._runs_until:
            return
        await self._changed.until_or_timeout(self._rows_delivered, LONGEST_PAUSE_S)
        turn_s = min(now() - begun, LONGEST_PAUSE_S) * RUN_PER_PAUSE
        self._runs_until = max(self._runs_until, now() + turn_s)  # sending and receiving may both have paused
