"""A fixed fan-out tree of digests over the prefixes of a set's items (protocol §15). Pure.

A range's total is the count and XOR of its items. Items are keyed hashes, so different ranges collide with probability
2^-128. Memory is constant: one total for each of the 2^16 leaves and their ancestors.
"""

import struct
from array import array
from collections.abc import Sequence
from functools import reduce
from operator import xor
from typing import Final

from meshnode.wire.comparison import ITEM_BYTES, Range, Total

DEPTH: Final = 4
FANOUT: Final = 16
LEAVES: Final = FANOUT**DEPTH
_BITS: Final = 4
_TOTAL: Final = struct.Struct(f">Q{ITEM_BYTES}s")
TOTAL_BYTES: Final = _TOTAL.size
CHILDREN_BYTES: Final = FANOUT * TOTAL_BYTES


class RangeTree:
    """An immutable tree, built from the sums and counts of its leaves."""

    __slots__ = ("_counts", "_sums")

    def __init__(self, sums: Sequence[int], counts: Sequence[int]) -> None:
        sum_levels, count_levels = [list(sums)], [array("Q", counts)]  # from the leaves up
        while len(sum_levels[-1]) > 1:
            child_sums, child_counts = sum_levels[-1], count_levels[-1]
            starts = range(0, len(child_sums), FANOUT)
            sum_levels.append([reduce(xor, child_sums[at : at + FANOUT]) for at in starts])
            count_levels.append(array("Q", [sum(child_counts[at : at + FANOUT]) for at in starts]))
        # Indexed by depth, so the root comes first. The sums are packed to save memory.
        self._sums = [b"".join(each.to_bytes(ITEM_BYTES, "big") for each in level) for level in reversed(sum_levels)]
        self._counts = count_levels[::-1]

    @classmethod
    def empty(cls) -> RangeTree:
        """Return the tree of the empty set, without computing any sums."""
        tree = cls.__new__(cls)
        sizes = [FANOUT**depth for depth in range(DEPTH + 1)]
        tree._sums = [bytes(ITEM_BYTES * size) for size in sizes]
        tree._counts = [array("Q", bytes(8 * size)) for size in sizes]
        return tree

    def total(self, wanted: Range) -> Total:
        at = wanted.prefix * ITEM_BYTES
        return Total(self._counts[wanted.depth][wanted.prefix], self._sums[wanted.depth][at : at + ITEM_BYTES])

    def children(self, wanted: Range) -> bytes:
        return b"".join(pack_total(self.total(each)) for each in subranges(wanted))


def leaf_of(item: bytes) -> int:
    return int.from_bytes(item[:2], "big")


def subranges(wanted: Range) -> list[Range]:
    first = wanted.prefix * FANOUT
    return [Range(wanted.set, wanted.depth + 1, first + each) for each in range(FANOUT)]


def leaves_of(wanted: Range) -> range:
    shift = _BITS * (DEPTH - wanted.depth)
    return range(wanted.prefix << shift, (wanted.prefix + 1) << shift)


def pack_total(total: Total) -> bytes:
    return _TOTAL.pack(*total)


def unpack_totals(packed: bytes) -> list[Total]:
    return [Total(*each) for each in _TOTAL.iter_unpack(packed)]
