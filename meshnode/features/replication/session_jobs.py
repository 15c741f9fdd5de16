"""Run the store jobs that a `SyncSession` asks for, on the writer thread."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeAlias

from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.engine.delivery import inbox, outbox
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.errors import CorruptStateError
from meshnode.sync.effects import Advance, Answer, Commit, Effect, NewEpoch, Resend
from meshnode.sync.session import SyncSession
from meshnode.wire.stream_state import PATH, CommitResult

OutboundJob: TypeAlias = Advance | Resend | NewEpoch | Answer

Reply: TypeAlias = Callable[[SyncSession, int], list[Effect]]
"""Gives a session the outcome of its job, and the time. Call it only once the job is on disk."""


def run_commit(
    context: Context, peer: bytes, job: Commit, checked: Mapping[int, Sequence[VerificationResult]] | None
) -> CommitResult | None:
    """Apply received frames. Return None, with nothing committed, if they do not continue the stored stream.

    `checked` has the signatures that were verified in advance, by frame number.
    """
    return inbox.receive(
        context,
        peer,
        PATH,
        adopt=job.adopt,
        epoch=job.epoch,
        frames=job.frames,
        scope=context.policy.scope,
        checked=checked,
        claims=job.claims,
    )


def run_outbound(context: Context, peer: bytes, offered: PeerFilter, job: OutboundJob) -> Reply:
    """Run a job of the outbound stream, and return a callback that gives the session its result.

    `offered` selects what the peer wants. On CorruptStateError, the caller must reply with `stream_failed`.
    """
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


def stream_failed(error: CorruptStateError) -> Reply:
    """Return the reply to an outbound job that found corrupt state: stop sending, but keep receiving (profile §8.9)."""
    reason = str(error)
    return lambda session, now_ms: session.stream_failed(reason, now_ms)
