"""The sender's transactions: settle acks, stage and resend frames, open epochs and queue answers (protocol §8).

An epoch starts at the settled cursors or at genesis. *Room* is the number of frames that may be sent; live and backlog
frames each have their own.

A stream stores its settled cursors and its staged frames. Each frame has its exact bytes, so that a resend has the same
digest, and the cursors that hold once it is acknowledged. Settling an ack adopts those cursors and deletes the frame.
Events that the ack rejects or wants go to the resend queue in the same transaction, so one bad event neither blocks the
stream nor gets lost.

Only `advance` moves a cursor forward: past acknowledged frames or, if nothing is in flight, past filtered events. A new
epoch discards the staged frames. Their events are still beyond the settled cursors, or return to the resend queue.

The stored stream is authoritative, because two sessions with one peer can overlap: a job for any other epoch changes
nothing and returns None.
"""

from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from meshnode.engine.apply.changesets import closing_entries
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import may_lack_own_events, resend_schema_records, restart_answers
from meshnode.engine.delivery import catch_up
from meshnode.engine.delivery.catch_up import CatchUpPlans
from meshnode.engine.delivery.offer_planner import PeerCache, PeerCaches
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.engine.delivery.staging import FrameStager, LiveCursor
from meshnode.errors import CorruptStateError
from meshnode.limits import BATCH_EVENTS, REQUESTS_PER_PEER
from meshnode.model.scope import WILDCARD
from meshnode.store.delivery import backfills, catch_ups, outbound_stream, resend_queue
from meshnode.store.delivery.backfills import BackfillSelector
from meshnode.store.delivery.outbound_stream import Outbound, StagedRow, Stream
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log.watermarks import Watermark, all_watermarks
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import EPOCH_BYTES, Request, WatermarkEntry
from meshnode.wire.stream_state import PATH, AdvanceResult, OutboundStream, ReplacedEpoch, Settlement, StagedFrame

REPLACED_KEPT: Final = 64  # frames of earlier epochs from which a peer can still resume
GENESIS: Final = "genesis"
SETTLED: Final = "settled"
PASSED_ROWS: Final = 512  # skipped log rows that justify storing the cursor


def stream_of(context: Context, tx: Tx, peer: bytes, path: str) -> Stream:
    """Return the stream for a peer and path, assigning the peer a site number if needed."""
    return Stream(peer, context.sites.number(tx, peer), path)


def advance(
    context: Context,
    peer: bytes,
    path: str,
    *,
    epoch: bytes,
    settled: Sequence[Settlement],
    known_no: int,
    room: int,
    retry: bool,
    watermarks: bool,
    offered: PeerFilter,
    batch: int = BATCH_EVENTS,
    live_after: int = 0,
    live_room: int = 0,
    linked: frozenset[bytes] | None = None,
    offer_to: int = 0,
) -> AdvanceResult | None:
    """Settle acks in order, stage up to `room` frames of `batch` events, and return all frames above `known_no`.

    Up to `live_room` extra frames carry own events beyond `live_after` ahead of a backlog. `linked` is the sites that
    the peer is connected to, or None if unknown. Offers up to position `offer_to` are due (protocol §14).
    `offered` is what the peer wants. With `watermarks`, the result includes ours once all is staged.

    Raises CorruptStateError if the data to stage is unreadable. The acks still settle, and the cursor stops before it.
    """

    def run(tx: Tx, room: int, live_room: int) -> AdvanceResult | None:
        stream = stream_of(context, tx, peer, path)
        before = outbound_stream.read_outbound(tx, stream)
        if before is None or before.epoch != epoch:
            return None
        staged = outbound_stream.read_staged(tx, stream, before)
        outbound = _settle(context, tx, stream, before, staged, settled)
        if outbound is None:  # an ack matches no staged frame
            return None
        in_flight = [each for each in staged if each.no > outbound.settled_no]
        if retry:  # the events that the peer rejected become due again
            resend_queue.start_cycle(tx, stream, outbound.cursor)
        frames = outbound_stream.read_frames(tx, stream, [each for each in in_flight if each.no > known_no])
        stager = FrameStager(
            context, tx, stream, outbound, in_flight, offered, batch=batch, linked=linked, offer_to=offer_to
        )
        live_frames = sum(each.staged.live for each in frames)  # the session does not know of these frames yet
        live = LiveCursor(live_after, max(live_room - live_frames, 0))
        more = stager.fill(max(room - (len(frames) - live_frames), 0), live)
        if not in_flight and not stager.frames:
            outbound = stager.with_cursors(outbound)  # only filtered events were passed, so no ack is needed
        if _is_worth_writing(before, outbound, at_once=more or stager.passed_known_event):
            outbound_stream.write_outbound(tx, stream, outbound)
        delayed = stager.delayed_authors
        claims = claimable(context, tx, offered, delayed) if watermarks and stager.may_report else None
        all_frames = (*frames, *stager.frames)
        return AdvanceResult(
            outbound.settled_no, all_frames, more, claims, live.after, stager.seen_to, bool(delayed), live.newest_staged
        )

    has_run = False
    try:
        with context.transaction() as tx:
            result, has_run = run(tx, room, live_room), True
            return result
    except CorruptStateError:
        # Settle the acks alone. After `run`, other jobs may have joined, and must not take this commit for their own.
        if settled and not has_run:
            with context.transaction() as tx:
                run(tx, 0, 0)
        raise


