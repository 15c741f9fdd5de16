"""Load a new session's state, store the peer's hello, and read pending requests (protocol §8)."""

from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import (
    request_everything,
    request_if_resumed,
    request_lost_events,
    resend_skipped_records,
)
from meshnode.engine.delivery.catch_up import CatchUpPlans
from meshnode.engine.delivery.offer_planner import PeerCaches
from meshnode.engine.delivery.outbox import reopen, stream_of
from meshnode.engine.delivery.relay_watermarks import own_newest
from meshnode.errors import CloseCode, CorruptStateError, ProtocolError
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, FRONTIER_SITES
from meshnode.model.hlc import ZERO, Hlc, future_limit
from meshnode.model.scope import Scope
from meshnode.store.delivery import frontier, inbound, outbound_stream, peer_watermarks, peers
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import event_log, notices
from meshnode.store.log.watermarks import abandon_rejected, all_watermarks
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import Hello
from meshnode.wire.stream_state import LinkState, OutboundStream

MAX_HLC_SITES = 1024  # sites listed in our hello, newest first; keeps the frame well below its size limit
_LINKS = "links"  # meta key: the connection counter


def open_link(context: Context, peer: bytes, path: str) -> LinkState:
    """Return the initial state of a session with an authenticated peer, and add it to the frontier (vector clock).

    Records a notice and raises ProtocolError if the frontier is full, or CorruptStateError if the inbound stream is
    unreadable. Both close the connection. An unreadable outbound stream only stops sending.
    """
    with context.transaction() as tx:
        stream = stream_of(context, tx, peer, path)
        # Both caches describe the last connection, and the peer may have been restored since.
        context.cache(PeerCaches).forget(stream.key)
        context.cache(CatchUpPlans).forget(stream)
        connection_no = meta.read_counter(tx, _LINKS)
        meta.write(tx, _LINKS, connection_no + 1)
        admitted = frontier.admit(tx, context.site, peer)
        if not admitted:
            text = f"connection refused: a mesh is limited to {FRONTIER_SITES} devices, past or present"
            context.record_notice(tx, "frontier-full", peer, text)
        fault: CorruptStateError | None = None
        state: LinkState | None = None
        try:
            # After `identity resume`, ask each new peer for the events that another copy of this device wrote.
            request_if_resumed(context, tx, stream.no, met=inbound.has_stream(tx, stream))
            state = _read_link_state(context, tx, stream, connection_no)
        except CorruptStateError as error:
            fault = error
            context.record_notice(tx, "unreadable-state", peer, str(error))
    # Raise only now, so that the notices have been committed.
    if not admitted:
        raise ProtocolError("the causal frontier is full", CloseCode.LIMIT)
    if fault is not None:
        raise fault
    assert state is not None
    return state


def save_hello(context: Context, tx: Tx, hello: Hello, clock_offset_ms: int) -> None:
    """Store an accepted hello, and adjust to the peer's clock. Call this before staging frames for it."""
    row = peers.PeerRow(hello.site, hello.name, hello.software, context.env.wall_ms(), clock_offset_ms)
    peers.save_hello(tx, row, Scope(tuple(hello.scope)))
    _save_announced(context, tx, hello, row.last_seen_ms)
    notices.end(tx, "blob-unsupported", hello.site)  # earlier releases stored it
    if abs(clock_offset_ms) < CLOCK_OFFSET_NOTICE_MS:
        notices.end(tx, "clock-offset", hello.site)  # the clocks agree again
    if hello.hlc != ZERO:
        # A peer's HLC is above all its events, so it has lost any later ones that we rejected (protocol §6).
        limit = future_limit(max(hello.hlc.physical, row.last_seen_ms))
        abandon_rejected(tx, context.sites.number(tx, hello.site), above=limit)
    if context.membership.void_ids:
        resend_skipped_records(context, tx, hello.site)


