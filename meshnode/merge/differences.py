"""Find how one sequence of lines or words was edited into another, at a bounded cost."""

from collections.abc import Iterator
from difflib import Match, SequenceMatcher
from itertools import accumulate
from typing import Final, NamedTuple

_CALL_STEPS: Final = 30  # the fixed cost of one search or hunk


class UnmergeableError(Exception):
    """Two edits cannot be merged. The message completes "The edits were not merged, because"."""


class Budget:
    """Counts steps instead of time, so that every device gives up on the same inputs."""

    def __init__(self, steps: int) -> None:
        self._left = steps

    def spend(self, steps: int) -> None:
        """Account for work before it is done. Raises UnmergeableError if it is too much."""
        self._left -= steps
        if self._left < 0:
            raise UnmergeableError("comparing them would take too long")


class Hunk(NamedTuple):
    """Replaces `old[start:end]` with `new`. Among repeated items, it may have happened anywhere in `low:high`."""

    low: int
    high: int
    start: int
    end: int
    new: list[str]


def hunks(old: list[str], new: list[str], budget: Budget) -> list[Hunk]:
    """Return the changes from `old` to `new`, in order: one for each differing stretch between unchanged items."""
    # `_trim` removes the common prefix and suffix, and returns the prefix's length with what is left.
    offset, before, after = _trim(old, new)
    changes = []
    old_start = new_start = 0
    for old_end, new_end in (*_unchanged_items(before, after, budget), (len(before), len(after))):
        if before[old_start:old_end] != after[new_start:new_end]:
            common, removed, added = _trim(before[old_start:old_end], after[new_start:new_end])
            at = offset + old_start + common
            changes.append(_hunk(old, at, at + len(removed), added, budget))
        old_start, new_start = old_end + 1, new_end + 1
    return changes


def _unchanged_items(old: list[str], new: list[str], budget: Budget) -> Iterator[tuple[int, int]]:
    """Yield both positions of each unchanged item. Blank ones are left out, since they would match anywhere."""
    budget.spend(_CALL_STEPS + 2 * (len(old) + len(new)))
    in_old, in_new = ([at for at, item in enumerate(side) if not item.isspace()] for side in (old, new))
    matcher = _Matcher([old[at] for at in in_old], [new[at] for at in in_new], budget)
    for old_start, new_start, size in matcher.get_matching_blocks():
        yield from zip(in_old[old_start : old_start + size], in_new[new_start : new_start + size], strict=True)


def _trim(old: list[str], new: list[str]) -> tuple[int, list[str], list[str]]:
    """Return the length of the common start, and both sequences without their common start and end."""
    head = _common_length(old, new)
    tail = _common_length(old[head:][::-1], new[head:][::-1])
    return head, old[head : len(old) - tail], new[head : len(new) - tail]


def _common_length(one: list[str], other: list[str]) -> int:
    differing = (at for at, (first, second) in enumerate(zip(one, other, strict=False)) if first != second)
    return next(differing, min(len(one), len(other)))


def _hunk(old: list[str], start: int, end: int, new: list[str], budget: Budget) -> Hunk:
    """Return the replacement of `old[start:end]`, with the range of all places where it could have been made.

    Deleting either line of "a a" gives the same text. The range covers both, so that whether two edits overlap does not
    depend on which one the diff happened to choose.
    """
    low, high = start, end
    if start == end or not new:  # only a pure insertion or deletion can slide along repeats of its items
        block = new or old[start:end]
        while low > 0 and old[low - 1] == block[(low - 1 - start) % len(block)]:
            low -= 1
        while high < len(old) and old[high] == block[(high - end) % len(block)]:
            high += 1
    budget.spend(_CALL_STEPS + high - low)
    return Hunk(low, high, start, end, new)


class _Matcher(SequenceMatcher[str]):
    """Pays for each search in advance, because difflib can take cubic time."""

    b2j: dict[str, list[int]]

    def __init__(self, old: list[str], new: list[str], budget: Budget) -> None:
        super().__init__(None, old, new)
        self._budget = budget
        self._costs = [0, *accumulate(1 + len(self.b2j.get(item, ())) for item in old)]

    def find_longest_match(self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None) -> Match:
        # `_costs[i]` is the cost of searching for the first i old items.
        self._budget.spend(_CALL_STEPS + self._costs[-1 if ahi is None else ahi] - self._costs[alo])
        return super().find_longest_match(alo, ahi, blo, bhi)
