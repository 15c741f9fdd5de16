"""What a peer has yet to get from this device, which decides whether a new file is due."""

from __future__ import annotations

from dataclasses import dataclass

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.features.blobs.outgoing import unconfirmed
from meshnode.features.blobs.wanted import wanted_blobs
from meshnode.features.bundles.bundle_format import FEATURES
from meshnode.model.blobs import Blob
from meshnode.store.delivery import folder_state, inbound, peers, policies, resend_queue
from meshnode.store.delivery.backlog import count_unacknowledged
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.wire.blob_frames import pack_addresses
from meshnode.wire.stream_state import BUNDLE_PATH


@dataclass(frozen=True, slots=True)
class Outstanding:
    needs_reply: bool  # some events, records or answers are not acknowledged
    is_written: bool  # the latest bundle has all of those events and records
    summary: bytes  # digest of everything else that the peer must hear of when it changes
    blobs: list[Blob]


def read_outstanding(tx: Tx, peer: bytes, own_name: str, now_ms: int) -> Outstanding:
    """Return what a peer has yet to get. Apart from events and records, any such change alters `summary`."""
    site_no, scope = SiteNumbers().find(tx, peer), peers.scope_of(tx, peer)
    # A peer that has no site number yet gets -1, which matches nothing.
    stream = Stream(peer, site_no or -1, BUNDLE_PATH)
    # Our requests that the peer has yet to answer, and its requests that we have yet to answer.
    requests, answers = sorted(inbound.requests(tx, stream)), sorted(resend_queue.answers(tx, stream))
    # The blobs that the peer has not confirmed, and then those that this device lacks.
    blobs = [each.stored.blob for each in unconfirmed(tx, site_no, PeerFilter(scope, FEATURES), now_ms)]
    wants = sorted(pack_addresses([each.blob]) for each in wanted_blobs(tx))
    scopes = [list(each.patterns) for each in (scope, policies.read(tx).scope)]
    return Outstanding(
        needs_reply=bool(answers or count_unacknowledged(tx, peer, scope.contains, now_ms)),
        is_written=folder_state.covers_backlog(tx, peer, scope.contains, now_ms),
        summary=blake3_256(cbor.encode([requests, answers, pack_addresses(blobs), wants, scopes, own_name])),
        blobs=blobs,
    )
