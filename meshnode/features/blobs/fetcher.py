"""Download the wanted blobs that one peer has. Each chunk is committed by itself, so a kill loses almost nothing."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final, NamedTuple

from meshnode.errors import MalformedError, NoRoomError, TransportError
from meshnode.features.blobs import parts
from meshnode.features.blobs.streams import Requester
from meshnode.features.blobs.upload import write_part_untrusted
from meshnode.features.blobs.wanted import reserved_blobs, wanted_blobs
from meshnode.limits import BLOB_CHUNK_BYTES, BLOBS_PER_QUESTION, PARTS_PER_REQUEST
from meshnode.model.blobs import Blob
from meshnode.runtime.storage import Storage
from meshnode.store.blobs.content import Problem
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import cancel_and_wait
from meshnode.wire.blob_frames import Get, Holding

REPLAN_S: Final = 0.5  # how long downloads continue before a newer, more urgent blob may overtake them
UNSTORED_PARTS: Final = 3  # received parts that wait for the writer; a kill loses them
DISTRUST_S: Final = 60.0  # how long a peer is not asked for a blob after it sent a wrong part of it


class Lack(NamedTuple):
    """Who else lacks a blob, according to a peer that does."""

    sites: Collection[bytes]  # the peer's own connections, if all of them lack it
    everyone: bool  # it has found that no member has it


class BlobFetcher:
    """Fetches from one peer. `downloading` has the blobs that any fetcher is downloading, so that each arrives once."""

    def __init__(
        self,
        storage: Storage,
        peer: bytes,
        requester: Requester,
        downloading: set[Blob],
        peer_links: Callable[[], frozenset[bytes]],
    ) -> None:
        self.available: set[Blob] = set()
        """The wanted blobs that the peer can supply."""
        self.lacking: dict[Blob, Lack] = {}
        """The wanted blobs that the peer has said it cannot supply."""
        self._storage = storage
        self.peer = peer
        self._requester = requester
        self._downloading = downloading
        self._peer_links = peer_links
        self._distrusted: dict[Blob, float] = {}  # until this time of the event loop
        self._round_start = (0, 0.0)  # the store's `blob_changes` and the time when the round began
        self._stored_any = False
        self._reserved: frozenset[int] = frozenset()  # the blobs that get quota first, by number
        self._writing = asyncio.Lock()  # one job at a time in the writer's queue, so that a row waits for only one

    async def round(self) -> bool:
        """Download what the peer has. Return whether any blobs were wanted."""
        now = asyncio.get_running_loop().time()
        self._round_start = (self._storage.engine.context.blob_changes, now)
        self._stored_any = False
        self._distrusted = {blob: until for blob, until in self._distrusted.items() if until > now}
        wanted, self._reserved = await self._storage.read(_plan)
        candidates = [blob for blob in wanted if blob not in self._distrusted]
        self.available.intersection_update(candidates)
        self.lacking = {blob: self.lacking[blob] for blob in candidates if blob in self.lacking}
        for start in range(0, len(candidates), BLOBS_PER_QUESTION):
            page = candidates[start : start + BLOBS_PER_QUESTION]
            for blob in await self._ask_availability(page):
                if self._should_replan():
                    return True
                if blob not in self._downloading:  # otherwise it is being downloaded from another peer
                    await self._download(blob, wanted[blob])
        return bool(wanted)

    async def _ask_availability(self, blobs: list[Blob]) -> list[Blob]:
        links = self._peer_links()  # read first, because the answer says nothing of a later connection
        served = []
        for blob, holding in zip(blobs, await self._requester.ask(blobs), strict=True):
            if Holding.SERVES in holding:
                served.append(blob)
                self.lacking.pop(blob, None)
            else:
                also_lacking = links if Holding.PEERS_LACK in holding else ()
                self.lacking[blob] = Lack(also_lacking, everyone=Holding.ALL_LACK in holding)
        self.available = self.available.difference(blobs).union(served)
        return served

    def _should_replan(self) -> bool:
        """Return whether to end the round because the wanted blobs have changed, and others may be more urgent.

        A round must first store something and last `REPLAN_S`, or constant changes would starve it.
        """
        changes, begun = self._round_start
        changed = self._stored_any and changes != self._storage.engine.context.blob_changes
        return changed and asyncio.get_running_loop().time() - begun > REPLAN_S

    async def _download(self, blob: Blob, problem: Problem) -> None:
        """Download a blob, and record a lack of room or wrong content. `problem` is the one already recorded."""
        self._downloading.add(blob)
        try:
            await self._transfer(blob)
        except (NoRoomError, MalformedError) as error:
            self._requester.reset()  # abandons the request, whose remaining parts may still be arriving
            if isinstance(error, MalformedError):
                self._distrusted[blob] = asyncio.get_running_loop().time() + DISTRUST_S
                self.available.discard(blob)
            elif problem is Problem.NO_ROOM:
                return  # already recorded, and a full device retries every blob in every round
            await self._storage.transact(partial(parts.record_failure, self.peer, blob, error), self.peer)
        finally:
            self._downloading.discard(blob)

    async def _transfer(self, blob: Blob) -> None:
        """Request and store a blob's missing parts. Stop between requests if a more urgent blob may have appeared."""
        context = self._storage.engine.context
        missing = await self._storage.read(partial(parts.missing_parts, context, blob=blob, reserved=self._reserved))
        storing: deque[asyncio.Future[None]] = deque()
        try:
            for start in range(0, len(missing), PARTS_PER_REQUEST):
                if start and self._should_replan():
                    break
                await self._receive(blob, missing[start : start + PARTS_PER_REQUEST], storing)
            await asyncio.gather(*storing)
        except TransportError:
            await asyncio.gather(*storing)  # keeps what has arrived
            raise
        finally:
            await cancel_and_wait(*storing)

    async def _receive(self, blob: Blob, numbers: Sequence[int], storing: deque[asyncio.Future[None]]) -> None:
        """Request these parts, and queue each for the writer while the next arrives.

        `storing` holds the pending writes, which the caller must await. Its length is limited to bound memory.
        """
        await self._requester.request(Get(blob, numbers))
        for part in numbers:
            data = await self._requester.answer_untrusted(BLOB_CHUNK_BYTES)
            if not data:
                raise TransportError("the other device no longer serves the blob")
            if len(storing) == UNSTORED_PARTS:
                await storing.popleft()
            storing.append(asyncio.ensure_future(self._store(blob, part, data)))
        self._stored_any = True

    async def _store(self, blob: Blob, part: int, data: bytes) -> None:
        async with self._writing:
            await write_part_untrusted(self._storage, self.peer, blob, part, data)


def _plan(tx: Tx) -> tuple[dict[Blob, Problem], frozenset[int]]:
    wanted = wanted_blobs(tx)
    return {each.blob: each.problem for each in wanted}, reserved_blobs(tx, wanted)
