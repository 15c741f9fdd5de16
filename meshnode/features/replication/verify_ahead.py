"""What one link received is verified as it comes (`runtime.verifier_pool`), while frames before it are being committed.

Between the two steps of the door (profile §6) lies only the keyring's generation, which the second one looks at again:
so nothing that is begun early here can make an event count that would not have counted later.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future

from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.runtime.storage import Storage
from meshnode.runtime.verifier_pool import VerificationContext
from meshnode.wire.frames import Batch, Live
from meshnode.wire.stream_state import ReceivedFrame

PendingResults = Future[Sequence[VerificationResult]]


def verify_frame(storage: Storage, frame: ReceivedFrame) -> PendingResults:
    """Start verifying a frame's events, off the event loop and the writer thread."""
    snapshot = storage.engine.context.snapshot
    assert snapshot is not None
    assert isinstance(frame.content, Batch | Live)
    context = VerificationContext(snapshot.mesh_id, snapshot.membership, snapshot.generation)
    return storage.verify(frame.content.events, context)


class VerifyAhead:
    """The frames of one link that are being verified; it holds no more of them than the session holds."""

    def __init__(self, verify: Callable[[ReceivedFrame], PendingResults]) -> None:
        self._verify = verify
        self._pending: dict[bytes, PendingResults] = {}  # keyed by digest, because a new epoch reuses frame numbers

    def begin(self, queued: Iterable[ReceivedFrame]) -> None:
        """Verify what waits to be committed; what does not wait any more is given up."""
        before, self._pending = self._pending, {}
        for frame in queued:
            if isinstance(frame.content, Batch | Live):
                self._pending[frame.digest] = self._take_or_start(frame, before)
        for gone in before.values():
            gone.cancel()

    def take(self, frames: Iterable[ReceivedFrame]) -> dict[int, PendingResults]:
        """The batches among the frames of one commit, by number; those that nobody began are begun now."""
        return {
            frame.no: self._take_or_start(frame, self._pending)
            for frame in frames
            if isinstance(frame.content, Batch | Live)
        }

    def _take_or_start(self, frame: ReceivedFrame, begun: dict[bytes, PendingResults]) -> PendingResults:
        """What was begun of a frame, or begins now."""
        return begun.pop(frame.digest) if frame.digest in begun else self._verify(frame)


async def verified(begun: dict[int, PendingResults]) -> dict[int, Sequence[VerificationResult]]:
    """What was found, once all of it is."""
    return {no: each.result() if each.done() else await asyncio.wrap_future(each) for no, each in begun.items()}
