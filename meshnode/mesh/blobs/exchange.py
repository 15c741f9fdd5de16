"""Run the blob tasks of every connection: serving, fetching and confirming (protocol §24.3)."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from meshnode.api.views.common import TransferView
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.errors import CloseCode, ProtocolError, TransportError
from meshnode.limits import BLOBS_PER_QUESTION
from meshnode.mesh.blobs.downloader import Downloader
from meshnode.mesh.blobs.fetcher import BlobFetcher
from meshnode.mesh.blobs.outgoing import Outgoing, unconfirmed
from meshnode.mesh.blobs.progress import TransferProgress
from meshnode.mesh.blobs.server import BlobServer
from meshnode.mesh.blobs.streams import Pacer, Requester
from meshnode.mesh.blobs.wanted import only_for_conflicts, wanted_blobs
from meshnode.model.blobs import Blob
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.blobs import content, holders
from meshnode.store.blobs.content import Problem, StoredBlob
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.util.supervisor import BackgroundTasks, report_success
from meshnode.util.tasks import ChangeNotifier
from meshnode.wire.blob_frames import Holding

CONFLICT_VALUE_LOST: Final = "blob-lost"
UNAVAILABLE_AFTER_S: Final = 5.0  # how long a blob may have no source before it counts as unavailable
FIRST_RETRY_S: Final = 0.02
LONGEST_RETRY_S: Final = 2.0
_RETRY_GROWTH: Final = 1.5
_REST_PER_BLOB_S: Final = 0.001  # listing the remaining blobs after every commit would take quadratic time

type _Work = Callable[[], Awaitable[int | None]]  # returns the number of blobs that it still waits for
type _Links = Callable[[], frozenset[bytes]]  # returns the sites that a peer is connected to


class BlobExchange:
    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._tasks = BackgroundTasks(storage.supervisor)
        self._changed = ChangeNotifier()
        self._fetchers: list[BlobFetcher] = []
        self._claimed: set[Blob] = set()
        self._receiving = TransferProgress(storage.meter.now, storage.changed.notify)
        self._sending: dict[Link, TransferProgress] = {}
        self._no_source_since: dict[Blob, float] = {}  # since this time of the event loop

    def start(self) -> None:
        self._tasks.start("watching for large values", self._watch)
        self._tasks.start("listing unavailable large values", partial(self._repeat, self._mark_unavailable))

    async def stop(self) -> None:
        await self._tasks.stop()

    def transfers(self, names: Mapping[bytes, str]) -> list[TransferView]:
        """Return the progress of long transfers, starting with the download. `names` has the peers by site."""
        sending = (progress.view(names[link.site]) for link, progress in self._sending.items() if link.site in names)
        return [each for each in (self._receiving.view(), *sending) if each and self._fetchers]

    def connected(self, link: Link, offered: PeerFilter, sends_rows: Callable[[], bool], peer_links: _Links) -> None:
        """Start the tasks of a link whose hello has arrived. They end with the link.

        Transfers pause while a local write is queued, and while `sends_rows` is true.

        `peer_links` returns the sites that the peer is connected to.
        """
        pacer = Pacer(self._storage.changed, lambda: not (sends_rows() or self._storage.jobs_waiting()[0]))
        close = partial(link.close, CloseCode.INTERNAL, "internal error")
        self._tasks.spawn(self._run_link(link, offered, pacer, peer_links), close)

    async def _run_link(self, link: Link, offered: PeerFilter, pacer: Pacer, peer_links: _Links) -> None:
        storage, tasks = self._storage, BackgroundTasks(self._storage.supervisor)
        asking, confirming = Requester(link), Requester(link)
        downloading = Requester(link, pacer)
        server = BlobServer(storage, link, offered, pacer, partial(self._who_lacks, asker=link.site))
        self._sending[link] = server.progress
        downloader = Downloader(storage, link.site, downloading, self._claimed, self._receiving)
        fetcher = BlobFetcher(storage, asking, downloader, peer_links)
        self._fetchers.append(fetcher)

        async def repeat(requester: Requester, work: _Work) -> None:
            await self._repeat(partial(_run_with_recovery, link, requester, work))

        confirm = partial(confirm_blobs, storage, link.site, offered, confirming, server.progress)
        tasks.start("asking for large values", partial(repeat, asking, fetcher.plan))
        tasks.start("downloading large values", partial(repeat, downloading, downloader.run))
        tasks.start("confirming large values", partial(repeat, confirming, confirm))
        try:
            with suppress(TransportError):
                while True:
                    tasks.spawn(server.serve(await link.accept_stream()))
        finally:
            self._fetchers.remove(fetcher)
            del self._sending[link]
            await tasks.stop()

    async def _repeat(self, work: _Work) -> None:
        """Run `work` whenever the blobs change, and at growing intervals while it waits for any."""
        retry_s = FIRST_RETRY_S
        while True:
            version = self._version()
            remaining = await work() or 0
            report_success()
            rest_s = min(remaining * _REST_PER_BLOB_S, LONGEST_RETRY_S)
            await asyncio.sleep(max(rest_s, FIRST_RETRY_S))  # lets changes accumulate
            timeout_s = retry_s - rest_s if remaining else None
            await self._changed.until_or_timeout(partial(self._differs_from, version), timeout_s)
            retry_s = min(retry_s * _RETRY_GROWTH, LONGEST_RETRY_S) if version == self._version() else FIRST_RETRY_S

    def _version(self) -> tuple[int, int]:
        """Return counters that change whenever the blobs or the replication policy do."""
        context = self._storage.engine.context
        return context.blob_changes, context.policy_generation

    def _differs_from(self, version: tuple[int, int]) -> bool:
        return self._version() != version

    async def _watch(self) -> None:
        """Notify the blob tasks of blob changes only, so that other writes do not wake a task per link."""
        while True:
            version = self._version()  # read first, because the writer thread may change it at any moment
            self._changed.notify()
            report_success()
            await self._storage.changed.until(partial(self._differs_from, version))

    async def _mark_unavailable(self) -> int:
        """Record which blobs no connected peer can supply. Return how many are still wanted."""
        wanted = [each for each in await self._storage.read(wanted_blobs) if each.problem is not Problem.LOST]
        self._receiving.expect({each.blob: each.missing_bytes for each in wanted if self._can_arrive(each)})
        await self._mark_lost([each for each in wanted if each.problem])
        not_yet_marked = [each.blob for each in wanted if each.problem is not Problem.UNAVAILABLE]
        now = asyncio.get_running_loop().time()
        # A blob is marked only after some time without a source, since a peer that has it may be about to answer.
        self._no_source_since = {
            blob: self._no_source_since.get(blob, now) for blob in not_yet_marked if not self._has_source(blob)
        }
        if overdue := [blob for blob, since in self._no_source_since.items() if now - since >= UNAVAILABLE_AFTER_S]:
            await self._storage.transact(lambda _context, tx: content.set_problem(tx, overdue, Problem.UNAVAILABLE))
        return len(wanted)

    def _has_source(self, blob: Blob) -> bool:
        return any(blob in fetcher.available for fetcher in self._fetchers)

    def _can_arrive(self, stored: StoredBlob) -> bool:
        return self._has_source(stored.blob) if stored.problem is Problem.UNAVAILABLE else not stored.problem

    async def _mark_lost(self, stalled: list[StoredBlob]) -> None:
        """Give up the blobs of conflicts that every member lacks, so that `wait` ends."""
        nowhere = [each for each in stalled if Holding.ALL_LACK in self._who_lacks(each.blob)]
        if nowhere and (lost := await self._storage.read(lambda tx: only_for_conflicts(tx, nowhere))):
            await self._storage.transact(partial(_record_lost, lost))

    def _who_lacks(self, blob: Blob, asker: bytes = b"") -> Holding:
        """Return whether all connected peers lack a blob (PEERS_LACK), and whether all members do (ALL_LACK).

        When answering `asker`, its own report that everyone lacks the blob is ignored, because it may be outdated.
        """
        lacks = [(each.peer, each.lacking[blob]) for each in self._fetchers if blob in each.lacking]
        if len(lacks) < len(self._fetchers):
            return Holding.NONE
        context = self._storage.engine.context
        lacking_sites = {context.site, *(site for peer, lack in lacks for site in (peer, *lack.sites))}
        members = (each.site for each in context.membership.members() if each.cutoff is None)  # not retired
        peer_says_all_lack = any(lack.everyone for peer, lack in lacks if peer != asker)
        is_nowhere = peer_says_all_lack or lacking_sites.issuperset(members)
        return Holding.PEERS_LACK | Holding.ALL_LACK if is_nowhere else Holding.PEERS_LACK


def _record_lost(blobs: list[Blob], context: Context, tx: Tx) -> None:
    if content.set_problem(tx, blobs, Problem.LOST):
        text = "no device has the content of a value in an open conflict, so only the other value can be chosen"
        context.record_notice(tx, CONFLICT_VALUE_LOST, None, text)
        tx.blobs_touched = True  # wakes the blob tasks after the commit


async def _run_with_recovery(link: Link, requester: Requester, work: _Work) -> int | None:
    """Run `work`. After a failure, start again on a new stream, or close the link if the peer broke the protocol.

    Such a failure counts as one remaining blob, so that it is retried. Other errors are raised.
    """
    try:
        return await work()
    except Exception as error:
        requester.reset()
        if isinstance(error, ProtocolError):
            link.close(error.code, str(error))
        elif not isinstance(error, TransportError):
            raise
        return 1


async def confirm_blobs(
    storage: Storage, peer: bytes, offered: PeerFilter, requester: Requester, progress: TransferProgress
) -> int:
    """Ask about the blobs that the peer has not confirmed. Return how many remain.

    `wait` needs the answers, because it must not return while the peer still depends on this node for content.
    """
    asked, remaining = await storage.read(lambda tx: _confirmable_blobs(tx, peer, offered))
    done: set[Outgoing] = set()
    for start in range(0, len(asked), BLOBS_PER_QUESTION):
        page = asked[start : start + BLOBS_PER_QUESTION]
        answers = await requester.ask([each.stored.blob for each in page])
        done.update(each for each, holding in zip(page, answers, strict=True) if Holding.NEEDS not in holding)
    progress.expect({each.stored.blob: each.stored.blob.size for each in asked if each not in done})
    if done:
        remaining -= await storage.transact(
            lambda context, tx: _record_confirmations(context, tx, peer, offered, done), peer
        )
    return remaining


def _confirmable_blobs(tx: Tx, peer: bytes, offered: PeerFilter) -> tuple[list[Outgoing], int]:
    """Return the unconfirmed blobs whose events the peer has acknowledged, and the number of all unconfirmed ones.

    Until it has the event, a peer cannot know that it needs the blob.
    """
    blobs = unconfirmed(tx, SiteNumbers().find(tx, peer), offered, wall_ms())
    if not blobs:
        return [], 0
    delivery = PeerDelivery(tx, peer)
    return [each for each in blobs if delivery.has(each.position, each.author_no, each.table_no)], len(blobs)


def _record_confirmations(context: Context, tx: Tx, peer: bytes, offered: PeerFilter, done: set[Outgoing]) -> int:
    """Record that a peer no longer needs these blobs, and return how many were recorded.

    A blob is skipped if a newer event has referred to it since the question, because the peer may need it for that one.
    """
    unchanged = done.intersection(_confirmable_blobs(tx, peer, offered)[0])
    holders.add(tx, context.sites.number(tx, peer), (each.stored.no for each in unchanged))
    return len(unchanged)
