"""The delivery operations `sync-state`, `frontier` and `request-sync`.

A *path* is a way of delivery, by connection or by bundle, and has its own cursors. The *frontier* is this node's vector
clock (profile §8.10).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from meshnode.api.views.common import table_text
from meshnode.api.views.replication import AskedView, FrontierView, RequestView, StagedView, SyncStateView
from meshnode.engine.delivery.stream_status import sync_state
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.replication.peer_status import PeerState, offered_to
from meshnode.model.membership import Member, Membership
from meshnode.model.scope import WILDCARD
from meshnode.model.site import short_text, site_text
from meshnode.runtime.site_lookup import NamedSite, find_site, named_sites
from meshnode.store.delivery import frontier, outbound_stream, peers
from meshnode.store.delivery.backfills import BackfillSelector
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import WHAT_SITE, Request
from meshnode.wire.stream_state import BUNDLE_PATH, PATH

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.core.context import Context

_KINDS: Final = {
    outbound_stream.EVENTS: "events",
    outbound_stream.RECORDS: "records",
    outbound_stream.EVENTS_RESENT: "events again",
    outbound_stream.RECORDS_RESENT: "records again",
    outbound_stream.ANSWERED: "answered",
    outbound_stream.LIVE: "live events",
    outbound_stream.OFFERED: "offered",
    outbound_stream.AHEAD: "current state",
    outbound_stream.STATE_SENT: "end of state",
    outbound_stream.CAUGHT_UP: "end of history",
}
_ERRORS: Final = ("unreadable-state", "request-limit", "frontier-full")  # notices about the delivery to one peer


def select_peers(tx: Tx, membership: Membership, own: bytes, named: str | None) -> list[Member]:
    """Return all other members, or the one with this name or site id. Raises unless exactly one matches."""
    members = [member for member in membership.members() if member.site != own]
    if named is None:
        return members
    wanted = find_site(named, named_sites(tx, members), "other member")
    return [member for member in members if member.site == wanted]


def sync_states(
    tx: Tx, members: Sequence[Member], peer_states: Mapping[bytes, PeerState], now_ms: int
) -> list[SyncStateView]:
    """Return each member's stream state in site order, with a second entry if bundles were exchanged."""
    rows = peers.read_all(tx)
    tables = ("meshnode_outbound", "meshnode_inbound")
    bundled = {each.peer for name in tables for each in outbound_stream.streams(tx, name) if each.path == BUNDLE_PATH}
    views = []
    for member in members:
        name = rows[member.site].name if member.site in rows else member.name
        state = peer_states.get(member.site, PeerState())
        views.append(_sync_state_view(tx, member, PATH, name, state, now_ms))
        if member.site in bundled:
            views.append(_sync_state_view(tx, member, BUNDLE_PATH, name, state, now_ms))
    return views


def frontier_views(tx: Tx, membership: Membership, own: bytes, wanted: Sequence[Member] | None) -> list[FrontierView]:
    slots = frontier.read(tx)
    names = {each.site: each.name for each in named_sites(tx, membership.members())}
    sites = sorted({own, *slots}) if wanted is None else [each.site for each in wanted]
    return [
        FrontierView(
            site=site_text(site),
            short=short_text(site),
            name=names.get(site, ""),
            counter=slots.get(site, 0),
            local=site == own,
        )
        for site in sites
    ]


def request_from_members(
    context: Context, members: Sequence[Member], table: tuple[str, str] | None, linked: frozenset[bytes]
) -> list[AskedView]:
    """Request one table, or all tables, from these members. Each request is stored until it is answered."""
    from meshnode.engine.core.missed_events import request_covering  # lazy: loads the engine

    schema, name = table or (WILDCARD, WILDCARD)
    asked = []
    with context.transaction() as tx:
        entry = None if table is None else context.tables.named(tx, *table)
        if entry is not None and entry.no is None:
            raise NotFoundError(f"unknown table {entry.text!r}; add it first")
        if entry is not None and not context.policy.takes(entry.schema, entry.name, entry.table_class):
            raise UsageError(f"table {entry.text!r} is not replicated here: its class or the scope excludes it")
        name = name if entry is None else entry.name  # an adopted table may replicate under a marked name
        for member in named_sites(tx, members):
            number = context.sites.number(tx, member.site)
            # This asks only for the events that still determine rows, not for the whole history.
            request = request_covering(context, tx, number, schema, name)
            asked.append(_request_view(member, request, member.site in linked))
    return asked


def _request_view(member: NamedSite, request: Request, linked: bool) -> AskedView:
    return AskedView(
        site=site_text(member.site),
        short=short_text(member.site),
        name=member.name,
        linked=linked,
        id=request.id.hex(),
        table=_table_pattern(request.schema, request.table),
    )


def _sync_state_view(tx: Tx, member: Member, path: str, name: str, peer_state: PeerState, now_ms: int) -> SyncStateView:
    """Describe the streams to and from one member on one path. In-memory state applies only to connections (PATH)."""
    state = sync_state(tx, member.site, path, offered_to(tx, member.site, peer_state), now_ms, peer_state.links)
    if path == PATH and peer_state.stopped and peer_state.stopped not in state.faults:
        state.faults.append(peer_state.stopped)
    outbound = state.outbound
    return SyncStateView(
        site=site_text(member.site),
        short=short_text(member.site),
        name=name,
        linked=peer_state.linked and path == PATH,
        path=path,
        cursor=outbound.cursor if outbound else 0,
        offer_cursor=outbound.offer_cursor if outbound else None,
        record_cursor=outbound.record_cursor if outbound else 0,
        settled_no=outbound.settled_no if outbound else 0,
        staged=[
            StagedView(no=each.no, kind=_KINDS[each.kind], items=each.items, bytes=each.bytes, attempts=each.attempts)
            for each in state.staged
        ],
        next_inbound=state.inbound.next if state.inbound else 0,
        lag_events=state.events_behind,
        unconfirmed=state.unconfirmed,
        lag_records=state.records_behind,
        lag_ms=0 if state.oldest_ms is None else max(now_ms - state.oldest_ms, 0),
        reoffers=state.reoffers,
        rejected=state.rejected,
        backfills=[_describe_backfill(each) for each in state.backfills],
        asked=[RequestView(id=each.id.hex(), what=_describe_request(each)) for each in state.asked],
        unanswered=[each.hex() for each in state.unanswered],
        last_error=state.faults[-1] if state.faults else peer_state.note or notices.latest_of(tx, member.site, _ERRORS),
        stuck=bool(state.faults),
        why="; ".join(state.faults),
    )


def _describe_request(request: Request) -> str:
    if request.what == WHAT_SITE:
        return f"site {short_text(request.site or b'')}"
    return f"table {_table_pattern(request.schema, request.table)}"


def _describe_backfill(wanted: BackfillSelector) -> str:
    return (
        f"site {short_text(wanted.author)}" if wanted.author else f"table {_table_pattern(wanted.schema, wanted.name)}"
    )


def _table_pattern(schema: str | None, name: str | None) -> str:
    """Format a table name, using scope syntax for wildcards."""
    if WILDCARD in (schema, name):
        return WILDCARD if schema == name else f"{schema}.{name}"
    return table_text(schema or "", name or "")
