"""Answer a peer's requests on its blob streams, in concurrent stages: receive, read and send (protocol §24.3)."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.errors import ProtocolError, TransportError
from meshnode.limits import BLOB_CHUNK_BYTES
from meshnode.mesh.blobs import outgoing, parts, streams
from meshnode.mesh.blobs.damage import discard_damaged
from meshnode.mesh.blobs.parts import Part
from meshnode.mesh.blobs.progress import TransferProgress
from meshnode.mesh.blobs.streams import Pacer
from meshnode.model.blobs import Blob
from meshnode.net.transport.interface import SideStream
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import run_together
from meshnode.wire.blob_frames import (
    DIGESTS,
    REQUEST_BYTES,
    Ask,
    Holding,
    compress_part,
    decode_request_untrusted,
    part_size,
)

_PARTS_PER_READ: Final = 64

type _Requested = asyncio.Queue[tuple[Blob, int]]  # a part is done once it has been sent
type _Answers = asyncio.Queue[list[Part]]


class BlobServer:
    """Serves one peer. Scope and policy are applied to every part, so a change also stops a transfer in progress."""

    def __init__(
        self, storage: Storage, link: Link, offered: PeerFilter, pacer: Pacer, who_lacks: Callable[[Blob], Holding]
    ) -> None:
        self.progress = TransferProgress(storage.meter.now, storage.changed.notify)
        self._who_lacks = who_lacks  # whether all of this node's peers, or all members, lack a blob
        self._storage = storage
        self._link = link
        self._offered = offered
        self._pacer = pacer

    async def serve(self, stream: SideStream) -> None:
        requested: _Requested = asyncio.Queue(_PARTS_PER_READ)
        answers: _Answers = asyncio.Queue(1)
        try:
            with suppress(TransportError):
                await run_together(
                    self._receive(stream, requested),
                    self._read(requested, answers),
                    self._send(stream, requested, answers),
                )
        finally:
            if not self._link.closed:
                stream.abort()

    async def _receive(self, stream: SideStream, requested: _Requested) -> None:
        try:
            while True:
                request = decode_request_untrusted(await streams.receive_untrusted(stream, REQUEST_BYTES))
                if isinstance(request, Ask):
                    await requested.join()  # answers keep the order of the requests
                    await streams.send(stream, await self._holdings(request))
                else:
                    for number in request.parts:
                        await requested.put((request.blob, number))
        except ProtocolError as error:
            self._link.close(error.code, str(error))

    async def _holdings(self, request: Ask) -> bytes:
        stored = await self._storage.read(lambda tx: outgoing.holdings(tx, request.blobs, self._table_filter(tx)))
        return bytes(flags | self._who_lacks(blob) for blob, flags in zip(request.blobs, stored, strict=True))

    async def _read(self, requested: _Requested, answers: _Answers) -> None:
        """Read small parts together, because a turn on the reader thread costs more than such a part."""
        while True:
            group = [await requested.get()]
            size = part_size(*group[0])
            while size < BLOB_CHUNK_BYTES // 2 and not requested.empty():
                group.append(requested.get_nowait())
                size += part_size(*group[-1])
            await answers.put(await self._read_parts(group))

    async def _read_parts(self, group: list[tuple[Blob, int]]) -> list[Part]:
        """Return parts as they are sent, and empty if they cannot be served. A damaged blob is fetched again."""
        found, damaged = [], set()

        def read(tx: Tx) -> None:
            allowed = self._table_filter(tx)
            servable = {blob: outgoing.servable(tx, blob, allowed) for blob in dict(group)}
            for blob, number in group:
                data = parts.read_part(tx, stored, number) if (stored := servable[blob]) else b""
                if data is None:
                    damaged.add(blob)
                elif number != DIGESTS:
                    data = compress_part(data)
                found.append(Part(blob, number, data or b""))

        await self._storage.read(read)
        for blob in damaged:
            await self._storage.transact(partial(discard_damaged, blob=blob), self._link.site)
        return found

    async def _send(self, stream: SideStream, requested: _Requested, answers: _Answers) -> None:
        while True:
            for part in await answers.get():
                self._storage.meter.blob_bytes_sent += len(part.data)
                await self._pacer.pause_for_rows()
                await streams.send(stream, part.data, self._pacer)
                if part.data:
                    self.progress.advance(part.blob, part.number)
                requested.task_done()

    def _table_filter(self, tx: Tx) -> TableFilter:
        return TableFilter.read(tx, self._offered, wall_ms())
