"""Changeset marks: how the events of one transaction identify each other (protocol §4.6).

SSP/1 events take no extra field, so the mark is the logical part of the HLC. It therefore travels through any relay and
in bundles, and a node that does not know it sees an ordinary clock. From the highest bit down:

    slot (6)    keeps the clock rising when several changesets share a millisecond
    nonce (14)  tells the author's changesets apart
    check (10)  a hash of the author and nonce, because other sites inherit the counter when they observe it
    index (22)  the event's position in the changeset
    last (1)    set on the final event

That is 53 bits, which JSON readers keep exactly.
"""

import zlib
from functools import lru_cache
from typing import Final, NamedTuple

from meshnode.model.hlc import Hlc, Rank, split_clock

MAX_EVENTS: Final = 1 << 22
_STATE: Final = b"state"
_NONCES: Final = 1 << 14
_CHECK_BITS: Final = 10
_TAG_SHIFT: Final = 23
_SLOT_SHIFT: Final = 47
_SLOTS: Final = 1 << 6
_BELOW_SLOT: Final = (1 << _SLOT_SHIFT) - 1
TAG_MASK: Final = _BELOW_SLOT >> _TAG_SHIFT << _TAG_SHIFT  # the nonce and the check, which a changeset's events share


class Mark(NamedTuple):
    changeset: bytes  # unique among the changesets that are in transit
    place: int
    last: bool


def mark_of(site: bytes, hlc: Hlc) -> Mark | None:
    """Return the mark in an event's clock, or None if the event stands alone."""
    if not 0 < hlc.logical >> _SLOT_SHIFT < _SLOTS:  # slots start at 1; an ordinary counter has slot 0
        return None
    changeset = _changeset_id(site, (hlc.logical & _BELOW_SLOT) >> _TAG_SHIFT)
    return Mark(changeset, (hlc.logical >> 1) % MAX_EVENTS, bool(hlc.logical & 1)) if changeset else None


@lru_cache(maxsize=1024)  # the events of a changeset arrive together
def _changeset_id(site: bytes, tag: int) -> bytes | None:
    """Return the id for a mark's nonce and check fields, or None if they were inherited from another site."""
    return site + tag.to_bytes(3, "big") if tag == _tag(site, tag >> _CHECK_BITS) else None


def mark_of_rank(rank: Rank) -> Mark | None:
    physical, logical, site = split_clock(rank)
    return mark_of(site, Hlc(physical, logical))


def start_of(rank: Rank) -> Hlc:
    """Return a clock that is not above any event which this one's changeset has in the same millisecond."""
    physical, logical, _ = split_clock(rank)
    return Hlc(physical, logical >> _TAG_SHIFT << _TAG_SHIFT if mark_of_rank(rank) else logical)


def state_mark(sender: bytes) -> Mark:
    """Return the mark for all current rows in a peer's catch-up, so that files show them together (protocol §25)."""
    return Mark(sender + _STATE, 0, last=False)


def is_state(changeset: bytes) -> bool:
    """Return whether a changeset is that of a `state_mark`."""
    return changeset.endswith(_STATE)


class ChangesetClock:
    """Issues the rising clocks of one changeset, none of them below `start`."""

    def __init__(self, site: bytes, start: Hlc, nonce: int) -> None:
        self._tag = _tag(site, nonce % _NONCES)
        self._physical, self._slot = start.physical, (start.logical >> _SLOT_SHIFT) + 1
        if self._slot >= _SLOTS:  # this millisecond has no slot left
            self._physical, self._slot = start.physical + 1, 1
        self.issued = 0

    def next(self, at_ms: int, *, last: bool) -> Hlc:
        """Return the clock of the next event, which was written at `at_ms`."""
        if at_ms > self._physical:
            self._physical, self._slot = at_ms, 1
        logical = self._slot << _SLOT_SHIFT | self._tag << _TAG_SHIFT | self.issued << 1 | last
        self.issued += 1
        return Hlc(self._physical, logical)

    @property
    def end(self) -> Hlc:
        """The reading from which the node's clock continues, so that its next event does not carry this mark."""
        return Hlc(self._physical, self._slot << _SLOT_SHIFT | _BELOW_SLOT)


def without_mark(hlc: Hlc) -> Hlc:
    """Return a clock without its mark, for an event that is signed again outside its changeset.

    The counter shrinks to 16 bits, keeping the order of slots and of the first events in each.
    """
    slot = hlc.logical >> _SLOT_SHIFT
    if not 0 < slot < _SLOTS:  # the clock has no mark
        return hlc
    return Hlc(hlc.physical, slot << 10 | min(hlc.logical % (1 << _TAG_SHIFT), 1023))


def _tag(site: bytes, nonce: int) -> int:
    """Return the nonce and check fields of a mark as one number."""
    check = zlib.crc32(site + nonce.to_bytes(2, "big")) % ((1 << _CHECK_BITS) - 1) + 1  # never 0, as in plain clocks
    return nonce << _CHECK_BITS | check
