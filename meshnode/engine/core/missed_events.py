"""Recover events that a stream has passed without delivering them (protocol §8.6).

The side that knows of the gap acts. A receiver stores a request, which is repeated until it is answered. A sender
resends without being asked. Either way, the events go through the sender's resend queue.

| When                                           | Trigger                  | Recovers                                 |
|------------------------------------------------|--------------------------|------------------------------------------|
| A restore is detected, or the identity resumed | `request_site`           | This site's own events                   |
| A new peer appears after a resume              | `request_if_resumed`     | The same, from that peer                 |
| A peer has frames that this copy never sent    | `request_everything`     | Relayed events that it believes we have  |
| A bundle was skipped, or a repair lost data    | `request_history`        | The peer's whole log                     |
| More of a site's events become acceptable      | `request_accepted_sites` | Events that were dropped as unauthorized |
| The scope or policy accepts more               | `request_tables_again`   | A covering set of the added tables       |
| A horizon is dropped, a row is unforgotten, or | `request_table_history`  | The table's full history                 |
| a purge needs superseded events                |                          |                                          |
| The user asks for a sync                       | `request_covering`       | A covering set of one or all tables      |
| The policy shares more, keys start to resolve, | `resend_table`           | A covering set, for every peer           |
| or a purge invalidates a sent covering set     |                          |                                          |
| `wait` finds that a table differs              | `exchange_covering`      | A covering set, in both directions       |
| A peer connects, and there are voids           | `resend_skipped_records` | Records that were dated in the future    |
| A peer requests a site                         | `resend_schema_records`  | That site's definitions and versions     |
| A stream rewinds during an answer              | `restart_answers`        | The part of the answer already sent      |

The protocol's own exchanges handle the remaining cases:

| When                                           | Handled by               | Recovers                                 |
|------------------------------------------------|--------------------------|------------------------------------------|
| A nak, or a reconnect with frames in flight    | `outbox.resend`          | The staged frames                        |
| An ack rejects events or wants offered ones    | `outbox.advance`         | Those events                             |
| A peer's hello does not match our stream       | `outbox.open_epoch`      | The log from genesis, except its events  |
| A peer's events came by relay or bundle        | `OfferPlanner`           | Those events, in case it lost them       |
| A comparison finds differences                 | `recovery.reconcile`     | Exactly the missing events               |
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from meshnode.errors import CorruptStateError
from meshnode.limits import REQUESTS_PER_PEER
from meshnode.model.scope import WILDCARD
from meshnode.store.delivery import backfills, bundles, inbound, outbound_stream, resend_queue
from meshnode.store.delivery.backfills import BackfillSelector
from meshnode.store.delivery.inbound import read_request
from meshnode.store.delivery.outbound_stream import Cursors, Outbound, Stream
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log import records, schema_records, watermarks
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.wire.frames import REQUEST_ID_BYTES, WHAT_SITE, WHAT_TABLE, Request, encode_frame
from meshnode.wire.stream_state import BUNDLE_PATH, PATH

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

RESUMED: Final = "resumed"  # meta key: new peers are also asked for this site's events


# --- Requests: this node may lack events


def request_site(context: Context, tx: Tx, peer_no: int, site: bytes) -> None:
    """Request a site's events from one peer, unless that request is already pending."""
    _request_once(tx, peer_no, _site_request(context, site))


def request_lost_events(context: Context, tx: Tx, stream: Stream) -> None:
    """Report that a peer has shown this store to be set back, and request this site's own events from it."""
    request_site(context, tx, stream.no, context.site)
    text = "this device is missing some of its own writes; requested them from another device"
    context.record_notice(tx, "rolled-back", stream.peer, text)


def request_if_resumed(context: Context, tx: Tx, peer_no: int, *, met: bool) -> None:
    """After `identity resume`, ask a new peer for the events that another copy of this site may have written.

    `met` says that the peer has sent data before, so it has already been asked.
    """
    if not met and meta.read(tx, RESUMED) is not None:
        _request_once(tx, peer_no, _site_request(context, context.site), restored=True)


def may_lack_own_events(context: Context, tx: Tx) -> bool:
    """Return whether an open request for this site's events keeps this node from reporting its own watermarks.

    A new peer is asked only as a precaution, and one that sent a bundle may never answer. Such a request therefore
    counts only until another peer has answered.
    """
    asked, is_precaution = set[int](), True
    for peer_no in {number for _, number, _ in inbound.all_requests(tx)}:
        peer = context.sites.site_of(tx, peer_no)
        for request, restored in inbound.incomplete_requests(tx, Stream(peer, peer_no, PATH)):
            # An unreadable request (None) may be for our own events too.
            if (request is None or request.site == context.site) and context.membership.retired(peer) is None:
                asked.add(peer_no)
                is_precaution &= restored
    return bool(asked) and (not is_precaution or asked.issuperset(inbound.peers_that_sent(tx)))


def request_everything(context: Context, tx: Tx, peer_no: int) -> None:
    """Request a peer's whole log after a restore, when only relayed events can be missing from its stream."""
    _request_once(tx, peer_no, _table_request(context, WILDCARD, WILDCARD, covering=False), restored=True)


