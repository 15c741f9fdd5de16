"""The resume decision and the rate limit on rewinds (protocol §8, "Resuming")."""

import pytest

from meshnode.limits import GENESIS_REWIND_MS
from meshnode.sync.handshake import rewind_wait_ms, same_stream
from meshnode.wire.frames import Inbound
from meshnode.wire.stream_state import ReplacedEpoch, Staged

EPOCH, OTHER = b"e" * 8, b"o" * 8
SETTLED, ONE, TWO = b"s" * 32, b"1" * 32, b"2" * 32
STAGED = (Staged(5, ONE, 1), Staged(6, TWO, 1))


@pytest.mark.parametrize(
    ("inbound", "resumes"),
    [
        (None, False),
        (Inbound(OTHER, 5, SETTLED), False),
        (Inbound(EPOCH, 5, SETTLED), True),  # the last settled frame
        (Inbound(EPOCH, 6, ONE), True),  # holds a staged frame whose ack was lost
        (Inbound(EPOCH, 7, TWO), True),
        (Inbound(EPOCH, 5, ONE), False),  # another digest
        (Inbound(EPOCH, 6, TWO), False),
        (Inbound(EPOCH, 4, ONE), False),  # an earlier number: a restored copy
        (Inbound(EPOCH, 8, TWO), False),  # a later number than was ever staged
        (Inbound(EPOCH, 1, b""), False),  # nothing, though frames are settled
    ],
)
def test_resumes_only_from_the_last_settled_or_a_staged_frame(inbound: Inbound | None, resumes: bool) -> None:
    assert same_stream(inbound, EPOCH, 4, SETTLED, STAGED) is resumes


def test_an_unsettled_epoch_resumes_from_its_start() -> None:
    assert same_stream(Inbound(EPOCH, 1, b""), EPOCH, 0, b"", (Staged(1, ONE, 1),))
    assert same_stream(Inbound(EPOCH, 2, ONE), EPOCH, 0, b"", (Staged(1, ONE, 1),))
    assert not same_stream(Inbound(EPOCH, 1, ONE), EPOCH, 0, b"", (Staged(1, ONE, 1),))


def test_an_epoch_begun_at_the_settled_cursor_resumes_from_its_predecessor() -> None:
    replaces = (ReplacedEpoch(OTHER, 4, SETTLED), ReplacedEpoch(OTHER, 5, ONE))
    for inbound, resumes in (
        (Inbound(OTHER, 5, SETTLED), True),  # the last settled frame
        (Inbound(OTHER, 6, ONE), True),  # a frame that was discarded meanwhile, whose ack was lost
        (Inbound(OTHER, 5, ONE), False),
        (Inbound(OTHER, 4, TWO), False),  # an earlier number: a restored copy
        (Inbound(b"x" * 8, 5, SETTLED), False),
        (Inbound(EPOCH, 1, b""), True),
        (None, False),
    ):
        assert same_stream(inbound, EPOCH, 0, b"", (), replaces) is resumes
    assert not same_stream(Inbound(OTHER, 5, SETTLED), EPOCH, 1, TWO, (), replaces), "the peer has settled newer frames"


@pytest.mark.parametrize(
    ("rewound", "now", "wait"),
    [
        (0, 5, 0),
        (1_000_000, 1_000_000, GENESIS_REWIND_MS),
        (1_000_000, 1_000_000 + GENESIS_REWIND_MS - 1, 1),
        (1_000_000, 1_000_000 + GENESIS_REWIND_MS, 0),
        (9_000_000, 1_000_000, GENESIS_REWIND_MS),  # the wall clock stepped back
    ],
)
def test_rewinds_once_a_minute(rewound: int, now: int, wait: int) -> None:
    assert rewind_wait_ms(rewound, now) == wait
