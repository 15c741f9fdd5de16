"""Where a peer stands for the next bundle: by what it said of bundles, or by its acks on links
(`features.bundles.bundle_format`).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from meshnode.engine.core.backfill_requests import request_site
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.outbox import stream_of
from meshnode.errors import CorruptStateError
from meshnode.limits import BUNDLE_CURSORS, REQUESTS_PER_PEER
from meshnode.store.delivery import backfills, bundles, inbound, outbound_stream, resend_queue
from meshnode.store.delivery.outbound_stream import EVENTS_RESENT, RECORDS_RESENT, Stream
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import Inbound, Request
from meshnode.wire.stream_state import BUNDLE_PATH, PATH

Stand = tuple[bytes, int]
"""An epoch, and the frame of it up to which, or beyond, a peer has to be."""


@dataclass(frozen=True, slots=True)
class Start:
    """Where a bundle begins; a peer at any of `stands` holds everything before."""

    cursor: int = 0
    record_cursor: int = 0
    stands: tuple[Stand, ...] = ()


GENESIS: Final = Start()


def start_for(context: Context, tx: Tx, peer: bytes) -> Start:
    """Where the next bundle for this peer begins."""
    stream = stream_of(context, tx, peer, BUNDLE_PATH)
    if resend_queue.answers(tx, stream, 1):
        return GENESIS  # what it asked for may be anything, and a bundle is written for it anyway
    at = outbound_stream.read_outbound(tx, stream)
    told = Start(at.cursor, at.record_cursor, ((at.epoch, at.settled_no),)) if at and at.cursor else GENESIS
    linked = _by_links(tx, replace(stream, path=PATH))
    start = max(told, linked, key=lambda each: each.cursor)
    if not start.cursor:
        return GENESIS
    # A bundle that began no earlier: whoever took any of it held what was before. One that reaches as far: whoever took
    # all of it holds that, and may have it by now, where bundles of both sides cross.
    written = bundles.for_peer(tx, stream.no)
    begun = [(each.epoch, 0) for each in written if each.start >= start.cursor]
    ended = [(each.epoch, each.last_no) for each in reversed(written) if _reaches(each, start)]
    return replace(start, stands=tuple(dict.fromkeys((*start.stands, *begun, *ended)))[:BUNDLE_CURSORS])


def _reaches(written: bundles.ExportedBundle, start: Start) -> bool:
    return written.cursor >= start.cursor > written.start and written.record_cursor >= start.record_cursor


def start_for_all(context: Context, tx: Tx, peers: Iterable[bytes]) -> Start:
    """Where a bundle for any of these begins."""
    starts = [start_for(context, tx, peer) for peer in peers]
    first = min(starts, key=lambda each: each.cursor, default=GENESIS)
    if not first.cursor:
        return GENESIS
    stands = dict.fromkeys(stand for each in starts for stand in each.stands)
    records = min(each.record_cursor for each in starts)
    return Start(first.cursor, records, tuple(stands)[:BUNDLE_CURSORS])


def _by_links(tx: Tx, stream: Stream) -> Start:
    """Up to where the peer acknowledged everything on links; genesis where that is not known."""
    try:
        at = outbound_stream.read_outbound(tx, stream)
        staged = outbound_stream.read_staged(tx, stream, at) if at else []
        if at is None or backfills.pending(tx, stream, 1):
            return GENESIS
    except CorruptStateError:
        return GENESIS  # that stream stands still and said so
    again = [each.items for each in staged if each.items.kind in (EVENTS_RESENT, RECORDS_RESENT)]
    records_open = resend_queue.lowest(tx, stream, resend_queue.RECORD) is not None or any(
        items.kind == RECORDS_RESENT for items in again
    )
    cursors = [at.cursor] if at.offer_cursor is None else [at.cursor, at.offer_cursor]
    lowest = resend_queue.lowest(tx, stream, resend_queue.EVENT)
    cursors += [] if lowest is None else [lowest - 1]
    cursors += [min(items.positions) - 1 for items in again if items.kind == EVENTS_RESENT and items.positions]
    stands = [(at.epoch, at.settled_no), *((each.epoch, each.no) for each in at.replaces)]
    return Start(min(cursors), 0 if records_open else at.record_cursor, tuple(stands))


def apply_report(context: Context, tx: Tx, stream: Stream, holds: Inbound | None) -> None:
    """What the peer says that it holds of our bundles: an ack of the one that it holds to its end.

    Where it holds nothing, it lost what it had: the next one begins at the start. So it does where it holds one that
    this copy never wrote; then it is this one that was restored, and its own later events are asked for.
    """
    known = {each.epoch: each for each in bundles.for_peer(tx, stream.no)}
    written = None if holds is None else known.get(holds.epoch)
    if holds is None or written is None:
        bundles.reset_peer(tx, stream, context.env.wall_ms())
        if holds is not None:
            request_site(context, tx, stream.no, context.site)
            bundles.mark_exported(tx, context.next_position - 1)
            text = "it holds a bundle that this copy of the device did not write: asked for the device's own events"
            context.record_notice(tx, "rolled-back", stream.peer, text)
    elif (holds.next - 1, holds.digest) == (written.last_no, written.digest):
        bundles.mark_received(tx, stream, written)


def record_requests(tx: Tx, stream: Stream, asked: Iterable[Request]) -> bool:
    """Note all that the peer asks for: the next bundle for it answers. False past the bound."""
    wanted = list(dict.fromkeys(request.id for request in asked))
    for request_id in resend_queue.answers(tx, stream):
        if request_id not in wanted:  # it was answered on another path
            resend_queue.remove_answer(tx, stream, request_id)
    for request_id in wanted[:REQUESTS_PER_PEER]:
        resend_queue.add_answer(tx, stream, request_id)
    return len(wanted) <= REQUESTS_PER_PEER


def received_positions(context: Context, tx: Tx, peer: bytes) -> Inbound | None:
    """What this node says that it holds of a peer's bundles."""
    held = inbound.read_inbound(tx, stream_of(context, tx, peer, BUNDLE_PATH))
    return None if held is None or held.digest is None else Inbound(held.epoch, held.next, held.digest)


def holds_any(context: Context, tx: Tx, peer: bytes, stands: Iterable[Stand]) -> bool:
    """Whether this node holds everything before a bundle that goes on from any of these, by either path."""
    held: dict[bytes, int] = {}
    for path in (BUNDLE_PATH, PATH):
        stream = stream_of(context, tx, peer, path)
        state = inbound.read_inbound(tx, stream)
        if state is not None and inbound.is_complete(tx, stream):
            held[state.epoch] = state.next - 1
    return any(held.get(epoch, -1) >= no for epoch, no in stands)
