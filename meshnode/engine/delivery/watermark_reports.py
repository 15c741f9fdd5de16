"""Store the watermarks that a peer reports (SSP/1 §14.2, profile §6, §12).

Only members' groups are kept. Groups of unregistered tables are limited per peer and author, so a peer that invents
groups can neither fill the disk nor use up another peer's quota.
"""

from __future__ import annotations

from collections.abc import Mapping

from meshnode.engine.core.context import Context
from meshnode.limits import UNKNOWN_GROUPS_PER_SITE
from meshnode.store.delivery import peer_watermarks
from meshnode.store.delivery.peer_watermarks import PeerWatermarkRow
from meshnode.store.sqlite.database import Tx
from meshnode.wire.stream_state import GroupName, PeerWatermark


def save_peer_watermarks_untrusted(
    context: Context, tx: Tx, peer: bytes, reported: Mapping[GroupName, PeerWatermark], *, anew: bool
) -> None:
    """Store a peer's advanced watermarks. With `anew`, first discard those from earlier connections."""
    peer_no = context.sites.number(tx, peer)
    if anew:
        peer_watermarks.clear(tx, peer_no)
    unknown: dict[int, int] = {}  # groups of unknown tables so far, by author
    kept = []
    for (site, schema, table), watermark in reported.items():
        if context.membership.key_of(site) is None:
            continue
        site_no = context.sites.number(tx, site)
        is_new = not context.tables.entry(tx, schema, table).registered and not peer_watermarks.has(
            tx, peer_no, site_no, (schema, table)
        )
        if is_new:
            count = unknown[site_no] if site_no in unknown else peer_watermarks.unknown_groups(tx, peer_no, site_no)
            if count >= UNKNOWN_GROUPS_PER_SITE:
                continue
            unknown[site_no] = count + 1
        kept.append(PeerWatermarkRow(site_no, schema, table, watermark))
    peer_watermarks.save(tx, peer_no, kept)
