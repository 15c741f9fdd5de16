"""Tell this site's events that the store signed from those that another copy of it did (protocol §27.7).

An event that a peer returns can be either, because the store may have removed it.
"""

import struct
from bisect import bisect_right
from typing import Final

from meshnode.model.hlc import ZERO, Hlc
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_RETURNED: Final = "own_returned"  # meta key: the log positions at which each range starts, and before which it ends
_REMOVED: Final = "own_removed"  # meta key: a clock
_POSITION: Final = struct.Struct(">Q")
_KEPT_RANGES: Final = 4_096


class ReturnedPositions:
    """The ranges of the log in which this site's events are another copy's, which a peer has returned."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        packed = meta.read(tx, _RETURNED)
        is_valid = isinstance(packed, bytes) and len(packed) % (2 * _POSITION.size) == 0
        self._bounds: list[int] = [each for (each,) in _POSITION.iter_unpack(packed)] if is_valid else []

    def __contains__(self, position: int) -> bool:
        # Bounds alternate between the start and the end of a range.
        return bisect_right(self._bounds, position) % 2 == 1

    def append(self, first: int, end: int) -> None:
        """Add the range `[first, end)`, which follows all others."""
        if self._bounds[-1:] == [first]:
            self._bounds[-1] = end
        else:
            self._bounds += first, end

    def save(self) -> None:
        """Store the latest ranges. Dropping older ones bounds the size of the stored value."""
        meta.write(self._tx, _RETURNED, b"".join(map(_POSITION.pack, self._bounds[-2 * _KEPT_RANGES :])))


def removed_up_to(tx: Tx) -> Hlc:
    """Return the clock above which none of this site's events has left the log."""
    return meta.read_hlc(tx, _REMOVED) or ZERO


def note_removed(tx: Tx, up_to: Hlc) -> None:
    """Record that this site's events up to a clock may have left the log."""
    meta.write_hlc(tx, _REMOVED, max(up_to, removed_up_to(tx)))


def forget_removed_above(tx: Tx, limit: Hlc) -> None:
    """Lower a bound that a wrong clock has put in the future, where it would cover every new write."""
    if removed_up_to(tx) > limit:
        meta.write_hlc(tx, _REMOVED, limit)
