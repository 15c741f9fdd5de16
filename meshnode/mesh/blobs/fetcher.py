"""Find out which of the wanted blobs one peer has, and queue those for download."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from meshnode.limits import BLOBS_PER_QUESTION
from meshnode.mesh.blobs.downloader import Downloader
from meshnode.mesh.blobs.streams import Requester
from meshnode.mesh.blobs.wanted import reserved_blobs, wanted_blobs
from meshnode.model.blobs import Blob
from meshnode.runtime.storage import Storage
from meshnode.store.blobs.content import StoredBlob
from meshnode.store.sqlite.database import Tx
from meshnode.wire.blob_frames import Holding


class Lack(NamedTuple):
    """Who else lacks a blob, according to a peer that does."""

    sites: Collection[bytes]  # the peer's own connections, if all of them lack it
    everyone: bool  # it has found that no member has it


class BlobFetcher:
    """Asks on a stream of its own, so that downloads continue meanwhile."""

    def __init__(
        self, storage: Storage, requester: Requester, downloader: Downloader, peer_links: Callable[[], frozenset[bytes]]
    ) -> None:
        self.peer = downloader.peer
        self.available = downloader.available
        self.lacking: dict[Blob, Lack] = {}
        """The wanted blobs that the peer has said it cannot supply."""
        self._storage = storage
        self._requester = requester
        self._downloader = downloader
        self._peer_links = peer_links

    async def plan(self) -> int:
        """Replace the download queue, so that more urgent blobs go first. Return the number of wanted blobs."""
        wanted, reserved = await self._storage.read(_wanted_and_reserved)
        distrusted = self._downloader.distrusted()
        candidates = {each.blob: each for each in wanted if each.blob not in distrusted}
        self.available.intersection_update(candidates)
        self.lacking = {blob: lack for blob, lack in self.lacking.items() if blob in candidates}
        # A download finds out if the peer has lost a blob, but one that lacks room never starts.
        unsure = [blob for blob, stored in candidates.items() if blob not in self.available or stored.problem]
        for start in range(0, len(unsure), BLOBS_PER_QUESTION):
            await self._ask_availability(unsure[start : start + BLOBS_PER_QUESTION])
        self._downloader.set_queue(candidates.values(), reserved)
        return len(wanted)

    async def _ask_availability(self, blobs: list[Blob]) -> None:
        links = self._peer_links()  # read first, because the answer says nothing of a later connection
        for blob, holding in zip(blobs, await self._requester.ask(blobs), strict=True):
            if Holding.SERVES in holding:
                self.available.add(blob)
                self.lacking.pop(blob, None)
            else:
                self.available.discard(blob)
                also_lacking = links if Holding.PEERS_LACK in holding else ()
                self.lacking[blob] = Lack(also_lacking, everyone=Holding.ALL_LACK in holding)


def _wanted_and_reserved(tx: Tx) -> tuple[list[StoredBlob], frozenset[int]]:
    wanted = wanted_blobs(tx)
    return wanted, reserved_blobs(tx, wanted)
