"""Decide from the peer's hello whether our stream can resume (profile §8, "Resuming"). Pure.

`inbound` is how far the peer says it has our stream.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from meshnode.limits import GENESIS_REWIND_MS
from meshnode.wire.frames import Inbound
from meshnode.wire.stream_state import OutboundStream, ReplacedEpoch, Staged


def same_stream(
    inbound: Inbound | None,
    epoch: bytes,
    settled_no: int,
    settled_digest: bytes,
    unsettled: Sequence[Staged],
    replaces: Collection[ReplacedEpoch] = (),
) -> bool:
    """Return whether the peer's last frame is our last settled or a staged one. If not, restart from genesis.

    The peer may have missed the start of our current epoch. `replaces` lists the positions in earlier epochs from which
    it can still continue. Nothing is settled here: a peer's claim never moves a cursor.
    """
    if inbound is None:
        return False
    last = inbound.next - 1
    if inbound.epoch != epoch:
        return settled_no == 0 and ReplacedEpoch(inbound.epoch, last, inbound.digest) in replaces
    if last == 0:  # the peer saw the epoch open, but has none of its frames
        return settled_no == 0 and inbound.digest == b""
    if last == settled_no:
        return inbound.digest == settled_digest
    return any(staged.no == last and staged.digest == inbound.digest for staged in unsettled)


def holds_more(inbound: Inbound | None, stream: OutboundStream | None, past_epochs: Mapping[bytes, int]) -> bool:
    """Return whether the peer has frames of our stream that we have no record of sending, as after a restore.

    `past_epochs` gives the last frame of each earlier epoch, since the stream may have restarted after the loss.
    """
    if inbound is None:
        return False
    last_no = past_epochs.get(inbound.epoch)
    if stream is not None and inbound.epoch == stream.epoch:
        last_no = stream.staged[-1].no if stream.staged else stream.settled_no
    return last_no is None or inbound.next - 1 > last_no


def rewind_wait_ms(rewound_ms: int, now_ms: int) -> int:
    """Return the delay that limits rewinds to genesis to one a minute (profile §8).

    If the wall clock stepped back, the delay is still at most one interval.
    """
    if not rewound_ms:
        return 0
    return min(max(rewound_ms + GENESIS_REWIND_MS - now_ms, 0), GENESIS_REWIND_MS)