def resend(
    context: Context, peer: bytes, path: str, *, epoch: bytes, from_no: int, offered: PeerFilter
) -> tuple[StagedFrame, ...] | None:
    """Return the staged frames from `from_no` on, unchanged, and count the attempt.

    Return None if the epoch has ended, or if a staged frame has expired or was built under another filter. `offered` is
    the peer's current filter.
    """
    with context.transaction() as tx:
        stream = stream_of(context, tx, peer, path)
        outbound = outbound_stream.read_outbound(tx, stream)
        if outbound is None or outbound.epoch != epoch:
            return None
        staged = outbound_stream.read_staged(tx, stream, outbound)
        current_filter = TableFilter.now(context, tx, offered).text
        now_ms = context.env.wall_ms()
        # A frame expires once it holds an event that is older than the policy lets this node send.
        if any(each.filter != current_filter or 0 < each.expires_ms < now_ms for each in staged):
            return None
        outbound_stream.count_attempt(tx, stream, from_no)
        return tuple(outbound_stream.read_frames(tx, stream, [each for each in staged if each.no >= from_no]))


def open_epoch(context: Context, peer: bytes, path: str, *, expected: bytes | None, at: str) -> OutboundStream | None:
    """Discard the staged frames and open a new epoch, at genesis or at the settled cursor.

    Return None if the stored epoch is not `expected`, which is None for a new stream.
    """
    with context.transaction() as tx:
        stream = stream_of(context, tx, peer, path)
        before = outbound_stream.read_outbound(tx, stream)
        if (before.epoch if before else None) != expected:
            return None
        outbound = _next_epoch(context, tx, stream, before, at)
        outbound_stream.write_outbound(tx, stream, outbound)
        return outbound_stream.stream_view(outbound, [])


def reopen(context: Context, tx: Tx, stream: Stream) -> None:
    """Discard the staged frames and open a new epoch at the settled cursor. An active session then closes."""
    before = outbound_stream.read_outbound(tx, stream)
    outbound_stream.write_outbound(tx, stream, _next_epoch(context, tx, stream, before, SETTLED))


