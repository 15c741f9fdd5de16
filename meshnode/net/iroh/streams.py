"""Outgoing queues and side streams on iroh's streams (protocol §7.3, §7.7).

Cancelling an iroh call can lose bytes that it has already taken, so each call runs in a task of the connection, and
callers wait for that task.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress

import iroh

from meshnode.errors import TransportError
from meshnode.limits import KIB
from meshnode.net.iroh.library import stream_error
from meshnode.net.transport.interface import STREAM_CLOSED, CloseInfo, closed_error
from meshnode.util.tasks import ChangeNotifier, cancel_and_wait

CHUNK_BYTES = 256 * KIB  # per call into iroh

Spawn = Callable[[Coroutine[None, None, None]], asyncio.Task[None]]


class SendQueue:
    """Bytes waiting for one outgoing stream. `on_progress` is called as iroh takes them."""

    def __init__(self, on_progress: Callable[[], None]) -> None:
        self.pending = bytearray()
        self._on_progress = on_progress
        self._finishing = False
        self._changed = asyncio.Event()

    def put(self, data: bytes) -> None:
        self.pending += data
        self._changed.set()

    def finish(self) -> None:
        self._finishing = True
        self._changed.set()

    async def run(self, stream: iroh.SendStream) -> None:
        """Write until the stream is finished and the peer has acknowledged everything."""
        while self.pending or not self._finishing:
            if self.pending:
                chunk = bytes(self.pending[:CHUNK_BYTES])
                await stream.write_all(chunk)
                del self.pending[: len(chunk)]
                self._on_progress()
            else:
                self._changed.clear()
                await self._changed.wait()
        await stream.finish()
        await stream.stopped()

    async def run_lazily(self, open_stream: Callable[[], Awaitable[iroh.SendStream]]) -> None:
        await self._changed.wait()
        if self.pending:
            await self.run(await open_stream())


class IrohSideStream:
    """Implements `SideStream`. `on_finished` is called when both directions are done."""

    def __init__(self, raw: iroh.BiStream, spawn: Spawn, on_finished: Callable[[IrohSideStream], None]) -> None:
        self._send, self._receive = raw.send(), raw.recv()
        self._spawn = spawn
        self._on_finished = on_finished
        self._changed = ChangeNotifier()
        self._queue = SendQueue(self._changed.notify)
        self._unread = bytearray()
        self._at_eof = False
        self._read_error: TransportError | None = None
        self._write_error: TransportError | None = None
        self._closed = False
        self._reading: asyncio.Task[None] | None = None
        self._writing = spawn(self._write_queued())

    async def read(self, most: int) -> bytes:
        """Return up to `most` bytes, or none at the end of the stream. Buffered data comes before any error."""
        while not self._unread:
            if self._read_error is not None:
                raise self._read_error
            if self._at_eof:
                return b""
            # A cancelled call may have left its task running.
            self._reading = self._reading or self._spawn(self._read_chunk())
            await self._changed.listen().wait()
        data = bytes(self._unread[:most])
        del self._unread[:most]
        return data

    async def write(self, data: bytes) -> None:
        sent = 0
        while sent < len(data):
            if self._write_error is not None:
                raise self._write_error
            room = CHUNK_BYTES - len(self._queue.pending)
            if room <= 0:
                await self._changed.listen().wait()
                continue
            self._queue.put(data[sent : sent + room])
            sent += room

    def write_eof(self) -> None:
        self._write_error = self._write_error or TransportError(STREAM_CLOSED)
        self._queue.finish()
        self._changed.notify()

    def close(self) -> None:
        self._close(abort=False)

    def abort(self) -> None:
        self._close(abort=True)

    def ended(self, ending: CloseInfo) -> None:
        """Fail pending and later calls, because the connection has ended. Data that is complete stays readable."""
        self._closed = True
        self._write_error = self._write_error or closed_error(ending)
        if not self._at_eof:
            self._read_error = self._read_error or closed_error(ending)
        self._changed.notify()

    def drop_handles(self) -> None:
        """Release iroh's objects after the connection has closed, even if a caller keeps the stream."""
        del self._send, self._receive, self._writing
        self._reading = None

    def _close(self, *, abort: bool) -> None:
        if self._closed:
            return
        self._closed = True
        self._unread.clear()
        self._read_error = self._write_error = TransportError(STREAM_CLOSED)
        self._changed.notify()
        if not abort:
            self._queue.finish()
        self._spawn(self._release(abort=abort))

    async def _release(self, *, abort: bool) -> None:
        # A pending call locks its half of the stream.
        await cancel_and_wait(self._reading, self._writing if abort else None)
        with suppress(iroh.IrohError):
            await self._receive.stop(0)
        if not abort:
            await asyncio.wait([self._writing])
        if abort or self._queue.pending:  # the peer must not see a normal end after missing bytes
            with suppress(iroh.IrohError):
                await self._send.reset(0)
        self._on_finished(self)

    async def _read_chunk(self) -> None:
        try:
            data = await self._receive.read(CHUNK_BYTES)
        except iroh.IrohError as error:
            self._read_error = self._read_error or stream_error(error)
        else:
            if self._read_error is None:
                self._unread += data
                self._at_eof = not data
        self._reading = None
        self._changed.notify()

    async def _write_queued(self) -> None:
        try:
            await self._queue.run(self._send)
        except iroh.IrohError as error:
            self._write_error = self._write_error or stream_error(error)
            self._changed.notify()