def _save_announced(context: Context, tx: Tx, hello: Hello, now_ms: int) -> None:
    """Keep what the peer has, so that the status still misses it if the connection ends before it has arrived."""
    members = (site for site in hello.max_hlc if context.membership.key_of(site) is not None)
    newest = {context.sites.number(tx, site): hello.max_hlc[site] for site in members}
    peer_watermarks.save_announced(tx, context.sites.number(tx, hello.site), newest, now_ms)


def outstanding_requests(context: Context, peer: bytes, path: str) -> tuple[bytes, ...]:
    with context.transaction() as tx:
        return inbound.requests(tx, stream_of(context, tx, peer, path))


def has_own_event(context: Context, hlc: Hlc) -> bool:
    with context.transaction() as tx:
        return event_log.has_clock(tx, context.sites.number(tx, context.site), hlc)


def request_own_history(context: Context, peer: bytes, path: str, *, everything: bool = False) -> tuple[bytes, ...]:
    """Request this site's own events from a peer after a restore. Return all pending requests to that peer.

    Set `everything` if lost frames may have told the peer that we have events, which it will not offer (protocol §14).
    """
    with context.transaction() as tx:
        stream = stream_of(context, tx, peer, path)
        request_lost_events(context, tx, stream)
        if everything:
            request_everything(context, tx, stream.no)
        return inbound.requests(tx, stream)


def _read_link_state(context: Context, tx: Tx, stream: Stream, link: int) -> LinkState:
    """Read both streams and the contents of our hello. An unreadable outbound stream is reported, not raised.

    `link` is the connection's sequence number.
    """
    outbound: OutboundStream | None = None
    outbound_fault: str | None = None
    past: dict[bytes, int] = {}
    try:
        past = outbound_stream.past_epochs(tx, stream)
        if outbound_stream.has_older_frames(tx, stream):
            reopen(context, tx, stream)  # restage in the current frame format after an upgrade
        row = outbound_stream.read_outbound(tx, stream)
        if row is not None:
            staged = outbound_stream.read_staged(tx, stream, row)
            outbound_stream.read_frames(tx, stream, staged)  # detect unreadable frames now rather than later
            outbound = outbound_stream.stream_view(row, staged)
    except CorruptStateError as error:
        outbound_fault = str(error)
    return LinkState(
        outbound=outbound,
        inbound=inbound.read_checked(tx, stream),
        past_epochs=past,
        requests=inbound.requests(tx, stream),
        incarnation=context.incarnation,
        hlc=context.clock,
        max_hlc=_newest_per_site(context, tx, stream.peer),
        own_newest=own_newest(context, tx),
        link=link,
        outbound_fault=outbound_fault,
    )


def _newest_per_site(context: Context, tx: Tx, peer: bytes) -> tuple[tuple[bytes, Hlc], ...]:
    """Return each site's highest HLC in the log or the watermarks, for the hello.

    Tables that do not replicate are left out, because the peer cannot request them. If the list is truncated, this site
    and the peer are kept, so that a restored peer can detect its loss (protocol §8.8).
    """
    private = [each for each in context.tables.known(tx) if not context.policy.days(each.table_class)]
    private_numbers = {each.no for each in private}
    private_names = {(each.schema, each.name) for each in private}
    newest: dict[bytes, Hlc] = {}
    for number, site in tx.execute("SELECT no, site FROM meshnode_sites").fetchall():
        found = (
            event_log.newest_outside(tx, number, private_numbers) if private_numbers else event_log.newest(tx, number)
        )
        if found is not None:
            newest[site] = found
    for claimed in all_watermarks(tx):
        if (claimed.schema, claimed.table) not in private_names:
            newest[claimed.site] = max(newest.get(claimed.site, ZERO), claimed.hlc)
    always_kept = (context.site, peer)
    by_priority = sorted(newest, key=lambda site: (site in always_kept, newest[site]), reverse=True)
    return tuple((site, newest[site]) for site in by_priority[:MAX_HLC_SITES])