def queue_answer(context: Context, peer: bytes, path: str, request: Request) -> bool:
    """Start a backfill for a peer's request, followed by `answered`. Return False if it has too many requests.

    The stream only offers relayed events by ID. An answer must carry them in full, so the backfill includes those that
    the stream has yet to reach.
    """
    with context.transaction() as tx:
        stream = stream_of(context, tx, peer, path)
        delivery = PeerDelivery(tx, peer, path)
        passed, staged = delivery.sent, delivery.staged
        # A staged `answered` still counts, because it is queued again if its frame is discarded.
        unanswered = {*resend_queue.answers(tx, stream), *(each.items.request_id for each in staged)} - {b""}
        if request.id in unanswered:
            return True
        if len(unanswered) >= REQUESTS_PER_PEER:
            return False
        last = context.next_position - 1
        names = request.schema or WILDCARD, request.table or WILDCARD
        wanted = BackfillSelector(*names, request.site or b"", covering=bool(request.covering), own=True)
        # The stream itself sends those of this node's events that it has not passed yet.
        backfills.add(tx, stream, wanted, passed=passed.own, passed_others=last, last=last)
        if request.site is None:  # it asks for tables, rather than for one author's events
            outbound_stream.forget_blobs(tx, stream)
        else:
            resend_schema_records(tx, stream, request.site)  # the peer dropped them if it did not know the site yet
        resend_queue.add_answer(tx, stream, request.id)
        return True


def _next_epoch(context: Context, tx: Tx, stream: Stream, before: Outbound | None, at: str) -> Outbound:
    """Discard the frames in flight, requeue what they took from the resend queue, and return the new stream."""
    context.cache(PeerCaches).forget(stream.key)
    context.cache(CatchUpPlans).forget(stream)
    if stream.path == PATH and (before is None or at == GENESIS):  # only network streams have catch-ups
        catch_ups.save_sending(tx, stream.peer, None)
    outbound = Outbound(context.env.random_bytes(EPOCH_BYTES))
    if before is None:
        return outbound
    staged = outbound_stream.read_staged(tx, stream, before)
    outbound_stream.read_frames(tx, stream, staged)  # raises: even a rewind must not replace unreadable frames
    for each in staged:
        resend_queue.restore(tx, stream, each.items)
    # Own events may have shared those frames. From the queue, they could overtake earlier ones.
    resend_queue.remove_after(tx, stream, context.sites.number(tx, context.site), before.cursor)
    if at == GENESIS:
        restart_answers(context, tx, stream, before)  # the peer may have lost what was sent for its open requests
        outbound_stream.forget_blobs(tx, stream)
    outbound_stream.remove_staged(tx, stream)
    # Without this, a peer that reports frames of the old epoch would make this node look restored.
    outbound_stream.remember_epoch(tx, stream, before.epoch, staged[-1].no if staged else before.settled_no)
    return _with_starting_point(outbound, before, at, context.env.wall_ms(), staged)


def _settle(
    context: Context,
    tx: Tx,
    stream: Stream,
    outbound: Outbound,
    staged: Sequence[StagedRow],
    settled: Sequence[Settlement],
) -> Outbound | None:
    """Advance the cursors past acknowledged frames. Return None, writing nothing, if an ack does not match."""
    by_no = {each.no: each for each in staged}
    matched: list[tuple[StagedRow, Settlement]] = []
    for ack in settled:
        if ack.no <= outbound.settled_no:
            continue  # already settled by another session with this peer
        row = by_no.get(ack.no)
        if row is None or row.digest != ack.digest or ack.no != outbound.settled_no + len(matched) + 1:
            return None
        matched.append((row, ack))
    for row, ack in matched:
        if row.items.kind == outbound_stream.LIVE:
            continue  # these events are sent again in log order
        catch_up.settle(tx, stream, row, ack)
        # Rejected items wait for the next retry cycle. Events that the peer wants from an offer are due at once.
        resend_queue.add(tx, stream, resend_queue.kind_of(row.items), _log_positions(row, ack.rejected), waiting=True)
        resend_queue.add(tx, stream, resend_queue.EVENT, _log_positions(row, ack.wanted), waiting=False)
        if row.items.kind == outbound_stream.EVENTS_RESENT:
            _remember_delivered(context.cache(PeerCaches)[stream.key], row, ack)
    if not matched:
        return outbound
    last = matched[-1][0]
    outbound_stream.remove_staged(tx, stream, last.no)
    # `replaces` lets the peer continue from an earlier epoch. An ack in this epoch makes that unnecessary.
    return replace(outbound.after([last]), settled_no=last.no, settled_digest=last.digest, replaces=())


