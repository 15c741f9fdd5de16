"""Answer a peer's requests on the blob streams that it opens (profile §24.3)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.errors import ProtocolError, TransportError
from meshnode.features.blobs import outgoing, parts, streams
from meshnode.features.blobs.damage import discard_damaged
from meshnode.features.blobs.streams import Pacer
from meshnode.model.blobs import Blob
from meshnode.net.transport.interface import SideStream
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import cancel_and_wait
from meshnode.wire.blob_frames import REQUEST_BYTES, Ask, Get, Holding, decode_request_untrusted


class BlobServer:
    """Serves one peer. Scope and policy are applied to every part, so a change also stops a transfer in progress."""

    def __init__(
        self, storage: Storage, link: Link, offered: PeerFilter, pacer: Pacer, who_lacks: Callable[[Blob], Holding]
    ) -> None:
        self._who_lacks = who_lacks  # whether all of this node's peers, or all members, lack a blob
        self._storage = storage
        self._link = link
        self._offered = offered
        self._pacer = pacer

    async def serve(self, stream: SideStream) -> None:
        try:
            with suppress(TransportError):
                await self._answer_all(stream)
        finally:
            if not self._link.closed:
                stream.abort()

    async def _answer_all(self, stream: SideStream) -> None:
        """Answer requests until the stream ends, which raises TransportError. A malformed one closes the connection."""
        try:
            while True:
                request = decode_request_untrusted(await streams.receive_untrusted(stream, REQUEST_BYTES))
                if isinstance(request, Ask):
                    await streams.send(stream, await self._holdings(request))
                else:
                    await self._send_parts(stream, request)
        except ProtocolError as error:
            self._link.close(error.code, str(error))

    async def _holdings(self, request: Ask) -> bytes:
        """Return one byte of flags per blob: whether this node serves or needs it, and who else lacks it."""
        stored = await self._storage.read(lambda tx: outgoing.holdings(tx, request.blobs, self._table_filter(tx)))
        return bytes(flags | self._who_lacks(blob) for blob, flags in zip(request.blobs, stored, strict=True))

    async def _send_parts(self, stream: SideStream, request: Get) -> None:
        """Send each part while the next is read."""
        reads = (asyncio.ensure_future(self._read_part(request.blob, part)) for part in request.parts)
        reading = next(reads, None)
        try:
            while reading is not None:
                data = await reading
                reading = next(reads, None)
                self._storage.meter.blob_bytes_sent += len(data)
                await streams.send(stream, data, self._pacer)
        finally:
            await cancel_and_wait(reading)

    async def _read_part(self, blob: Blob, part: int) -> bytes:
        """Return a part, or no bytes if it cannot be served. A damaged blob is discarded, to be fetched again."""

        def read(tx: Tx) -> bytes | None:
            stored = outgoing.servable(tx, blob, self._table_filter(tx))
            return b"" if stored is None else parts.read_part(tx, stored, part)

        data = await self._storage.read(read)
        if data is None:  # the stored part is missing or damaged
            await self._storage.transact(lambda context, tx: discard_damaged(context, tx, blob), self._link.site)
        return data or b""

    def _table_filter(self, tx: Tx) -> TableFilter:
        return TableFilter.read(tx, self._offered, wall_ms())
