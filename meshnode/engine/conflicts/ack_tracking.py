"""Record when peers acknowledged our events, and confirm or withdraw conflicts as acks arrive or events are purged.

The peer has not seen an event that it rejected or dropped. An ack does not identify dropped events, so a frame with any
drop gives no evidence.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.causality import Concurrency
from meshnode.engine.conflicts.conflict_store import TAKEN_BACK
from meshnode.engine.conflicts.records import EventConflict
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.model.ack_ranges import LIVE, MERGED, ORDERED, RESENT, SENT, AckRange
from meshnode.model.conflict import Relation, Status, has_reference
from meshnode.model.hlc import Hlc, beyond_skew, hlc_of_rank
from meshnode.store.delivery import ack_history, backfills, catch_ups, outbound_stream, resend_queue
from meshnode.store.delivery.outbound_stream import Outbound, StagedRow, Stream
from meshnode.store.sqlite.database import Tx
from meshnode.wire.stream_state import Settlement

_EVIDENCE_FRAMES: Final = (
    outbound_stream.EVENTS,
    outbound_stream.EVENTS_RESENT,
    outbound_stream.LIVE,
    outbound_stream.ANSWERED,
    outbound_stream.AHEAD,
    outbound_stream.STATE_SENT,
)
SEQUENTIAL: Final = "the other device had seen ours when it wrote"


def record_acks(
    context: Context,
    tx: Tx,
    stream: Stream,
    before: Outbound,
    settled: Sequence[tuple[StagedRow, Settlement]],
    *,
    idle: bool,
) -> list[AckRange]:
    """Store the evidence from these acks, oldest first. Return the ranges that have an ack clock.

    A range says that the peer had our events at its positions by that clock. `before` is the stream before the acks.

    `idle` means that nothing else is in flight. If no resend is pending either, the peer also has every event before
    the recorded ranges. This fills in the history from before recording began or was reset.
    """
    if all(row.items.kind not in _EVIDENCE_FRAMES for row, _ in settled):
        return []  # frames such as offers and records deliver none of our events
    now_ms = context.env.wall_ms()
    # The log positions that in-order acks already cover. Without any, start with an empty range at the cursor.
    recorded_from, recorded_to = ack_history.bounds_of(tx, stream) or (before.cursor + 1, before.cursor)
    ranges: list[AckRange] = []
    cursor = before.cursor
    for row, ack in settled:
        hlc = _ack_clock(ack, now_ms)
        frame_hlc = None if ack.rejected or ack.dropped else hlc  # None if the peer may lack some events
        is_resent = row.items.kind == outbound_stream.EVENTS_RESENT  # new events may share such a frame
        is_in_order = row.items.kind == outbound_stream.EVENTS or (is_resent and row.cursor_after > cursor)
        cursor = row.cursor_after
        if is_in_order and row.cursor_after > recorded_to:
            ranges.append(AckRange(recorded_to + 1, row.cursor_after, frame_hlc, ORDERED))
            recorded_to = row.cursor_after
        elif row.items.kind in outbound_stream.OVERTAKING and row.items.positions:
            # The frame was sent ahead of the backlog, so the contiguous ranges do not grow.
            ranges.append(AckRange(row.items.positions[0], row.items.positions[-1], frame_hlc, LIVE))
        elif row.items.kind == outbound_stream.STATE_SENT and (state_to := _state_sent_to(tx, stream)) > recorded_to:
            # One range for all the current rows of a catch-up, since those of its single frames get pruned.
            ranges.append(AckRange(recorded_to + 1, state_to, hlc, MERGED))
            recorded_to = state_to
        if is_resent and hlc is not None and not ack.dropped:
            ranges += _resent_ranges(tx, stream, row, ack, hlc)
    last_hlc = _ack_clock(settled[-1][1], now_ms)
    if recorded_from > 1 and idle and last_hlc is not None and not _has_pending_resends(tx, stream):
        ranges.append(AckRange(1, recorded_from - 1, last_hlc, MERGED))
    ack_history.add(tx, stream, ranges, (settled[0][0].no, settled[-1][0].no))
    return [each for each in ranges if each.hlc is not None]


def _state_sent_to(tx: Tx, stream: Stream) -> int:
    """Return the log position up to which a catch-up gave the peer every event that still wins a cell, or 0.

    It is 0 if no catch-up is running, or if the peer may lack events that it refused or that await a resend.
    """
    progress = catch_ups.sending(tx, stream.peer)
    return 0 if progress is None or progress.refused or _has_pending_resends(tx, stream) else progress.last


def _has_pending_resends(tx: Tx, stream: Stream) -> bool:
    """Return whether any resend or backfill is pending."""
    # The first count is the length of the whole queue.
    return resend_queue.count(tx, stream)[0] > 0 or backfills.any_pending(tx, stream)


def _ack_clock(ack: Settlement, now_ms: int) -> Hlc | None:
    """Return the ack's clock, or None if it is absent or too far ahead (protocol §8)."""
    return None if ack.hlc is None or beyond_skew(ack.hlc.physical, now_ms) else ack.hlc