def _log_positions(row: StagedRow, indexes: Sequence[int]) -> list[int]:
    """Convert an ack's indexes into a frame to log positions. They come from the peer, so ignore any out of range."""
    return [row.items.positions[index] for index in indexes if index < len(row.items.positions)]


def _remember_delivered(peer_cache: PeerCache, row: StagedRow, ack: Settlement) -> None:
    """Remember events delivered ahead of the offer cursor, so that they are not offered later."""
    rejected = set(ack.rejected)
    for index, position in enumerate(row.items.positions):
        if index not in rejected and position > row.offer_cursor_after:
            peer_cache.add_position(position)


def _is_worth_writing(before: Outbound, after: Outbound, *, at_once: bool) -> bool:
    """Return whether to store the cursors. They skip rows constantly, so small skips are not stored.

    `at_once` stores any change, because the next job resumes from it or `wait` must see it.
    """
    if before == after:
        return False
    if at_once:
        return True
    skipped = max(after.cursor - before.cursor, after.offer_cursor - before.offer_cursor)
    only_cursors_moved = replace(before, cursor=after.cursor, offer_cursor=after.offer_cursor) == after
    return skipped >= PASSED_ROWS or not only_cursors_moved


def _with_starting_point(
    outbound: Outbound, before: Outbound, at: str, now_ms: int, staged: Sequence[StagedRow]
) -> Outbound:
    """Set a new epoch's starting point. `rewound_ms` rate-limits replays from genesis.

    An epoch that starts at the settled cursor lists the epochs it replaces, so a peer can resume from any of them.
    """
    if at == SETTLED:
        resume_points = [ReplacedEpoch(before.epoch, before.settled_no, before.settled_digest)]
        resume_points += [ReplacedEpoch(before.epoch, each.no, each.digest) for each in staged]
        return replace(
            outbound,
            cursor=before.cursor,
            record_cursor=before.record_cursor,
            rewound_ms=before.rewound_ms,
            replaces=(*before.replaces, *resume_points)[-REPLACED_KEPT:],
            offer_cursor=before.offer_cursor,
        )
    # Restarting a stream that has delivered nothing is no replay, so it does not count towards the limit.
    had_progress = before.cursor or before.record_cursor or before.settled_no
    return replace(outbound, rewound_ms=now_ms if had_progress else before.rewound_ms)


def claimable(
    context: Context, tx: Tx, offered: PeerFilter, waiting: Collection[bytes], *, for_bundle: bool = False
) -> tuple[WatermarkEntry, ...]:
    """Return the watermarks to report to a peer, within its scope (SSP/1 §14.2).

    To fail closed, this omits groups that the policy accepts only in part, own groups while this node may lack own
    events, and the authors in `waiting`, whose offers are delayed (protocol §14).

    Other requests only stop watermarks from advancing (`engine.core.missed_events`), so a peer that never answers
    cannot suppress the reports.
    """
    may_lack_own = may_lack_own_events(context, tx)

    def is_sent(each: Watermark) -> bool:
        """Return whether the peer is sent any of a group's events, and none of them is missing here or delayed."""
        entry = context.tables.entry(tx, each.schema, each.table)
        if each.site in waiting or not offered.scope.contains(each.schema, each.table):
            return False
        if not context.policy.days(entry.table_class):
            return False
        return not may_lack_own if each.site == context.site else context.policy.scope.contains(each.schema, each.table)

    sent = [each for each in all_watermarks(tx) if is_sent(each)]
    entries = [
        WatermarkEntry(each.site, each.schema, each.table, *each.hlc)
        for each in sent
        if context.policy.days(context.tables.entry(tx, each.schema, each.table).table_class) == inf
    ]
    if not for_bundle:
        entries += closing_entries(tx, sent, entries)
    return tuple(entries)
