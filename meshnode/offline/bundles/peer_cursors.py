"""Choose where the next bundle starts from what a peer has acknowledged, and notice a store that was set back.

A *cursor* is a position in this device's log, and GENESIS is its beginning. The peer knows only frames, so a bundle
states what it builds on as *checkpoints*. Each is an epoch, which identifies a bundle or a connection's
stream, and a frame number.

Watermarks reveal lost events only until the device writes again, since its new events have higher clocks. So when a
bundle brings newer events by its writer, the reader keeps the clock of the one that was newest until then. It repeats
this *probe* in its bundles until one is acknowledged. A device that has never had the event requests its own history.

That covers any rollback, but only between two devices. If either the lost or the new events came through a third, the
author's published pauses reveal the lost ones (`store/log/pauses.py`), whose clocks are then sent as probes too.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_lost_events
from meshnode.engine.delivery.outbox import stream_of
from meshnode.errors import CorruptStateError, ProtocolError
from meshnode.limits import BUNDLE_CURSORS, REQUESTS_PER_PEER
from meshnode.model.hlc import CLOCK_BYTES, Hlc, clock_bytes, hlc_of_rank
from meshnode.model.schema_records import PAUSES_TABLE
from meshnode.offline.bundles.bundle_format import PROBE_SITE, BundleRequests
from meshnode.store.delivery import backfills, bundles, inbound, outbound_stream, resend_queue
from meshnode.store.delivery.outbound_stream import EVENTS_RESENT, RECORDS_RESENT, Stream
from meshnode.store.log import event_log, own_events, pauses, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import EPOCH_BYTES, Inbound, Request
from meshnode.wire.stream_state import BUNDLE_PATH, PATH

Checkpoint = tuple[bytes, int]
"""An epoch, and a frame number in it that the peer must have reached."""
_KEPT: Final = 64  # probes for one peer
_STORED: Final = struct.Struct(f">{CLOCK_BYTES}s{EPOCH_BYTES}sQ")


class BundleStart(msgspec.Struct, frozen=True):
    """The start of a bundle. A peer that has reached any of its checkpoints has everything before it."""

    cursor: int = 0
    record_cursor: int = 0
    checkpoints: tuple[Checkpoint, ...] = ()


GENESIS: Final = BundleStart()


def start_for(context: Context, tx: Tx, peer: bytes) -> BundleStart:
    stream = stream_of(context, tx, peer, BUNDLE_PATH)
    if resend_queue.answers(tx, stream, 1):
        return GENESIS  # an open request may concern any part of the log
    outbound = outbound_stream.read_outbound(tx, stream)
    by_bundle = (
        BundleStart(outbound.cursor, outbound.record_cursor, ((outbound.epoch, outbound.settled_no),))
        if outbound and outbound.cursor
        else GENESIS
    )
    by_connection = _acknowledged_start(tx, replace(stream, path=PATH))
    start = max(by_bundle, by_connection, key=lambda each: each.cursor)
    if not start.cursor:
        return GENESIS
    # The peer also has everything before `start` if it imported part of a bundle that starts no earlier, or all of one
    # that reaches that far. It may have done so by now, because bundles can cross in transit.
    written = bundles.for_peer(tx, stream.no)
    begun = [(each.epoch, 0) for each in written if each.start >= start.cursor][-BUNDLE_CURSORS // 2 :]
    ended = [(each.epoch, each.last_no) for each in reversed(written) if _reaches(each, start)]
    return replace(start, checkpoints=tuple(dict.fromkeys((*start.checkpoints, *begun, *ended)))[:BUNDLE_CURSORS])


def _reaches(written: bundles.ExportedBundle, start: BundleStart) -> bool:
    return written.cursor >= start.cursor > written.start and written.record_cursor >= start.record_cursor


def start_for_all(context: Context, tx: Tx, peers: Iterable[bytes]) -> BundleStart:
    starts = [start_for(context, tx, peer) for peer in peers]
    first = min(starts, key=lambda each: each.cursor, default=GENESIS)
    if not first.cursor:
        return GENESIS
    # Each peer's main checkpoint goes first, so that the limit cuts off only alternatives.
    main = [each.checkpoints[0] for each in starts]
    checkpoints = dict.fromkeys(main + [point for each in starts for point in each.checkpoints])
    records = min(each.record_cursor for each in starts)
    return BundleStart(first.cursor, records, tuple(checkpoints)[:BUNDLE_CURSORS])


def _acknowledged_start(tx: Tx, stream: Stream) -> BundleStart:
    """Return the position that the peer acknowledged on connections, or GENESIS if unknown."""
    try:
        outbound = outbound_stream.read_outbound(tx, stream)
        staged = outbound_stream.read_staged(tx, stream, outbound) if outbound else []
        if outbound is None or backfills.pending(tx, stream, 1):  # a backfill owes events from below the cursor
            return GENESIS
    except CorruptStateError:
        return GENESIS  # the stalled stream has already been reported
    # The cursors have passed items that the peer rejected, so start before the first that is still to be resent.
    resent = [each.items for each in staged if each.items.kind in (EVENTS_RESENT, RECORDS_RESENT)]
    must_resend_records = resend_queue.lowest(tx, stream, resend_queue.RECORD) is not None or any(
        items.kind == RECORDS_RESENT for items in resent
    )
    cursors = list(outbound.cursors)
    lowest = resend_queue.lowest(tx, stream, resend_queue.EVENT)
    if lowest is not None:
        cursors.append(lowest - 1)
    cursors += [min(items.positions) - 1 for items in resent if items.kind == EVENTS_RESENT and items.positions]
    # After the stream was reopened, the peer may still be at a frame of an epoch that this one `replaces`.
    checkpoints = [(outbound.epoch, outbound.settled_no), *((each.epoch, each.no) for each in outbound.replaces)]
    return BundleStart(min(cursors), 0 if must_resend_records else outbound.record_cursor, tuple(checkpoints))


def apply_report(context: Context, tx: Tx, stream: Stream, reported: Inbound | None) -> None:
    """Apply the peer's report of our bundles, acknowledging one that it imported completely.

    If it reports none, it has lost its state and the next bundle starts at the beginning. The same applies if it
    reports an unknown bundle; this device must then have been restored, so its own later events are requested too.
    """
    known = {each.epoch: each for each in bundles.for_peer(tx, stream.no)}
    written = None if reported is None else known.get(reported.epoch)
    if reported is None or written is None:
        bundles.reset_peer(tx, stream, context.env.wall_ms())
        if reported is not None:
            request_lost_events(context, tx, stream)
    elif (reported.next - 1, reported.digest) == (written.last_no, written.digest):
        bundles.mark_received(tx, stream, written)
        acknowledge(tx, stream.peer, written.cursor)


def record_requests(tx: Tx, stream: Stream, asked: Iterable[Request]) -> bool:
    """Store the peer's requests for the next bundle to answer. Return False if they exceed the limit."""
    wanted = list(dict.fromkeys(request.id for request in asked))
    for request_id in resend_queue.answers(tx, stream):
        if request_id not in wanted:  # it was answered on another path
            resend_queue.remove_answer(tx, stream, request_id)
    for request_id in wanted[:REQUESTS_PER_PEER]:
        resend_queue.add_answer(tx, stream, request_id)
    return len(wanted) <= REQUESTS_PER_PEER


