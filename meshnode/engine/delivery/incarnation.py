"""Resolve a duplicate identity: two copies of one site stop publishing until the user decides (protocol §8.8).

`resume` keeps the identity and requests the site's own events from every peer. `switch_site` gives the copy a new
identity; it keeps its rows and log, and relays the old site's undelivered events.
"""

from typing import TYPE_CHECKING

from meshnode.engine.core.missed_events import RESUMED, request_site
from meshnode.engine.members.transitions import OWN_RETIREMENT
from meshnode.model.site import SiteKey
from meshnode.store.delivery import outbound_stream
from meshnode.store.log import notices, relay_positions, watermarks
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.meta import DUPLICATE_IDENTITY

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context


def record_duplicate_identity(context: Context) -> None:
    """Record that this site was seen running twice. The flag persists until the user resolves it."""
    with context.transaction() as tx:
        meta.write(tx, DUPLICATE_IDENTITY, context.env.wall_ms())


def resume(context: Context, incarnation: bytes) -> int:
    """Start a new incarnation and request this site's events from every peer. Return the number of peers."""
    with context.transaction() as tx:
        _store_incarnation(context, tx, incarnation)
        meta.write(tx, RESUMED, 1)  # peers that connect for the first time later are asked too
        meta.write(tx, meta.LOST_UNTIL, context.env.wall_ms())  # the other copy may have written until now
        relay_positions.record(tx, 1, stream_of=None)  # a peer may have been restored too, and lack its own events
        peers = {
            stream.peer
            for table in ("outbound", "inbound")
            for stream in outbound_stream.streams(tx, f"meshnode_{table}")
        }
        for peer in sorted(peers):
            request_site(context, tx, context.sites.number(tx, peer), context.site)
        return len(peers)


def switch_site(context: Context, tx: Tx, key: SiteKey, incarnation: bytes) -> None:
    """Continue as the site of `key`. The old site's streams, requests, invites and watermarks are discarded."""
    watermarks.forget_site(tx, context.sites.number(tx, context.site))
    outbound_stream.forget_all(tx)
    tx.execute("DELETE FROM meshnode_invites")
    notices.end(tx, OWN_RETIREMENT, context.site)
    context.key, context.site = key, key.site
    meta.write(tx, meta.SITE, key.site)
    _store_incarnation(context, tx, incarnation)
    meta.remove(tx, RESUMED)  # a new site has no earlier events to request


def _store_incarnation(context: Context, tx: Tx, incarnation: bytes) -> None:
    """Store the new incarnation, and clear the flag that stops a duplicate identity from publishing."""
    meta.write(tx, meta.INCARNATION, incarnation)
    meta.remove(tx, DUPLICATE_IDENTITY)
    context.incarnation = incarnation
