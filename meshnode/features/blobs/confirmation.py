"""Find out which of this node's blobs a peer has, so that `wait` returns only once it is safe to disconnect."""

from __future__ import annotations

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.features.blobs.outgoing import Outgoing, unconfirmed
from meshnode.features.blobs.streams import Requester
from meshnode.limits import BLOBS_PER_QUESTION
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.blobs import holders
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.wire.blob_frames import Holding


async def confirm_blobs(storage: Storage, peer: bytes, offered: PeerFilter, requester: Requester) -> bool:
    """Ask about the blobs that the peer has not confirmed. Return whether any remain."""
    asked, remaining = await storage.read(lambda tx: _delivered(tx, peer, offered))
    done: set[Outgoing] = set()
    for start in range(0, len(asked), BLOBS_PER_QUESTION):
        page = asked[start : start + BLOBS_PER_QUESTION]
        answers = await requester.ask([each.stored.blob for each in page])
        done.update(each for each, holding in zip(page, answers, strict=True) if Holding.NEEDS not in holding)
    if done:
        remaining -= await storage.transact(lambda context, tx: _record(context, tx, peer, offered, done), peer)
    return remaining > 0


def _delivered(tx: Tx, peer: bytes, offered: PeerFilter) -> tuple[list[Outgoing], int]:
    """Return the unconfirmed blobs whose events the peer has acknowledged, and the number of all unconfirmed ones.

    Until it has the event, a peer cannot know that it needs the blob.
    """
    blobs = unconfirmed(tx, SiteNumbers().find(tx, peer), offered, wall_ms())
    if not blobs:
        return [], 0
    delivery = PeerDelivery(tx, peer)
    return [each for each in blobs if delivery.has(each.position, each.author_no, each.table_no)], len(blobs)


def _record(context: Context, tx: Tx, peer: bytes, offered: PeerFilter, done: set[Outgoing]) -> int:
    """Record and count the answers, except for blobs with an event that has become due since the question."""
    unchanged = done.intersection(_delivered(tx, peer, offered)[0])
    holders.add(tx, context.sites.number(tx, peer), (each.stored.no for each in unchanged))
    return len(unchanged)
