"""Frames are verified while queued, and only while queued."""

from collections.abc import Sequence
from concurrent.futures import Future

from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.mesh.replication.session_jobs import VerifyAhead, verified
from meshnode.wire.frames import Answered, BatchFrame
from meshnode.wire.stream_state import ReceivedFrame


def frame(no: int, epoch: bytes = b"epoch..1") -> ReceivedFrame:
    """Build an empty batch."""
    return ReceivedFrame(no, epoch + bytes([no]), BatchFrame(epoch=epoch, no=no, clock={}, events=[]))


class Pool:
    """A fake verifier pool that records its input and returns results only on the test's command."""

    def __init__(self) -> None:
        self.begun: list[tuple[ReceivedFrame, Future[Sequence[VerificationResult]]]] = []

    def verify(self, frame: ReceivedFrame) -> Future[Sequence[VerificationResult]]:
        future: Future[Sequence[VerificationResult]] = Future()
        self.begun.append((frame, future))
        return future


async def test_a_queued_frame_is_verified_only_once() -> None:
    pool = Pool()
    ahead = VerifyAhead(pool.verify)
    ahead.begin([frame(1)])
    ahead.begin([frame(1), frame(2)])
    taken = ahead.take([frame(1), frame(2)])
    assert [each.no for each, _ in pool.begun] == [1, 2]
    assert list(taken.values()) == [future for _, future in pool.begun]
    for _, future in pool.begun:
        future.set_result([])
    assert await verified(taken) == {1: [], 2: []}


def test_an_unqueued_frame_is_verified_when_taken() -> None:
    pool = Pool()
    answered = ReceivedFrame(2, b"two", Answered(epoch=b"epoch..1", no=2, id=bytes(16)))
    assert VerifyAhead(pool.verify).take([frame(1), answered]).keys() == {1}
    assert [each.no for each, _ in pool.begun] == [1]


def test_verification_is_cancelled_when_the_epoch_changes() -> None:
    """Repeatedly opening new epochs must not accumulate work."""
    pool = Pool()
    ahead = VerifyAhead(pool.verify)
    ahead.begin([frame(1), frame(2)])
    ahead.begin([frame(1, b"epoch..2")])
    assert [future.cancelled() for _, future in pool.begun] == [True, True, False]
    ahead.begin(())
    assert pool.begun[2][1].cancelled()
