"""Download a queue of blobs from one peer, in three concurrent stages: request, receive and store.

Requests run ahead of their answers, so that no blob costs a round trip. Parts that arrive during one commit share the
next. A commit has at most one chunk's bytes, so a row waits only briefly for the writer, and a kill loses little.
"""

import asyncio
from collections import deque
from collections.abc import Container, Iterable
from functools import partial
from typing import Final

import msgspec

from meshnode.errors import MalformedError, NoRoomError
from meshnode.limits import BLOB_CHUNK_BYTES, LARGEST_SIDE_STREAM_WINDOW_BYTES
from meshnode.mesh.blobs import parts
from meshnode.mesh.blobs.parts import Part
from meshnode.mesh.blobs.progress import TransferProgress
from meshnode.mesh.blobs.streams import Requester
from meshnode.mesh.blobs.upload import write_parts_untrusted
from meshnode.model.blobs import Blob
from meshnode.runtime.storage import Storage
from meshnode.store.blobs import content
from meshnode.store.blobs.content import Problem, StoredBlob
from meshnode.store.sqlite.database import Tx
from meshnode.util.supervisor import report_success
from meshnode.util.tasks import ChangeNotifier, run_together
from meshnode.wire.blob_frames import Get, part_size

REQUESTED_BYTES: Final = LARGEST_SIDE_STREAM_WINDOW_BYTES  # fills any path; a more urgent blob waits for these
PENDING_BLOBS: Final = 1024  # the same limit for small blobs
BLOBS_PER_LOOKUP: Final = 32
PARTS_PER_GET: Final = 8
UNSTORED_BYTES: Final = 2 * BLOB_CHUNK_BYTES  # receiving pauses while this much waits for the writer
PARTS_PER_COMMIT: Final = 64
DISTRUST_S: Final = 60.0  # how long a peer is not asked for a blob after it sent a wrong part of it


class _Download(msgspec.Struct):
    stored: StoredBlob
    unrequested: list[int] = []
    pending: int = 0  # parts that are requested and not yet stored
    has_failed: bool = False  # its pending parts are discarded as they arrive


