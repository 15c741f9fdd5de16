"""Send and await frames on the single stream of a pairing handshake (protocol §10)."""

import asyncio

from meshnode.codec.framing import FrameReader, frame
from meshnode.errors import CloseCode, ProtocolError
from meshnode.net.transport.link import Link


class LinkClosedError(Exception):
    def __init__(self, code: CloseCode | None, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class FrameStream:
    """Reads up to `most` frames, of up to `limit` bytes each, from a connection's control stream."""

    def __init__(self, link: Link, limit: int, most: int) -> None:
        self._reader = FrameReader(limit)
        self._queue: asyncio.Queue[bytes | Exception] = asyncio.Queue()
        self._max_frames = most
        self._received = 0
        self._link = link
        link.on_closed = self._closed
        link.on_control = self._received_untrusted
        if link.ending is not None:  # it closed before the callback was set
            self._closed(link.ending.code, link.ending.reason, link.ending.local)

    def send(self, cbor: bytes) -> None:
        self._link.send_control(frame(cbor))

    async def next(self) -> bytes:
        """Return the next frame. Raises LinkClosedError, or ProtocolError for invalid framing."""
        item = await self._queue.get()
        if isinstance(item, Exception):
            raise item
        return item

    def _received_untrusted(self, data: bytes) -> None:
        """Queue each complete frame. After a violation, queue the error for the reader and ignore further data."""
        try:
            for cbor in self._reader.feed(data):
                self._received += 1
                if self._received > self._max_frames:
                    raise ProtocolError("too many pairing frames")
                self._queue.put_nowait(cbor)
        except ProtocolError as error:
            self._link.on_control = lambda _data: None
            self._queue.put_nowait(error)

    def _closed(self, code: CloseCode | None, reason: str, _local: bool) -> None:
        self._queue.put_nowait(LinkClosedError(code, reason))
