"""Run the store jobs that a `SyncSession` asks for, on the writer thread.

The signatures of received frames are verified while earlier frames are being committed. Verification depends only on
the keyring, whose generation is checked again at commit (protocol §6.1). Verifying early thus cannot admit an event
that would otherwise be rejected.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future

from msgspec.structs import asdict

from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.engine.delivery import inbox, outbox
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.errors import CorruptStateError
from meshnode.runtime.storage import Storage
from meshnode.sync.effects import Advance, Answer, Commit, Effect, NewEpoch, Resend
from meshnode.sync.session import SyncSession
from meshnode.wire.frames import BatchFrame, Live
from meshnode.wire.stream_state import PATH, CommitResult, ReceivedFrame

type OutboundJob = Advance | Resend | NewEpoch | Answer

type Reply = Callable[[SyncSession, int], list[Effect]]
"""Gives a session the outcome of its job, and the time. Call it only once the job is on disk."""

PendingResults = Future[Sequence[VerificationResult]]


def run_commit(
    context: Context, peer: bytes, job: Commit, checked: Mapping[int, Sequence[VerificationResult]] | None
) -> CommitResult | None:
    """Apply received frames. Return None, with nothing committed, if they do not continue the stored stream."""
    return inbox.receive(context, peer, PATH, scope=context.policy.scope, checked=checked, **asdict(job))


def run_outbound(context: Context, peer: bytes, offered: PeerFilter, job: OutboundJob) -> Reply:
    """Run a job of the outbound stream, and return a callback that gives the session its result.

    `offered` selects what the peer wants. On CorruptStateError, the caller must reply with `stream_failed`.
    """
    match job:
        case Advance():
            advanced = outbox.advance(context, peer, PATH, offered=offered, **asdict(job))
            return lambda session, now_ms: session.advanced(advanced, now_ms)
        case Resend():
            frames = outbox.resend(context, peer, PATH, epoch=job.epoch, from_no=job.from_no, offered=offered)
            return lambda session, now_ms: session.resent(frames, now_ms)
        case NewEpoch():
            stream = outbox.open_epoch(context, peer, PATH, expected=job.expected, at=job.at)
            return lambda session, now_ms: session.epoch_opened(stream, now_ms)
        case Answer():
            stored = outbox.queue_answer(context, peer, PATH, job.request)
            return lambda session, now_ms: session.answer_stored(stored, now_ms)


def stream_failed(error: CorruptStateError) -> Reply:
    """Return the reply to an outbound job that found corrupt state: stop sending but keep receiving (protocol §8.9)."""
    reason = str(error)
    return lambda session, now_ms: session.stream_failed(reason, now_ms)


def verify_frame(storage: Storage, frame: ReceivedFrame) -> PendingResults:
    """Start verifying a frame's events, off the event loop and the writer thread."""
    assert isinstance(frame.content, BatchFrame | Live)
    return storage.verify(frame.content.events, storage.engine.context.snapshot)


class VerifyAhead:
    """The pending verifications of one link, bounded by the session's receive queue."""

    def __init__(self, verify: Callable[[ReceivedFrame], PendingResults]) -> None:
        self._verify = verify
        self._pending: dict[bytes, PendingResults] = {}  # keyed by digest, because a new epoch reuses frame numbers

    def begin(self, queued: Iterable[ReceivedFrame]) -> None:
        """Start verifying the queued frames, and cancel verification of frames that are no longer queued."""
        before, self._pending = self._pending, {}
        for frame in queued:
            if isinstance(frame.content, BatchFrame | Live):  # the frames that carry events
                self._pending[frame.digest] = self._take_or_start(frame, before)
        for unneeded in before.values():
            unneeded.cancel()

    def take(self, frames: Iterable[ReceivedFrame]) -> dict[int, PendingResults]:
        """Return the verifications for one commit by frame number, starting any that are missing."""
        return {
            frame.no: self._take_or_start(frame, self._pending)
            for frame in frames
            if isinstance(frame.content, BatchFrame | Live)
        }

    def _take_or_start(self, frame: ReceivedFrame, pending: dict[bytes, PendingResults]) -> PendingResults:
        return pending.pop(frame.digest) if frame.digest in pending else self._verify(frame)


async def verified(pending: dict[int, PendingResults]) -> dict[int, Sequence[VerificationResult]]:
    return {no: each.result() if each.done() else await asyncio.wrap_future(each) for no, each in pending.items()}
