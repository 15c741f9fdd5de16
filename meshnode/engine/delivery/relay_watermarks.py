"""Store a peer's watermarks, and adopt them once all its earlier frames are committed (SSP/1 §14.2, protocol §6).

Adoption fails closed: a watermark that may cover events missing here is ignored. The next connection repeats it.
"""

from collections.abc import Mapping, Sequence
from math import inf

from meshnode.engine.apply import changesets, deferred_merges
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import asks_for_own_events, read_completeness
from meshnode.engine.core.writer_state import Cache
from meshnode.engine.delivery import catch_up_receiver
from meshnode.limits import UNKNOWN_GROUPS_PER_SITE
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.scope import Scope
from meshnode.store.delivery import peer_watermarks
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.delivery.peer_watermarks import PeerWatermarkRow
from meshnode.store.log import watermarks
from meshnode.store.log.watermarks import Group
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import deleted_values, shapes
from meshnode.wire.frames import ALL_TABLES, Request, WatermarkEntry
from meshnode.wire.stream_state import GroupName, PeerWatermark


class _OwnHistorySources(Cache):
    """The peers that have sent this site's events back. It is not stored, so a restored copy starts empty."""

    def __init__(self) -> None:
        self.peers: set[bytes] = set()


def note_answered(context: Context, stream: Stream, request: Request | None) -> None:
    """Accept a peer's watermarks for this site from now on, if it has answered a request for this site's events.

    The events that they cover may have been compacted, so nothing else would ever show that none is outstanding.
    """
    if asks_for_own_events(context, request):
        context.cache(_OwnHistorySources).peers.add(stream.peer)


def apply_relay_watermarks_untrusted(
    context: Context, tx: Tx, stream: Stream, claims: Sequence[WatermarkEntry], scope: Scope
) -> bool:
    """Advance watermarks to the peer's, whose earlier frames must be committed. Return whether any advanced.

    Watermarks of non-members and of groups for which the stream is incomplete are ignored. So are those of this site,
    until the peer has answered a request for this site's events, and while they are ahead of this node's clocks.
    """
    completeness = read_completeness(tx, stream)
    if completeness.has_whole_epoch:  # watermarks follow the peer's backlog, so all of that has now arrived
        catch_up_receiver.end_if_abandoned(tx, stream)  # a catch-up begun in another epoch is no longer needed
    deferred_merges.review_soon(context, tx)
    groups = []
    advanced = False
    peer_returned_our_events = stream.peer in context.cache(_OwnHistorySources).peers
    now = max(context.clock, Hlc(context.env.wall_ms(), 0))
    for claim in claims:
        hlc = Hlc(claim.physical, claim.logical)
        if (claim.schema, claim.table) == ALL_TABLES:
            changesets.end_up_to(tx, claim.site, hlc)
            advanced = True  # other peers may now be told the same
            continue
        if claim.site == context.site and (hlc > now or not peer_returned_our_events):
            continue
        if not completeness.is_complete_for(claim.site, claim.schema, claim.table):
            continue
        group = _group(context, tx, claim, scope)
        if group is None:
            continue
        if claim.site == context.site:  # our next events must be dated above our own watermark
            context.clock = max(context.clock, hlc)
        if claim.site == stream.peer:  # its own deletes have then come with the deleted rows' last values
            deleted_values.note_sent_by_deleter(
                tx, context.tables.entry(tx, claim.schema, claim.table), claim.site, hlc
            )
        if hlc > group.reached and not context.membership.is_void(claim.site, hlc):
            before = group.applied
            # The watermark (`applied`) follows `reached` only while none of the group's events is held or rejected.
            group.reach(hlc)
            group.advance(held=watermarks.is_stalled(tx, group))
            groups.append(group)
            advanced = advanced or group.applied > before
    if groups:
        watermarks.save(tx, groups)
    return advanced


def own_ahead_untrusted(context: Context, tx: Tx, claims: Sequence[WatermarkEntry]) -> Hlc | None:
    """Return the peer's highest watermark for this site if it exceeds our newest event, or else None.

    That suggests that this database was restored (protocol §8.8). The peer's hello allows the same check, but not for
    events that reached it later.
    """
    own = [Hlc(claim.physical, claim.logical) for claim in claims if claim.site == context.site]
    if not own:
        return None
    return max(own) if max(own) > own_newest(context, tx) else None


def own_newest(context: Context, tx: Tx) -> Hlc:
    """Return the clock of this site's newest event, according to the log and the watermarks."""
    number = context.sites.number(tx, context.site)
    return max([context.newest.get(tx, number) or ZERO, *(group.reached for group in watermarks.of_site(tx, number))])


def _group(context: Context, tx: Tx, claim: WatermarkEntry, scope: Scope) -> Group | None:
    """Return the group for a peer's watermark, or None if the watermark must be ignored.

    No group is created for a table that was never registered, so a peer cannot fill the disk with invented names.
    A table that was registered and then removed, as its stored shape shows, does get a group: it may be registered
    again before the peer repeats the watermark.
    """
    if context.membership.key_of(claim.site) is None or not scope.contains(claim.schema, claim.table):
        return None
    entry = context.tables.entry(tx, claim.schema, claim.table)
    # Ignore a table that was never stored, and one whose history the policy limits.
    if entry.no is None or context.policy.days(entry.table_class) != inf:
        return None  # either side may have skipped some of its events
    site_no = context.sites.number(tx, claim.site)
    group = watermarks.load(tx, site_no, entry.no)
    if group is None and (entry.registered or shapes.read(tx, entry.no)[0] is not None):
        return Group(site_no, entry.no, changed=True)
    return group


def save_peer_watermarks_untrusted(
    context: Context, tx: Tx, peer: bytes, reported: Mapping[GroupName, PeerWatermark], *, anew: bool
) -> None:
    """Store a peer's advanced watermarks. With `anew`, first discard those from earlier connections (protocol §12).

    Only members' groups are kept. Groups of unregistered tables are limited per peer and author, so a peer that invents
    groups can neither fill the disk nor use up another peer's quota.
    """
    peer_no = context.sites.number(tx, peer)
    if anew:
        peer_watermarks.clear(tx, peer_no)
    unknown: dict[int, int] = {}  # groups of unknown tables so far, by author
    kept = []
    for (site, schema, table), watermark in reported.items():
        if context.membership.key_of(site) is None:
            continue
        site_no = context.sites.number(tx, site)
        is_registered = context.tables.entry(tx, schema, table).registered
        if not is_registered and not peer_watermarks.has(tx, peer_no, site_no, (schema, table)):
            count = unknown[site_no] if site_no in unknown else peer_watermarks.unknown_groups(tx, peer_no, site_no)
            if count >= UNKNOWN_GROUPS_PER_SITE:
                continue
            unknown[site_no] = count + 1
        kept.append(PeerWatermarkRow(site_no, schema, table, watermark))
    peer_watermarks.save(tx, peer_no, kept)
    deferred_merges.review_soon(context, tx)
