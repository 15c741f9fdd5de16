"""Commit received frames and their acks in one transaction (protocol §8).

The log, rows, records, notices, high-water mark, acks, frontier and HLC commit atomically, and an ack is sent only
afterwards (protocol §8.4). After a crash, a frame is therefore either unknown and sent again, or known together
with its ack. A repeat gets that stored ack instead of being validated again, since the ack says which events were
rejected and the answer might differ by now.

`sync.receiver` has already put the frames in order, but from its own copy of the stream's state. The order is checked
again here, because another connection to the same peer may have moved the stream. Connections are numbered, so that
a late job of an older one cannot replace the epoch of a newer one.

Frames apply in order, so a membership record takes effect before the events that it authorizes. The peer's watermarks
apply last: they claim that everything up to them has been delivered.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby

import msgspec

from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.forked_writes import keep_hidden_values
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import asks_for_own_events, read_completeness
from meshnode.engine.core.signature_verification import VerificationResult, VerifiedEvent, verify_untrusted
from meshnode.engine.delivery.catch_up_receiver import record_phase_untrusted
from meshnode.engine.delivery.offer_planner import PeerCaches
from meshnode.engine.delivery.outbox import stream_of
from meshnode.engine.delivery.relay_watermarks import (
    apply_relay_watermarks_untrusted,
    note_answered,
    own_ahead_untrusted,
    own_newest,
)
from meshnode.engine.members.membership import add_records
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.scope import Scope
from meshnode.model.verdict import ValidationResult, Verdict
from meshnode.store.delivery import frontier, inbound, peer_watermarks
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import event_log, held, relay_positions
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import (
    Ack,
    Answered,
    BatchFrame,
    Live,
    Offer,
    Records,
    Request,
    Stage,
    WatermarkEntry,
    encode_frame,
)
from meshnode.wire.offer_encoding import unpack
from meshnode.wire.stream_state import AdoptEpoch, CommitResult, ReceivedFrame, StoredAck


class _Outcome(msgspec.Struct):
    """The contents of one frame's ack."""

    frame: ReceivedFrame
    rejected: tuple[int, ...] = ()  # indexes of the items that the peer must send again
    held: int = 0
    dropped: int = 0
    wanted: tuple[int, ...] | None = None  # for an offer, the indexes of the events to send


class _ReceiveJob(msgspec.Struct):
    context: Context
    tx: Tx
    stream: Stream
    scope: Scope
    checked: Mapping[int, Sequence[VerificationResult]]  # signature checks already done, by frame number
    outcomes: list[_Outcome] = []
    added: bool = False  # an event or record was stored
    has_relayed: bool = False  # it has an event that the peer has not signed itself
    membership_changed: bool = False
    answered: dict[bytes, Request | None] = {}  # our requests that these frames complete, by id


def receive(
    context: Context,
    peer: bytes,
    path: str,
    *,
    adopt: AdoptEpoch | None,
    epoch: bytes,
    frames: Sequence[ReceivedFrame],
    scope: Scope,
    checked: Mapping[int, Sequence[VerificationResult]] | None = None,
    claims: Sequence[WatermarkEntry] = (),
) -> CommitResult | None:
    """Commit frames in order, then apply the watermarks (`claims`) that the peer sent after them.

    Returns None, committing no frame, if they do not continue the stored stream. Repeated frames get their stored acks.
    `adopt` is an epoch that the peer has just opened, to be stored first.
    `checked` holds earlier verification results by frame number; they are redone if the keyring has changed.
    """

    def commit(tx: Tx) -> CommitResult | None:
        job = _ReceiveJob(context, tx, stream_of(context, tx, peer, path), scope, checked or {})
        return _receive(job, adopt, epoch, frames, claims)

    return context.transact(commit)


