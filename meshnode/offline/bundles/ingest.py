"""Committing a bundle's header, frames and watermarks (see `bundle_format`).

The seal has been verified, but the contents are validated like anything received on a connection. Each call is one
transaction, and the cursor advances together with its frame.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.forked_writes import keep_hidden_values
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import (
    asks_for_own_events,
    awaits_history,
    read_completeness,
    request_history,
    request_if_resumed,
    request_lost_events,
)
from meshnode.engine.core.signature_verification import VerificationResult, verify_untrusted
from meshnode.engine.delivery.outbox import stream_of
from meshnode.engine.delivery.relay_watermarks import (
    apply_relay_watermarks_untrusted,
    note_answered,
    own_ahead_untrusted,
    save_peer_watermarks_untrusted,
)
from meshnode.engine.members.membership import accept_introduction_untrusted, add_records, add_schema_records_untrusted
from meshnode.errors import BundleError, BusyError, ErrorText, MembershipError, ProtocolError
from meshnode.limits import FRONTIER_SITES
from meshnode.model.authorization import RETIRED_HERE
from meshnode.model.formatting import pluralize
from meshnode.model.hlc import Hlc, beyond_skew
from meshnode.model.scope import parse_scope_untrusted
from meshnode.model.site import short_text
from meshnode.model.verdict import Verdict
from meshnode.offline.bundles import peer_cursors
from meshnode.offline.bundles.bundle_format import Bundle, BundleRequests
from meshnode.offline.bundles.peer_cursors import apply_report, has_reached_any, record_requests
from meshnode.store.delivery import frontier, inbound, peer_watermarks, peers
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.delivery.peers import PeerRow
from meshnode.store.log import event_log, relay_positions
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import (
    ALL_TABLES,
    Answered,
    BatchFrame,
    Open,
    Records,
    Request,
    WatermarkEntry,
)
from meshnode.wire.stream_state import BUNDLE_PATH, AdoptEpoch, PeerWatermark, ReceivedFrame, StoredAck


class ImportStart(msgspec.Struct, frozen=True):
    next: int  # earlier frames are already committed
    gap: bool  # the bundle builds on missing events, which have been requested
    membership_changed: bool  # by the writer's introduction


class IngestOutcome(msgspec.Struct):
    verdicts: Counter[str] = msgspec.field(default_factory=Counter)  # event counts, keyed as in notices
    records: int = 0  # newly stored
    records_dropped: int = 0
    records_rejected: int = 0
    membership_changed: bool = False
    own_events_returned: bool = False  # a request for this site's events was answered
    settled: bool = True  # nothing needs to be resent

    def add(self, other: IngestOutcome) -> None:
        self.verdicts.update(other.verdicts)
        self.records += other.records
        self.records_dropped += other.records_dropped
        self.records_rejected += other.records_rejected
        self.membership_changed = self.membership_changed or other.membership_changed
        self.own_events_returned |= other.own_events_returned
        self.settled = self.settled and other.settled


def check_head_untrusted(head: Bundle, own: bytes) -> None:
    if head.site == own:
        raise BundleError("this bundle was exported by this device; import it on another one")
    if head.to not in (None, own):
        raise BundleError(
            f"this bundle is for device {short_text(head.to or b'')}; import it there, or export one for this device"
        )


def begin_untrusted(
    context: Context, head: Bundle, introduction: Sequence[bytes], asks: Sequence[BundleRequests], opened: Open
) -> ImportStart:
    """Check the writer's membership, record its acknowledgements and requests, and adopt the epoch.

    Raises MembershipError unless both devices are active members, and ProtocolError if there are too many devices.
    """
    requests_to_us = [each for part in asks if part.site == context.site for each in _requests_untrusted(part)]
    if opened.next != 1:
        raise ProtocolError("bundle frames must be numbered from 1")

    def work(tx: Tx) -> ImportStart:
        generation = context.generation
        _admit_untrusted(context, tx, head, introduction)
        scope = parse_scope_untrusted(head.scope)
        peers.save_bundle_header(tx, PeerRow(head.site, head.name, head.software, context.env.wall_ms(), 0), scope)
        stream = stream_of(context, tx, head.site, BUNDLE_PATH)
        apply_report(context, tx, stream, head.holds.get(context.site))
        if not record_requests(tx, stream, requests_to_us):
            context.record_notice(tx, "request-limit", head.site, "the peer's bundle has too many open requests")
        received = inbound.read_inbound(tx, stream)
        # After `identity resume`, a new peer may have events that another copy of this device wrote.
        request_if_resumed(context, tx, stream.no, met=received is not None)
        # Each bundle has its own epoch, so a known one was imported before, at least in part.
        if received is not None and received.epoch == opened.epoch:
            next_no = received.next
        else:
            # The bundle names some of our events that its writer has. If this store never had one, it was restored.
            if peer_cursors.detect_rollback_untrusted(context, tx, asks):
                request_lost_events(context, tx, stream)
            # The bundle may continue from a point that this device has not reached, as after a restore.
            if head.after is not None and not has_reached_any(context, tx, head.site, head.after):
                request_history(context, tx, stream.no)
            inbound.adopt_epoch(tx, stream, AdoptEpoch(opened.epoch, opened.next))
            next_no = opened.next
        # A gap lasts until the writer answers, which it does with a bundle that builds on nothing.
        gap = head.after is not None and awaits_history(tx, stream)
        return ImportStart(next_no, gap, generation != context.generation)

    return context.transact(work)


def _requests_untrusted(asks: BundleRequests) -> Iterator[Request]:
    for body in asks.requests:
        request = decode_control_untrusted(body)
        if not isinstance(request, Request):
            raise ProtocolError("an `asks` frame may contain only requests")
        yield request


def _admit_untrusted(context: Context, tx: Tx, head: Bundle, introduction: Sequence[bytes]) -> None:
    """Require the writer to be a member, according to the stored records and its introduction (protocol §7)."""
    membership, name = context.membership, short_text(head.site)
    if membership.retired(context.site) is not None:
        raise MembershipError(RETIRED_HERE, text=ErrorText.RETIRED)
    if membership.retired(head.site) is not None:
        raise MembershipError(f"device {name}, which wrote this bundle, was retired; nothing was imported")
    known = membership.is_peer(head.site, head.public_key) or accept_introduction_untrusted(
        context, tx, introduction, site=head.site, public_key=head.public_key
    )
    if not known:
        raise MembershipError(f"device {name}, which wrote this bundle, is not a member; nothing was imported")
    # Every peer needs one of the limited slots in the vector clock.
    if not frontier.admit(tx, context.site, head.site):
        raise ProtocolError(f"the mesh has reached its limit of {FRONTIER_SITES} devices that have ever connected")


def commit_frame(
    context: Context,
    peer: bytes,
    epoch: bytes,
    frame: ReceivedFrame,
    checked: Sequence[VerificationResult],
    *,
    settle: bool,
    after_gap: bool,
) -> IngestOutcome:
    """Commit a frame of the bundle `epoch`. `checked` has the verification results of its events.

    Pass `settle=False` once an earlier frame had a rejected item. The cursor then stays before that frame, so that the
    peer sends it again. `after_gap` says that the bundle builds on events that this node lacks.
    """

    def work(tx: Tx) -> IngestOutcome:
        stream = stream_of(context, tx, peer, BUNDLE_PATH)
        received = inbound.read_inbound(tx, stream)
        if received is None or received.epoch != epoch or (settle and received.next != frame.no):
            raise BusyError("another bundle from the same device was imported meanwhile; import this one again")
        outcome = _commit(context, tx, stream, frame, checked, after_gap=after_gap)
        if settle and outcome.settled:
            # Advance the cursor. The stored ack is empty, because our next bundle's header acknowledges the frame.
            inbound.record(tx, stream, [StoredAck(frame.no, frame.digest, b"")])
        return outcome

    return context.transact(work)


def _commit(
    context: Context,
    tx: Tx,
    stream: Stream,
    frame: ReceivedFrame,
    checked: Sequence[VerificationResult],
    *,
    after_gap: bool,
) -> IngestOutcome:
    outcome, content = IngestOutcome(), frame.content
    if isinstance(content, BatchFrame):
        first, newest = context.next_position, event_log.newest(tx, stream.no)
        results = commit_events(
            context,
            tx,
            checked,
            author_stream=True,
            scope=context.policy.scope,
            peer=stream.peer,
            completeness=msgspec.structs.replace(read_completeness(tx, stream), after_gap=after_gap),
        )
        # Events from a bundle are later offered to their own author, in case it has lost them in a restore.
        relay_positions.record(tx, first, stream_of=None)
        # These may include our own events, lost in a restore. If we have overwritten one since, keep it as a conflict.
        keep_hidden_values(context, tx, first)
        # The peer's new events could mask a rollback of its store, so ask whether it still has its previous newest.
        if newest is not None and newest != event_log.newest(tx, stream.no):
            peer_cursors.add(tx, stream.peer, newest, content.epoch, first)
        frontier.merge(tx, context.site, content.clock)
        outcome.verdicts.update(each.text() for each in results)
        outcome.settled = not any(each.verdict is Verdict.REJECTED for each in results)
    elif isinstance(content, Records):
        generation = context.generation
        records = add_records(context, tx, content.records, peer=stream.peer)
        outcome.records, outcome.records_dropped = records.added, records.dropped
        outcome.records_rejected = len(records.rejected)
        outcome.membership_changed = generation != context.generation
        outcome.settled = not records.rejected
    elif isinstance(content, Answered):  # the peer has sent all the events for one of this device's requests
        for request in inbound.remove_request(tx, stream, content.id):
            outcome.own_events_returned = asks_for_own_events(context, request)
            # If it has returned our own events, its watermarks for this site are accepted from now on.
            note_answered(context, stream, request)
    return outcome


def commit_schema_records(context: Context, tx: Tx, *, peer: bytes, records: Sequence[bytes]) -> IngestOutcome:
    """Store schema records. Every bundle repeats them, so they move no cursor and count only if they are dropped."""
    _, dropped = add_schema_records_untrusted(context, tx, records, peer=peer)
    return IngestOutcome(records_dropped=dropped)


def verify_frame(context: Context, frame: ReceivedFrame) -> Sequence[VerificationResult]:
    """Verify the signatures of a frame's events. Safe on any thread."""
    if not isinstance(frame.content, BatchFrame):
        return ()
    return verify_untrusted(frame.content.events, context.snapshot)