class Downloader:
    """`claimed` has the blobs that are being downloaded from any peer, so that each arrives once."""

    def __init__(
        self, storage: Storage, peer: bytes, requester: Requester, claimed: set[Blob], progress: TransferProgress
    ) -> None:
        self.peer = peer
        self.available: set[Blob] = set()
        """The wanted blobs that the peer has offered, and has not failed to supply since."""
        self._storage = storage
        self._requester = requester
        self._claimed = claimed
        self._progress = progress
        self._changed = ChangeNotifier()
        self._distrusted: dict[Blob, float] = {}  # until this time of the event loop
        self._reserved: frozenset[int] = frozenset()
        self._downloads: dict[Blob, _Download] = {}
        self._queue: deque[StoredBlob] = deque()
        self._requested: deque[tuple[Blob, int]] = deque()  # in the order of their answers
        self._received: deque[Part] = deque()
        self._requested_bytes = self._received_bytes = 0

    def set_queue(self, blobs: Iterable[StoredBlob], reserved: frozenset[int]) -> None:
        """Continue with the available ones among these blobs. Those with a `reserved` number get quota first."""
        self._queue, self._reserved = deque(blobs), reserved
        self._changed.notify()

    def distrusted(self) -> Container[Blob]:
        """Return the blobs of which the peer has recently sent a wrong part."""
        now = asyncio.get_running_loop().time()
        self._distrusted = {blob: until for blob, until in self._distrusted.items() if until > now}
        return self._distrusted

    async def run(self) -> None:
        """Download until the stream or the store fails. Then leave the unfinished blobs to any peer, and raise."""
        try:
            await run_together(self._request(), self._receive(), self._store())
        finally:
            self._claimed.difference_update(self._downloads)
            for each in (self.available, self._downloads, self._requested, self._received):
                each.clear()
            self._requested_bytes = self._received_bytes = 0

    # --- Requesting.

    async def _request(self) -> None:
        while True:
            if not self._downloads and not self._may_request():
                report_success()
            await self._changed.until(self._may_request)
            queue = self._queue  # if a new queue replaces it meanwhile, that has the blobs in their proper place
            blobs = self._take_blobs(queue)
            if unclaimed := [each for each in blobs if each.blob not in self._claimed]:
                await self._begin(unclaimed)
            for stored in blobs:
                if download := self._downloads.get(stored.blob):
                    await self._request_parts(download)
                    if download.unrequested:
                        queue.appendleft(stored)

    def _may_request(self) -> bool:
        return bool(self._queue) and self._requested_bytes < REQUESTED_BYTES and len(self._downloads) < PENDING_BLOBS

    def _take_blobs(self, queue: deque[StoredBlob]) -> list[StoredBlob]:
        blobs: list[StoredBlob] = []
        room, most = REQUESTED_BYTES - self._requested_bytes, PENDING_BLOBS - len(self._downloads)
        while queue and room > 0 and len(blobs) < min(most, BLOBS_PER_LOOKUP):
            if (stored := queue.popleft()).blob in self.available:
                blobs.append(stored)
                room -= stored.missing_bytes
        return blobs

    async def _begin(self, blobs: list[StoredBlob]) -> None:
        """Claim blobs, and look up the parts that they lack. One that has no room gets no parts to request."""
        reserved, pending = self._reserved, {each.stored.no for each in self._downloads.values()}
        downloads, refused = {each.blob: _Download(each) for each in blobs}, []
        self._downloads.update(downloads)
        self._claimed.update(downloads)

        def look_up(tx: Tx) -> None:
            for blob, download in downloads.items():
                ahead = reserved | pending if reserved else reserved  # the quota does not count pending blobs yet
                try:
                    download.unrequested = parts.missing_parts(
                        self._storage.engine.context, tx, blob=blob, reserved=ahead
                    )
                    pending.add(download.stored.no)
                except NoRoomError as error:
                    refused.append((download, error))

        await self._storage.read(look_up)
        for download, error in refused:
            await self._fail(download, error)

    async def _request_parts(self, download: _Download) -> None:
        blob = download.stored.blob
        numbers, download.unrequested = download.unrequested[:PARTS_PER_GET], download.unrequested[PARTS_PER_GET:]
        self._add_pending(blob, len(numbers))
        if numbers:
            await self._requester.request(Get(blob, numbers))
            self._requested.extend((blob, number) for number in numbers)
            self._requested_bytes += sum(part_size(blob, number) for number in numbers)
            self._changed.notify()

    def _add_pending(self, blob: Blob, count: int) -> None:
        """Change a blob's number of pending parts. Without any, it is complete, has failed or was overtaken."""
        self._downloads[blob].pending += count
        if not self._downloads[blob].pending:
            del self._downloads[blob]
            self._claimed.remove(blob)

    # --- Receiving.

    async def _receive(self) -> None:
        while True:
            await self._changed.until(lambda: bool(self._requested) and self._received_bytes < UNSTORED_BYTES)
            blob, number = self._requested.popleft()
            data = await self._requester.part_untrusted(size := part_size(blob, number))
            self._received.append(Part(blob, number, data))
            self._requested_bytes -= size
            self._received_bytes += len(data)
            self._changed.notify()

    # --- Storing.

    async def _store(self) -> None:
        while True:
            await self._changed.until(lambda: bool(self._received))
            group = self._take_group()
            await self._commit(group)
            for part in group:
                self._received_bytes -= len(part.data)
                self._add_pending(part.blob, -1)
            report_success()
            self._changed.notify()

    def _take_group(self) -> list[Part]:
        group: list[Part] = []
        room = BLOB_CHUNK_BYTES
        while self._received and len(self._received[0].data) <= room and len(group) < PARTS_PER_COMMIT:
            group.append(self._received.popleft())
            room -= len(group[-1].data)
        return group

    async def _commit(self, group: list[Part]) -> None:
        """Store parts in one transaction. If that fails, store them singly, so that only the blob at fault fails."""
        group = [part for part in group if not self._downloads[part.blob].has_failed]
        if not group:
            return
        try:
            await write_parts_untrusted(self._storage, self.peer, group)
        except (NoRoomError, MalformedError) as error:
            if len(group) == 1:
                await self._fail(self._downloads[group[0].blob], error if group[0].data else None)
            else:
                for part in group:
                    await self._commit([part])
        else:
            for part in group:
                self._progress.advance(part.blob, part.number)

    async def _fail(self, download: _Download, error: NoRoomError | MalformedError | None) -> None:
        """Give up a blob until it is queued again, and record why. Without an error, the peer no longer serves it."""
        blob = download.stored.blob
        download.has_failed, download.unrequested = True, []
        if not isinstance(error, NoRoomError):
            self.available.discard(blob)
        elif download.stored.problem is Problem.NO_ROOM or await self._is_known_to_lack_room(download.stored):
            return  # a full device retries every blob, which must not occupy the writer
        if isinstance(error, MalformedError):
            self._distrusted[blob] = asyncio.get_running_loop().time() + DISTRUST_S
        if error:
            await self._storage.transact(partial(parts.record_failure, self.peer, blob, error), self.peer)

    async def _is_known_to_lack_room(self, queued: StoredBlob) -> bool:
        current = await self._storage.read(partial(content.find, blob=queued.blob))  # the queue may be older
        return current is not None and current.problem is Problem.NO_ROOM
