"""Choose which offered events to request (profile §14, feature `offer`).

An event is declined only if it is in the log or has a receipt. An offer from another peer is no reason to decline,
because that peer may never deliver.
"""

from __future__ import annotations

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.peer_cache import PeerCaches
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import event_log, held
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import Offer
from meshnode.wire.offer_encoding import unpack


def wanted_indexes(context: Context, tx: Tx, stream: Stream, offer: Offer) -> tuple[int, ...]:
    """Return the indexes of the wanted events, and remember that the peer has the events it offered."""
    known = context.cache(PeerCaches)[stream.key]
    indexes: list[int] = []
    for index, (site, hlc, short_id) in enumerate(unpack(offer.events)):
        site_no = context.sites.find(tx, site)
        position = None if site_no is None else event_log.position_of(tx, site_no, hlc, short_id)
        if position is not None:
            known.holds_at(position)
        elif not held.has_receipt(tx, short_id):
            known.offered(short_id)
            indexes.append(index)
    return tuple(indexes)
