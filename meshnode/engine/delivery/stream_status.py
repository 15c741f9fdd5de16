"""Report the state of both streams between this node and a peer, for diagnostics.

This works on any read snapshot. Unreadable parts are listed as faults without hiding the rest. A dry run of the next
staging finds a log row that would stall the stream, even when the node is not running.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

import msgspec

from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.errors import CorruptStateError
from meshnode.limits import BATCH_EVENTS
from meshnode.store.delivery import backfills, inbound, offers, outbound_stream, resend_queue
from meshnode.store.delivery.backfills import BackfillSelector
from meshnode.store.delivery.backlog import count_undelivered, find_stream, oldest_after, own_number, records_after
from meshnode.store.delivery.outbound_stream import Outbound, StagedRow, Stream
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import Request
from meshnode.wire.stream_state import InboundStream

T = TypeVar("T")


class FrameInFlight(msgspec.Struct, frozen=True):
    no: int
    kind: int  # outbound_stream.EVENTS and so on
    items: int
    bytes: int
    attempts: int


class SyncState(msgspec.Struct):
    """The stored state of both streams. `faults` describes any unreadable parts."""

    outbound: Outbound | None = None
    staged: Sequence[FrameInFlight] = ()
    inbound: InboundStream | None = None
    events_behind: int = 0
    unconfirmed: int = 0  # relayed events not yet offered to the peer
    records_behind: int = 0
    oldest_ms: int | None = None  # time of the first event that the peer has yet to acknowledge
    reoffers: int = 0  # length of the resend queue
    rejected: int = 0  # queued resends that wait for the next retry cycle
    backfills: Sequence[BackfillSelector] = ()
    asked: Sequence[Request] = ()  # our unanswered requests
    unanswered: Sequence[bytes] = ()  # IDs of the peer's unanswered requests
    faults: list[str] = []


def sync_state(
    tx: Tx, peer: bytes, path: str, offered: PeerFilter, now_ms: int, linked: Collection[bytes] = ()
) -> SyncState:
    """Read the state of both streams. `offered` and `linked` are the peer's last known filter and connections."""
    stream = find_stream(tx, peer, path)
    state = SyncState()
    staged = _read_outbound(tx, stream, state)
    state.inbound = _read_or_note(state, lambda: inbound.read_checked(tx, stream))
    state.asked = _read_or_note(state, lambda: _pending_requests(tx, stream)) or ()
    state.backfills = [each.wanted for each in _read_or_note(state, lambda: backfills.pending(tx, stream)) or ()]
    state.unanswered = resend_queue.answers(tx, stream)
    state.reoffers, state.rejected = resend_queue.count(tx, stream)
    allowed = TableFilter.read(tx, offered, now_ms)
    if state.outbound is not None or not state.faults:  # the cursors are readable, or nothing was sent yet
        outbound = state.outbound or Outbound(b"")
        counts = count_undelivered(tx, stream, outbound, offered.scope.contains, now_ms, linked)
        state.events_behind, state.unconfirmed = counts
        state.records_behind = records_after(tx, stream, outbound.record_cursor, offered.scope.contains)
        state.oldest_ms = oldest_after(tx, stream, outbound, allowed)
        _read_or_note(state, lambda: _dry_run(tx, stream, outbound, staged, allowed))
    return state


def oldest_unacknowledged_ms(tx: Tx, peer: bytes, path: str, offered: PeerFilter, now_ms: int) -> int | None:
    """Return the time of the first event that the peer has yet to acknowledge.

    Returns None if there is no such event or the stream is unreadable.
    """
    stream = find_stream(tx, peer, path)
    try:
        outbound = outbound_stream.read_outbound(tx, stream) or Outbound(b"")  # nothing was sent yet
    except CorruptStateError:
        return None
    return oldest_after(tx, stream, outbound, TableFilter.read(tx, offered, now_ms))


def _read_outbound(tx: Tx, stream: Stream, state: SyncState) -> list[StagedRow]:
    """Fill in the outbound part of `state`, and return its frames. Some reads only look for damage."""
    state.outbound = _read_or_note(state, lambda: outbound_stream.read_outbound(tx, stream))
    outbound = state.outbound
    if outbound is None:
        return []
    _read_or_note(state, lambda: outbound_stream.past_epochs(tx, stream))
    _read_or_note(state, lambda: outbound_stream.has_older_frames(tx, stream))
    staged = _read_or_note(state, lambda: outbound_stream.read_staged(tx, stream, outbound)) or []
    _read_or_note(state, lambda: outbound_stream.read_frames(tx, stream, staged))
    sizes = outbound_stream.frame_sizes(tx, stream)
    state.staged = [
        FrameInFlight(each.no, each.items.kind, len(each.items.positions), sizes.get(each.no, 0), each.attempts)
        for each in staged
    ]
    return staged


def _dry_run(tx: Tx, stream: Stream, outbound: Outbound, staged: Sequence[StagedRow], allowed: TableFilter) -> None:
    """Read the data that would be staged next. Raises CorruptStateError if it is unreadable."""
    after_staged = outbound.after(staged)
    last = meta.read_counter(tx, meta.NEXT_POSITION) - 1
    offers.records_after(tx, after_staged.record_cursor)
    offers.records_at(tx, resend_queue.due(tx, stream, resend_queue.RECORD, BATCH_EVENTS))
    offers.events_at(tx, resend_queue.due(tx, stream, resend_queue.EVENT, BATCH_EVENTS), allowed)
    # If the stream offers other sites' events before sending them, those and our own have separate cursors.
    own_no = own_number(tx) if after_staged.offers else None
    offers.events_after(tx, after_staged.cursors.own, stream.no, allowed, last, author_no=own_no)
    if own_no is not None:
        relayed = offers.relayed_after(tx, after_staged.cursors.others, last, (own_no, stream.no), allowed)
        # The scan is lazy, so advance it to the first event that would be offered.
        next((event for _, event in relayed if event is not None), None)


def _pending_requests(tx: Tx, stream: Stream) -> list[Request]:
    """Return our unanswered requests to the peer, except unreadable ones."""
    found = [inbound.read_request(body) for body in inbound.requests(tx, stream)]
    return [each for each in found if each is not None]


def _read_or_note(state: SyncState, read: Callable[[], T]) -> T | None:
    """Return the result of `read`. If the data is unreadable, add that to `state.faults` and return None."""
    try:
        return read()
    except CorruptStateError as error:
        state.faults.append(str(error))
        return None
