"""Verify the signatures of received frames while earlier frames are being committed.

Verification depends only on the keyring, whose generation is checked again at commit (profile §6.1). Verifying early
therefore cannot admit an event that would otherwise be rejected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future

from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.runtime.storage import Storage
from meshnode.runtime.verifier_pool import VerificationContext
from meshnode.wire.frames import BatchFrame, Live
from meshnode.wire.stream_state import ReceivedFrame

PendingResults = Future[Sequence[VerificationResult]]


def verify_frame(storage: Storage, frame: ReceivedFrame) -> PendingResults:
    """Start verifying a frame's events, off the event loop and the writer thread."""
    snapshot = storage.engine.context.snapshot
    assert snapshot is not None
    assert isinstance(frame.content, BatchFrame | Live)
    context = VerificationContext(snapshot.mesh_id, snapshot.membership, snapshot.generation)
    return storage.verify(frame.content.events, context)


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
        """Take a frame's verification out of `pending`, or start it now if it was not started ahead."""
        return pending.pop(frame.digest) if frame.digest in pending else self._verify(frame)


async def verified(pending: dict[int, PendingResults]) -> dict[int, Sequence[VerificationResult]]:
    """Wait for all verifications and return their results by frame number."""
    return {no: each.result() if each.done() else await asyncio.wrap_future(each) for no, each in pending.items()}