def _receive(
    job: _ReceiveJob,
    adopt: AdoptEpoch | None,
    epoch: bytes,
    frames: Sequence[ReceivedFrame],
    claims: Sequence[WatermarkEntry],
) -> CommitResult | None:
    context, tx, stream = job.context, job.tx, job.stream
    inbound_state = inbound.read_inbound(tx, stream, acks_from=min((frame.no for frame in frames), default=0))
    if adopt is None and (inbound_state is None or inbound_state.epoch != epoch):
        return None
    if adopt is not None and (inbound_state is None or inbound_state.epoch != adopt.epoch):
        if inbound_state is not None and adopt.link < inbound_state.link:  # a newer connection has taken over
            return None
        inbound.adopt_epoch(tx, stream, adopt)
        next_no, stored_acks = adopt.next, {}
    else:
        assert inbound_state is not None
        next_no = inbound_state.next
        stored_acks = {ack.no: ack for ack in inbound_state.acks}
    split = _split_repeats(frames, next_no, stored_acks)
    if split is None:
        return None
    repeats, new_frames = split
    for (kind, stage), run in groupby(new_frames, key=_kind_of):
        if kind in (BatchFrame, Live):
            _commit_batches(job, list(run), stage, author_stream=kind is BatchFrame and stage is not Stage.STATE)
        else:
            for frame in run:
                _commit_other(job, frame)
    watermarks_advanced = bool(claims) and apply_relay_watermarks_untrusted(context, tx, stream, claims, job.scope)
    # Once a peer has returned our own events, its watermarks for this site are accepted. That must not apply to the
    # claims above, which may be newer than its answer: the session then asks once more.
    for request in job.answered.values():
        note_answered(context, stream, request)
    has_only_batches = not claims and all(isinstance(each.content, BatchFrame) for each in frames)
    return CommitResult(
        epoch,
        next_no + len(new_frames),
        (*repeats, *_store_acks(job, epoch)),
        added=job.added or watermarks_advanced,
        only_own_events=has_only_batches and job.added and not job.has_relayed,
        offered=any(outcome.wanted is not None for outcome in job.outcomes),
        claimed=watermarks_advanced,
        membership_changed=job.membership_changed,
        answered=tuple(job.answered),
        own_events_returned=any(asks_for_own_events(context, each) for each in job.answered.values()),
        own_ahead=own_ahead_untrusted(context, tx, claims),
        own_newest=own_newest(context, tx) if job.answered else ZERO,
    )


def _kind_of(frame: ReceivedFrame) -> tuple[type, Stage | None]:
    """Return a frame's type, and its stage if it belongs to a catch-up."""
    phase = frame.content.phase if isinstance(frame.content, BatchFrame) else None
    return type(frame.content), phase.stage if phase else None


def _split_repeats(
    frames: Sequence[ReceivedFrame], next_no: int, stored: dict[int, StoredAck]
) -> tuple[list[StoredAck], list[ReceivedFrame]] | None:
    """Split frames into the stored acks of repeats and the new frames. Return None on a gap or a mismatch."""
    repeats: list[StoredAck] = []
    new_frames: list[ReceivedFrame] = []
    for frame in frames:
        ack = stored.get(frame.no)
        if frame.no == next_no + len(new_frames):
            new_frames.append(frame)
        elif frame.no < next_no and not new_frames and ack is not None and ack.digest == frame.digest:
            repeats.append(ack)
        else:
            return None
    return repeats, new_frames


def _commit_batches(
    job: _ReceiveJob, frames: Sequence[ReceivedFrame], stage: Stage | None, *, author_stream: bool
) -> None:
    """Ingest consecutive batches as one, so that a row that several of them touch is written once.

    `stage` is set during a catch-up. `author_stream` says that the peer's own events come in order, without gaps.
    Live events and current state arrive out of order, so, like relayed events, they advance no watermark (protocol §6).
    """
    context = job.context
    batches = [frame.content for frame in frames if isinstance(frame.content, BatchFrame | Live)]
    checked: list[VerificationResult] = []
    for frame, batch in zip(frames, batches, strict=True):
        verified = job.checked.get(frame.no)
        if verified is None:  # not verified ahead of this transaction
            verified = verify_untrusted(batch.events, context.snapshot)
        checked.extend(verified)
    first_position = context.next_position
    results = commit_events(
        context,
        job.tx,
        checked,
        author_stream=author_stream,
        scope=job.scope,
        peer=job.stream.peer,
        completeness=read_completeness(job.tx, job.stream),
        stage=stage,
    )
    has_relayed = not all(isinstance(each, VerifiedEvent) and each.event.site == job.stream.peer for each in checked)
    job.has_relayed |= has_relayed
    if context.next_position > first_position:  # the peer has these events, so they need not be offered to it
        context.cache(PeerCaches)[job.stream.key].positions.add(first_position, context.next_position - 1)
        if has_relayed:
            # Relayed events are later offered to their own author, in case it has lost them in a restore.
            relay_positions.record(job.tx, first_position, stream_of=job.stream.no)
            # They may include ours, lost in a restore. If we have overwritten one since, keep it as a conflict.
            keep_hidden_values(context, job.tx, first_position)
    verdicts = iter(results)
    vector_clock: dict[bytes, int] = {}
    for frame, batch in zip(frames, batches, strict=True):
        job.outcomes.append(_tally(job, frame, verdicts, len(batch.events)))
        for site, counter in batch.clock.items():
            vector_clock[site] = max(vector_clock.get(site, 0), counter)
        if isinstance(batch, BatchFrame) and batch.phase is not None:
            record_phase_untrusted(context, job.tx, job.stream.peer, batch.epoch, batch.phase)
    frontier.merge(job.tx, context.site, vector_clock)