def request_history(context: Context, tx: Tx, peer_no: int) -> None:
    """Request a peer's whole log when any event may be missing, including the peer's own."""
    _request_once(tx, peer_no, _table_request(context, WILDCARD, WILDCARD, covering=False))


def awaits_history(tx: Tx, stream: Stream) -> bool:
    """Return whether the peer has yet to answer a `request_history`."""
    unanswered = filter(None, read_completeness(tx, stream).requests)
    return any((each.schema, each.table) == (WILDCARD, WILDCARD) and not each.covering for each in unanswered)


def request_accepted_sites(context: Context, tx: Tx, sites: Sequence[bytes]) -> None:
    """Request newly acceptable sites from every peer that has sent data. Too many become one wildcard request."""
    if not sites:
        return
    for peer_no in inbound.peers_that_sent(tx):
        if len(sites) > REQUESTS_PER_PEER // 2:
            requests = [_table_request(context, WILDCARD, WILDCARD, covering=False)]
        else:
            requests = [_site_request(context, site) for site in sites]
        for request in requests:
            inbound.add_request(tx, request.id, peer_no, encode_frame(request))


def request_tables_again(context: Context, tx: Tx, tables: Sequence[tuple[str, str]], *, covering: bool) -> int:
    """Request tables from every unretired peer that has ever sent data. Return the number of peers asked.

    Other peers start from genesis anyway. An earlier request for the same table is replaced, because part of its answer
    may have been dropped here. Too many tables become one wildcard request.

    With `covering`, only the events that the current rows depend on are requested. Previously rejected events may not
    be among them, so watermarks stop waiting for those.
    """
    senders = inbound.peers_that_sent(tx) if tables else []
    peers = [no for no in senders if context.membership.retired(context.sites.site_of(tx, no)) is None]
    if len(tables) > REQUESTS_PER_PEER // 2:
        tables = [(WILDCARD, WILDCARD)]
    for schema, table in tables:
        cancel_table_request(tx, schema, table)
        if covering:
            watermarks.reset_groups(tx, schema, table)
        for peer_no in peers:
            request = _table_request(context, schema, table, covering=covering)
            inbound.add_request(tx, request.id, peer_no, encode_frame(request))
            context.pending.table_requests += 1  # wakes the task that sends requests on open connections
    return len(peers)


def request_table_history(context: Context, tx: Tx, *entries: TableEntry) -> int:
    """Request the full history of the tables that the policy accepts. Return the number of peers asked."""
    taken = [each for each in entries if context.policy.takes(each.schema, each.name, each.table_class)]
    return request_tables_again(context, tx, [(each.schema, each.name) for each in taken], covering=False)


def request_covering(context: Context, tx: Tx, peer_no: int, schema: str, table: str) -> Request:
    """Request a covering set from one peer, replacing an earlier one. A request for the full history stays."""
    for request_id, number, earlier in _table_requests(tx, schema, table):
        if number == peer_no and earlier.covering:
            inbound.cancel_request(tx, request_id)
    request = _table_request(context, schema, table, covering=True)
    inbound.add_request(tx, request.id, peer_no, encode_frame(request))
    return request


def cancel_table_request(tx: Tx, schema: str, table: str) -> None:
    for request_id, _, _ in _table_requests(tx, schema, table):
        inbound.cancel_request(tx, request_id)


def covers(request: Request | None, site: bytes, schema: str, table: str) -> bool:
    """Return whether a request includes this group. An unreadable request (None) includes all groups."""
    if request is None:
        return True
    if request.what == WHAT_SITE:
        return request.site == site
    return request.schema in (WILDCARD, schema) and request.table in (WILDCARD, table)


def asks_for_own_events(context: Context, request: Request | None) -> bool:
    """Return whether a request is for this site's events, which the answers to other requests may leave out."""
    return request is not None and request.site == context.site


def _table_request(context: Context, schema: str, table: str, *, covering: bool) -> Request:
    return Request(
        id=context.env.random_bytes(REQUEST_ID_BYTES),
        what=WHAT_TABLE,
        schema=schema,
        table=table,
        covering=covering or None,  # None leaves the field out of the frame
    )


def _site_request(context: Context, site: bytes) -> Request:
    return Request(id=context.env.random_bytes(REQUEST_ID_BYTES), what=WHAT_SITE, site=site)


def _request_once(tx: Tx, peer_no: int, wanted: Request, *, restored: bool = False) -> None:
    """Store a request, unless an equal one is pending.

    `restored` says that only events which the peer would relay may be missing, so each side's own watermarks still
    count meanwhile. A pending request loses that exception if this one lacks it.
    """
    for request_id, number, body in inbound.all_requests(tx):
        request = read_request(body) if number == peer_no else None
        if request is not None and replace(request, id=wanted.id) == wanted:
            if not restored:
                inbound.mark_peer_incomplete(tx, request_id)
            return
    inbound.add_request(tx, wanted.id, peer_no, encode_frame(wanted), restored=restored)


