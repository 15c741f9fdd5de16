"""Run a session's store jobs synchronously and build their replies: the reference for session drivers."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.engine.delivery import inbox, outbox
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.errors import CorruptStateError
from meshnode.sync.effects import Advance, Answer, Commit, Effect, NewEpoch, Resend
from meshnode.sync.session import Session
from meshnode.wire.stream_state import PATH, CommitResult

Job: TypeAlias = Advance | Resend | NewEpoch | Answer | Commit

Reply: TypeAlias = Callable[[Session, int], list[Effect]]
"""Gives the session the outcome of its job."""


@dataclass(frozen=True, slots=True)
class Lane:
    """State shared by the jobs of one connection."""

    context: Context
    peer: bytes
    offered: PeerFilter = field(default_factory=PeerFilter)  # what the peer may receive; set from its hello


def run_job(
    lane: Lane, job: Job, checked: Mapping[int, Sequence[VerificationResult]] | None = None
) -> tuple[Reply, CommitResult | None]:
    """Run one job and commit its changes. An exception means that the connection must close.

    `checked` contains the `verify_untrusted` results computed before a `Commit` was queued.
    """
    if isinstance(job, Commit):
        committed = inbox.receive(
            lane.context,
            lane.peer,
            PATH,
            adopt=job.adopt,
            epoch=job.epoch,
            frames=job.frames,
            scope=lane.context.policy.scope,
            checked=checked,
            claims=job.claims,
        )
        return (lambda session, now_ms: session.committed(committed, now_ms)), committed
    try:
        return _send_job(lane, job), None
    except CorruptStateError as error:
        reason = str(error)
        return (lambda session, now_ms: session.stream_failed(reason, now_ms)), None


def _send_job(lane: Lane, job: Advance | Resend | NewEpoch | Answer) -> Reply:
    context, peer, offered = lane.context, lane.peer, lane.offered
    match job:
        case Advance():
            advanced = outbox.advance(
                context,
                peer,
                PATH,
                epoch=job.epoch,
                settled=job.settled,
                known_no=job.known_no,
                room=job.room,
                retry=job.retry,
                watermarks=job.watermarks,
                offered=offered,
                batch=job.batch,
                live_after=job.live_after,
                live_room=job.live_room,
                linked=job.linked,
                offer_to=job.offer_to,
            )
            return lambda session, now_ms: session.advanced(advanced, now_ms)
        case Resend():
            frames = outbox.resend(context, peer, PATH, epoch=job.epoch, from_no=job.from_no, offered=offered)
            return lambda session, now_ms: session.resent(frames, now_ms)
        case NewEpoch():
            stream = outbox.open_epoch(context, peer, PATH, expected=job.expected, at=job.at)
            return lambda session, now_ms: session.epoch_opened(stream, now_ms)
        case Answer():
            stored = outbox.queue_answer(context, peer, PATH, job.request, offers=offered.offers)
            return lambda session, now_ms: session.answer_stored(stored, now_ms)