def _tally(job: _ReceiveJob, frame: ReceivedFrame, verdicts: Iterator[ValidationResult], count: int) -> _Outcome:
    """Take the next `count` verdicts, which belong to this frame, and sum them up for its ack."""
    rejected: list[int] = []
    held = dropped = 0
    for index in range(count):
        verdict = next(verdicts).verdict
        if verdict is Verdict.REJECTED:
            rejected.append(index)
        elif verdict is Verdict.HELD:
            held += 1
        elif verdict is Verdict.DROPPED:
            dropped += 1
        if verdict is Verdict.APPLIED or verdict is Verdict.HELD:
            job.added = True  # the log has grown
    return _Outcome(frame, tuple(rejected), held, dropped)


def _commit_other(job: _ReceiveJob, frame: ReceivedFrame) -> None:
    """Commit a frame without events: records, the end of an answer, or an offer."""
    if isinstance(frame.content, Records):
        outcome = add_records(job.context, job.tx, frame.content.records, peer=job.stream.peer)
        job.added = job.added or bool(outcome.added)
        job.membership_changed = job.membership_changed or outcome.changed
        job.outcomes.append(_Outcome(frame, tuple(outcome.rejected), 0, outcome.dropped))
    elif isinstance(frame.content, Answered):
        # This gives no item for an unknown id, and None for a stored request that is unreadable.
        for request in inbound.remove_request(job.tx, job.stream, frame.content.id):
            job.answered[frame.content.id] = request
        job.outcomes.append(_Outcome(frame))
    elif isinstance(frame.content, Offer):
        indexes = wanted_indexes(job.context, job.tx, job.stream, frame.content)
        job.outcomes.append(_Outcome(frame, wanted=indexes))


def _store_acks(job: _ReceiveJob, epoch: bytes) -> list[StoredAck]:
    """Store and return the acks. They carry the HLC as of the end of this transaction."""
    acks = []
    for each in job.outcomes:
        no, digest = each.frame.no, each.frame.digest
        ack = Ack(epoch, no, digest, job.context.clock, each.rejected, each.held, each.dropped, each.wanted)
        acks.append(StoredAck(no, digest, encode_frame(ack)))
    if acks:
        inbound.record(job.tx, job.stream, acks)
    return acks


def wanted_indexes(context: Context, tx: Tx, stream: Stream, offer: Offer) -> tuple[int, ...]:
    """Return the indexes of the offered events to request, and remember that the peer has them all (protocol §14).

    An event is declined only if it is in the log, or was dropped because its row is forgotten. An offer from another
    peer is no reason to decline, because that peer may never deliver.
    """
    peer_cache = context.cache(PeerCaches)[stream.key]
    indexes: list[int] = []
    newest: dict[int, Hlc] = {}  # by author; an offer is sorted by clock
    for index, (site, hlc, short_id) in enumerate(unpack(offer.events)):
        site_no = context.sites.find(tx, site)
        position = None if site_no is None else event_log.position_of(tx, site_no, hlc, short_id)
        if position is not None:
            peer_cache.add_position(position)
        elif not held.has_receipt(tx, short_id):
            peer_cache.add_id(short_id)
            indexes.append(index)
            newest |= {} if site_no is None else {site_no: hlc}
    peer_watermarks.save_announced(tx, stream.no, newest, context.env.wall_ms())
    return tuple(indexes)