def received_positions(context: Context, tx: Tx, peer: bytes) -> Inbound | None:
    """Return how far this node has imported the peer's latest bundle, or None. Our next bundle confirms that."""
    state = inbound.read_inbound(tx, stream_of(context, tx, peer, BUNDLE_PATH))
    # There is no digest until a frame of the bundle has been committed.
    return None if state is None or state.digest is None else Inbound(state.epoch, state.next, state.digest)


def has_reached_any(context: Context, tx: Tx, peer: bytes, checkpoints: Iterable[Checkpoint]) -> bool:
    """Return whether this node has what a peer's bundle builds on: any of its checkpoints, reached without gaps."""
    last_frame_by_epoch: dict[bytes, int] = {}
    for path in (BUNDLE_PATH, PATH):
        stream = stream_of(context, tx, peer, path)
        state = inbound.read_inbound(tx, stream)
        if state is not None and inbound.is_complete(tx, stream):
            last_frame_by_epoch[state.epoch] = state.next - 1
    return any(last_frame_by_epoch.get(epoch, -1) >= no for epoch, no in checkpoints)


class _Probe(NamedTuple):
    clock: bytes
    epoch: bytes  # of the bundle that brought newer events
    position: int  # where the log continued with that bundle


def add(tx: Tx, peer: bytes, newest: Hlc, epoch: bytes, position: int) -> None:
    """Keep the clock of the peer's `newest` event before the bundle `epoch`, unless that bundle has a probe already."""
    probes = _load(tx, peer)
    if all(each.epoch != epoch for each in probes):
        _store(tx, peer, [*probes, _Probe(clock_bytes(newest, peer), epoch, position)][-_KEPT:])