def _table_requests(tx: Tx, schema: str, table: str) -> Iterator[tuple[bytes, int, Request]]:
    """Yield (request ID, peer number, request) for each readable pending request for exactly this table."""
    for request_id, peer_no, body in inbound.all_requests(tx):
        request = read_request(body)
        if request is not None and (request.what, request.schema, request.table) == (WHAT_TABLE, schema, table):
            yield request_id, peer_no, request


# --- Resends: a peer may lack events


def resend_table(context: Context, tx: Tx, schema: str, table: str) -> bool:
    """Resend a table's covering set on every stream that may have skipped it. Return whether there was one."""
    last = context.next_position - 1
    # Earlier bundles may have skipped the table too, so each peer's next one starts over.
    any_resent = bundles.reset_all(tx, context.env.wall_ms())
    for stream in outbound_stream.streams(tx):
        if stream.path == BUNDLE_PATH:
            continue  # reset above
        try:
            sent = PeerDelivery(tx, stream.peer, stream.path).sent
        except CorruptStateError:
            sent = Cursors(last, last)  # assume the worst; some events may be sent twice
        if any(sent):  # a stream that is still at genesis will send the table anyway
            wanted = BackfillSelector(schema, table, covering=True)
            # The backfill resends only what the stream has `passed`, in our events and in other authors'.
            backfills.add(tx, stream, wanted, passed=sent.own, passed_others=sent.others, last=last)
            outbound_stream.forget_blobs(tx, stream)
            any_resent = True
    return any_resent


def exchange_covering(context: Context, tx: Tx, peer: bytes, schema: str, table: str) -> None:
    """Request a table's covering set from a peer and resend ours. Either side may lack even its own events."""
    stream = Stream(peer, context.sites.number(tx, peer), PATH)
    last = context.next_position - 1
    request_covering(context, tx, stream.no, schema, table)
    wanted = BackfillSelector(schema, table, covering=True, own=True)  # `own` includes the peer's own events
    backfills.add(tx, stream, wanted, passed=PeerDelivery(tx, peer).sent.own, passed_others=last, last=last)
    outbound_stream.forget_blobs(tx, stream)


def resend_skipped_records(context: Context, tx: Tx, peer: bytes) -> None:
    """Queue the *voids*, which cancel wrongly dated changes, and the records that they cancel.

    The stream skips the latter while they are dated in the future.
    """
    skipped = records.positions(tx, context.membership.voids_and_voided())
    stream = Stream(peer, context.sites.number(tx, peer), PATH)
    resend_queue.add(tx, stream, resend_queue.RECORD, skipped, waiting=False)


def resend_schema_records(tx: Tx, stream: Stream, signer: bytes) -> None:
    """Queue a site's schema records, which the peer dropped if it did not know the site yet."""
    signed = [position for position, site, *_ in schema_records.subjects(tx) if site == signer]
    resend_queue.add(tx, stream, resend_queue.RECORD, signed, waiting=False)


def restart_answers(context: Context, tx: Tx, stream: Stream, before: Outbound) -> None:
    """Answer the peer's pending requests from the start again, after its stream has rewound to genesis.

    The peer may have lost the part already sent. Replaying the log is not enough, as that omits the peer's own events.
    """
    resend_queue.rewind(tx, stream)
    backfills.rewind(tx, stream)
    # Only acknowledged frames can be lost. The peer's own events must then be queued, if the log has any.
    may_have_acked = before.settled_no or before.replaces  # in this epoch or one that it replaced
    if may_have_acked and resend_queue.answers(tx, stream, 1) and context.newest.get(tx, stream.no) is not None:
        peer_events = BackfillSelector(WILDCARD, WILDCARD, stream.peer, own=True)
        backfills.add(tx, stream, peer_events, passed=0, passed_others=0, last=context.next_position - 1)


# --- Completeness: what a stream may have missed


class StreamCompleteness(msgspec.Struct, frozen=True):
    """The groups for which a stream may advance watermarks, within a transaction (SSP/1 §14.2, protocol §6).

    The check fails closed. An epoch joined midway is complete for no group. A group with an unanswered request is
    incomplete too, because some of its events were dropped here or never sent. Local writes use the default.
    """

    peer: bytes = b""
    has_whole_epoch: bool = True  # every frame of the epoch was received
    requests: tuple[Request | None, ...] = ()  # our unanswered requests to the peer
    restored: tuple[Request | None, ...] = ()  # the same, but only relayed events may be missing
    after_gap: bool = False  # a bundle builds on events that this node lacks, even those of its writer

    def is_complete_for(self, site: bytes, schema: str, table: str) -> bool:
        # A request made after our restore only concerns events that the peer relays, not those that it wrote.
        unanswered = self.requests if site == self.peer else (*self.requests, *self.restored)
        return self.has_whole_epoch and not any(covers(each, site, schema, table) for each in unanswered)


def read_completeness(tx: Tx, stream: Stream) -> StreamCompleteness:
    """Read a stream's current completeness. Committing an `answered` frame changes it."""
    unanswered = inbound.incomplete_requests(tx, stream)
    return StreamCompleteness(
        stream.peer,
        inbound.is_complete(tx, stream),
        tuple(request for request, restored in unanswered if not restored),
        tuple(request for request, restored in unanswered if restored),
    )