def apply_watermarks_untrusted(
    context: Context, peer: bytes, reported: Sequence[WatermarkEntry], *, after_gap: bool
) -> bool:
    """Store the writer's watermarks once all frames are committed. Return whether they advanced this node's."""
    now_ms = context.env.wall_ms()
    claims = [each for each in reported if not beyond_skew(each.physical, now_ms)]

    def work(tx: Tx) -> bool:
        stream = stream_of(context, tx, peer, BUNDLE_PATH)
        before = peer_watermarks.of_peer(tx, peer)
        watermarks = {each[:3]: PeerWatermark(Hlc(each.physical, each.logical), now_ms) for each in claims}
        advanced = {
            group: mark for group, mark in watermarks.items() if group not in before or mark.hlc > before[group].hlc
        }
        save_peer_watermarks_untrusted(context, tx, peer, advanced, anew=False)
        if len(claims) < len(reported):
            future = pluralize(len(reported) - len(claims), "watermark")
            context.record_notice(tx, "skew", peer, f"its bundle has {future} in the future")
        # The peer has events by this device that are newer than any in our log, as after a restore here.
        if own_ahead_untrusted(context, tx, claims) is not None:
            request_lost_events(context, tx, stream)
        # A closing entry would end the wait for the events in the gap.
        usable = [each for each in claims if not (after_gap and (each.schema, each.table) == ALL_TABLES)]
        return apply_relay_watermarks_untrusted(context, tx, stream, usable, context.policy.scope)

    return context.transact(work)