def acknowledge(tx: Tx, peer: bytes, cursor: int) -> None:
    """Drop the probes that the peer has read, in a bundle that covered the log up to `cursor`."""
    if probes := _load(tx, peer):
        _store(tx, peer, [each for each in probes if each.position > cursor])


def frames_for(context: Context, tx: Tx, cursors: Mapping[bytes, tuple[int, int]]) -> tuple[BundleRequests, ...]:
    """Return the frame with the recipients' probes, if any. `cursors` has the positions that each has acknowledged."""
    entries = []
    for peer, acknowledged in cursors.items():
        clocks = [*(each.clock for each in _load(tx, peer)), *_lost_clocks(context, tx, peer, *acknowledged)]
        if clocks:
            entries.append(b"".join(clocks[-_KEPT:]))
    return (BundleRequests(PROBE_SITE, tuple(entries[:REQUESTS_PER_PEER])),) if entries else ()


def _lost_clocks(context: Context, tx: Tx, peer: bytes, cursor: int, record_cursor: int) -> Iterator[bytes]:
    """Yield the clocks of events in a peer's pauses, unless it has acknowledged a bundle that had these probes.

    Without that limit a probe could repeat forever: a peer that refuses the event, as it does below a horizon, keeps
    publishing the pause.
    """
    for _, hlc in pauses.with_lost_events(tx, context.sites, peer):
        # The (signer, schema, table) of each unacknowledged record.
        new_subjects = (each[1:4] for each in schema_records.subjects(tx, record_cursor))
        position = event_log.position_up_to(tx, context.sites.number(tx, peer), hlc) or 0
        # The probe is new if the event, or the record with the peer's pauses, arrived after the acknowledged positions.
        if position > cursor or (peer, *PAUSES_TABLE) in new_subjects:
            yield clock_bytes(hlc, peer)


def detect_rollback_untrusted(context: Context, tx: Tx, asks: Iterable[BundleRequests]) -> bool:
    """Return whether a bundle's probes name an event of this site that this store has never had."""
    entries = next((each.requests for each in asks if each.site == PROBE_SITE), ())
    if any(len(each) % CLOCK_BYTES or len(each) > _KEPT * CLOCK_BYTES for each in entries):
        raise ProtocolError(f"a list of probes must consist of at most {_KEPT} clocks of {CLOCK_BYTES} bytes")
    clocks = (each[at : at + CLOCK_BYTES] for each in entries for at in range(0, len(each), CLOCK_BYTES))
    own = (hlc_of_rank(each) for each in clocks if each.endswith(context.site))
    site_no, removed_up_to = context.sites.number(tx, context.site), own_events.removed_up_to(tx)
    published = pauses.of_site(tx, context.site)
    # An older event may be missing only because it has left the log, unless it lies in a pause.
    never_removed = (each for each in own if each > removed_up_to or pauses.containing(published, each))
    return any(not event_log.has_clock(tx, site_no, each) for each in never_removed)


def _load(tx: Tx, peer: bytes) -> list[_Probe]:
    packed = meta.read(tx, _meta_key(peer))
    is_valid = isinstance(packed, bytes) and len(packed) % _STORED.size == 0
    return [_Probe(*each) for each in _STORED.iter_unpack(packed)] if is_valid else []


def _store(tx: Tx, peer: bytes, probes: Iterable[_Probe]) -> None:
    meta.write(tx, _meta_key(peer), b"".join(_STORED.pack(*each) for each in probes))


def _meta_key(peer: bytes) -> str:
    return f"rollback_probes_{peer.hex()}"
