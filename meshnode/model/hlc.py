"""The hybrid logical clock (HLC) and the sort keys built from it (SSP/1 §5, protocol §1, §4)."""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from meshnode.errors import ClockExhaustedError
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, SKEW_MS

U64_MAX: Final = 2**64 - 1
CLOCK_BYTES: Final = 32  # physical, logical, site
RANK_BYTES: Final = 64  # clock, event id
_PAIR: Final = struct.Struct(">QQ")
_CLOCK: Final = struct.Struct(">QQ16s")

type Rank = bytes


class Hlc(NamedTuple):
    """An HLC reading, ordered as a tuple. `clock_bytes` and `rank_bytes` add the site to break ties."""

    physical: int
    logical: int


type Span = tuple[Hlc, Hlc]
"""A device's clock before and after it signed some events."""

ZERO: Final = Hlc(0, 0)
LAST: Final = Hlc(U64_MAX, U64_MAX)


def _carried(physical: int, logical: int) -> Hlc:
    """Carry a logical overflow into the physical part, and raise if that overflows too (protocol §4)."""
    if logical > U64_MAX:
        physical, logical = physical + 1, 0
    if physical > U64_MAX:
        raise ClockExhaustedError("the hybrid logical clock has reached its maximum; no more events can be written")
    return Hlc(physical, logical)


def tick(last: Hlc, now_ms: int) -> Hlc:
    """Return the HLC for a local event (SSP/1 §5)."""
    if now_ms > last.physical:
        return _carried(now_ms, 0)
    return _carried(last.physical, last.logical + 1)


class Stride(NamedTuple):
    """Keeps a restored device from reusing an HLC that it issued after its backup and no longer knows.

    That can happen up to `until_ms`, and whenever the HLC is ahead of the wall clock. In both cases the logical counter
    advances by a large random `step`. The physical part is untouched, so these writes do not beat later edits.
    """

    step: int = 0
    until_ms: int = 0

    def tick(self, last: Hlc, now_ms: int) -> Hlc:
        hlc = tick(last, now_ms)
        if self.step and (hlc.physical <= self.until_ms or hlc.physical > now_ms):
            return _carried(hlc.physical, hlc.logical + self.step)
        return hlc


def observe(last: Hlc, remote: Hlc, now_ms: int) -> Hlc:
    """Return the local HLC after receiving `remote` (SSP/1 §5)."""
    physical = max(last.physical, remote.physical, now_ms)
    logical = -1  # the counter restarts at 0 if the wall clock is ahead of both
    if last.physical == physical:
        logical = last.logical
    if remote.physical == physical:
        logical = max(logical, remote.logical)
    return _carried(physical, logical + 1)


def observe_all(last: Hlc, remotes: Sequence[Hlc], now_ms: int) -> Hlc:
    """Observe each of `remotes` in turn, saturating at the clock's maximum (protocol §4)."""
    physical = max(last.physical, now_ms)
    # Each observation adds 1, except that the first restarts the counter at 0 if the wall clock has passed `last`.
    logical = (last.logical if last.physical == physical else -1) + len(remotes)
    if remotes and max(remotes).physical < physical and logical <= U64_MAX:
        return Hlc(physical, logical)  # older readings only increment the counter
    for remote in remotes:
        try:
            last = observe(last, remote, now_ms)
        except ClockExhaustedError:
            last = max(last, remote)
    return last


def beyond_skew(physical: int, now_ms: int) -> bool:
    """Return whether a peer's reading is more than SKEW_MS ahead (SSP/1 §5.1, protocol §4.5)."""
    return physical > now_ms + SKEW_MS


def future_limit(now_ms: int) -> Hlc:
    """Return the highest reading that a peer whose clock agrees with ours could have accepted (protocol §16)."""
    return Hlc(max(now_ms, 0) + SKEW_MS + CLOCK_OFFSET_NOTICE_MS, U64_MAX)


def redate(original: Hlc, floor: Hlc) -> Hlc:
    """Return a new reading, just above `floor`, for an event that a wrong clock dated in the future (protocol §16).

    The distance moves into the logical counter. That keeps the order of readings, even across devices with the same
    floor, and keeps the result clear of counter values that ordinary writes have used.
    """
    distance = (max(original.physical - floor.physical, 1) << 16) + original.logical
    # The cap keeps a very distant date from overflowing the counter.
    return _carried(floor.physical, floor.logical + min(distance, U64_MAX >> 2))


def clock_bytes(hlc: Hlc, site: bytes) -> bytes:
    """Return the 32-byte sort key of an event's time. Its bytewise order is the total order of SSP/1 §5."""
    return _PAIR.pack(*hlc) + site


def rank_bytes(hlc: Hlc, site: bytes, event_id: bytes) -> Rank:
    """Return an event's rank, the sort key that decides which write wins (protocol §1)."""
    return _PAIR.pack(*hlc) + site + event_id


def split_clock(rank: Rank) -> tuple[int, int, bytes]:
    return _CLOCK.unpack_from(rank)


def hlc_of_rank(rank: Rank) -> Hlc:
    return Hlc(*_PAIR.unpack_from(rank))