def _resent_ranges(tx: Tx, stream: Stream, row: StagedRow, ack: Settlement, hlc: Hlc) -> list[AckRange]:
    """Return ranges for the events of the resent frame `row` that the peer refused before and has now accepted."""
    known = ack_history.of_peer(tx, stream.no)
    # A range has no clock if the peer refused part of its frame. A SENT range dates from before a stream restart.
    unacked = [each for each in known if each.hlc is None and each.kind != SENT]
    rejected = set(ack.rejected)
    return [
        AckRange(position, position, hlc, RESENT)
        for index, position in enumerate(row.items.positions)
        if index not in rejected and any(each.first <= position <= each.last for each in unacked)
    ]


def confirm_possible(context: Context, tx: Tx, stream: Stream, acked: Sequence[AckRange]) -> None:
    """Re-evaluate the possible conflicts with this peer that the new acks cover."""
    first = min(each.first for each in acked)
    last = max(each.last for each in acked)
    try:
        _reevaluate(context, tx, conflict_store.possible(tx, stream.no, first, last))
    except CorruptStateError as error:  # an unreadable conflict must not stall the stream
        context.record_notice(tx, "unreadable-state", stream.peer, str(error))


def _reevaluate(context: Context, tx: Tx, found: Sequence[EventConflict]) -> None:
    """Withdraw the possible conflicts that acks show to be sequential, and confirm the concurrent ones."""
    evidence = Concurrency(context, tx)
    for conflict in found:
        entry = context.tables.numbered(tx, conflict.table_no)
        relation = evidence.relation_to_later(entry, conflict.ours.rank, conflict.position, conflict.theirs.rank)
        # A release without blobs acknowledges a large value, but never shows it. If our value was not
        # stored with the conflict (`kept`), it may have been large.
        may_be_unseen = evidence.may_ignore_blobs(conflict.theirs.rank) and (
            not conflict.ours.kept or has_reference(conflict.ours.value)
        )
        if relation is Relation.SEQUENTIAL and not may_be_unseen:
            conflict_store.end(tx, conflict, Status.WITHDRAWN, SEQUENTIAL)
        elif relation is Relation.CONCURRENT:
            conflict_store.mark_certain(tx, conflict.id)


def withdraw_purged(context: Context, tx: Tx, sites: Sequence[bytes]) -> None:
    """Withdraw the conflicts that involve a revoked event of these sites."""
    for each in conflict_store.of_sites(tx, sites):
        if not all(context.keeps(side.site, hlc_of_rank(side.rank)) for side in (each.ours, each.theirs)):
            conflict_store.end(tx, each, Status.WITHDRAWN, TAKEN_BACK)
