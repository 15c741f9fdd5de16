"""Put the lines of both sides in order: first the shared ones, and then each run beside its neighbors."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from meshnode.merge.differences import UnmergeableError
from meshnode.merge.text.outline import TOP, Line
from meshnode.merge.text.pairing import Side

_END: Final = 1 << 62  # the id of the text's end


class _Run(NamedTuple):
    side: Side
    start: int  # indexes in that side
    end: int

    @property
    def ids(self) -> list[int]:
        return self.side.ids[self.start : self.end]

    @property
    def lines(self) -> list[Line]:
        return self.side.new.lines[self.start : self.end]

    @property
    def neighbors(self) -> tuple[int, int]:
        """The lines before and after it in its side. The other side may have deleted them."""
        ids = self.side.ids
        return ids[self.start - 1] if self.start else TOP, ids[self.end] if self.end < len(ids) else _END

    @property
    def gaps(self) -> list[str]:
        return self.side.new.gaps[self.start : self.end]


def arrange(winner: Side, edit: Side) -> tuple[list[int], dict[int, int]]:
    """Return the ids of the merged text's lines, and for each line that both sides added, the id that stands for it."""
    both_ways = (winner, edit), (edit, winner)
    shared = _merge_moves(*([each for each in one.ids if each in other.index] for one, other in both_ways))
    places = defaultdict[int, list[_Run]](list)  # by the number of shared lines before them
    for side, other in both_ways:
        for place, run in _Placer(side, other, shared).runs():
            places[place].append(run)
    ids, twins = list[int](), dict[int, int]()
    for place in range(len(shared) + 1):
        if place in places:
            ids += _merge_runs(places[place], winner, edit, twins)
        ids += shared[place : place + 1]
    return ids, twins


def _merge_moves(one: list[int], other: list[int]) -> list[int]:
    """Merge two orders of the same ids. Each stretch may have been reordered by one side, or by both alike."""
    old, merged, highest = sorted(one), list[int](), TOP
    for end, line_id in enumerate(old, 1):
        highest = max(highest, one[end - 1], other[end - 1])
        if highest == line_id:  # no line has crossed this point
            before, first, second = (each[len(merged) : end] for each in (old, one, other))
            if first not in (before, second) and second != before:
                raise UnmergeableError("both reordered the same lines")
            merged += second if first == before else first
    return merged


class _Placer:
    """Finds where one side's runs belong among the shared lines, which the other side may have moved."""

    def __init__(self, side: Side, other: Side, shared: list[int]) -> None:
        self._side, self._other, self._shared = side, other, shared
        self._own = [TOP, *(each for each in side.ids if each in other.index), _END]
        self._own_at = {line_id: at for at, line_id in enumerate(self._own)}
        self._merged_at = {line_id: at for at, line_id in enumerate([TOP, *shared, _END])}

    def runs(self) -> Iterator[tuple[int, _Run]]:
        at = passed = 0
        for is_added, group in groupby(self._side.ids, lambda each: each >= len(self._side.old.lines)):
            ids = list(group)
            if is_added:
                run = _Run(self._side, at, at + len(ids))
                yield self._place(run, self._own[passed], self._own[passed + 1]), run
            at, passed = at + len(ids), passed + sum(each in self._other.index for each in ids)

    def _place(self, run: _Run, previous: int, following: int) -> int:
        """Return the place of a run that its side has between these shared lines."""
        low, high, other = self._merged_at[previous], self._merged_at[following], self._other
        if high == low + 1 or self._stays_with_parent(run, previous, following):
            return low
        if previous not in other.moved and following not in other.moved:
            if low > high:  # two merges have put its neighbors in opposite orders
                return low
            # Lines were moved to the same place. Each stays on its side of the run, unless it splits a paragraph.
            between = self._shared[low : high - 1]
            is_paragraph = all(self._side.new.gaps[max(run.start, 1) : run.end + 1])
            if is_paragraph or not any(other.new.gaps[other.index[each]] for each in between):
                return low + next(
                    (at for at, each in enumerate(between) if self._own_at[each] > self._own_at[previous]), len(between)
                )
        raise UnmergeableError("one added lines where the other reordered them")

    def _stays_with_parent(self, run: _Run, previous: int, following: int) -> bool:
        """Return whether a run begins or ends its parent's lines, which are together as they were."""
        side = self._side
        parent = side.parent(run.ids[0])
        if parent == TOP or parent not in self._own_at:
            return False
        depth = side.new.lines[side.index[parent]].depth
        if min(each.depth for each in run.lines) <= depth:
            return False
        is_last = following == _END or side.new.lines[side.index[following]].depth <= depth
        start = self._merged_at[parent] - 1
        block = self._own[self._own_at[parent] : self._own_at[previous] + 1]
        return (is_last or previous == parent) and self._shared[start : start + len(block)] == block


def _merge_runs(runs: Sequence[_Run], winner: Side, edit: Side, twins: dict[int, int]) -> list[int]:
    """Order the runs of one place. Lines that both sides added count once, and are recorded in `twins`."""
    for run in runs:
        other = edit if run.side is winner else winner
        is_in_deleted = all(each not in (TOP, _END) and each not in other.index for each in run.neighbors)
        if is_in_deleted and not (run.lines[0].is_item and all(each.side is run.side for each in runs)):
            raise UnmergeableError("one added lines in a passage that the other deleted")
    fewer, more = sorted(
        (
            [pair for run in runs if run.side is side for pair in zip(run.ids, run.lines, strict=True)]
            for side in (edit, winner)
        ),
        key=len,
    )
    # Equal lines are unrelated if each is under a parent that its side has added, such as two new weekdays.
    outer = {each for run in runs for each in run.ids if run.side.parent(each) < len(winner.old.lines)}
    common = {line.text for _, line in fewer} & {line.text for _, line in more}
    if not fewer or any(each in outer and line.text in common for each, line in fewer + more):
        remaining = iter(more)
        for line_id, line in fewer:
            twin = next((each for each, same in remaining if same.says_the_same(line)), None)
            if twin is None:
                raise UnmergeableError("both added the same line among different ones")
            twins[line_id] = twin
        return [line_id for line_id, _ in more]
    # A run that belongs to the line above comes first: the deeper one, or else the one without a gap.
    ordered = sorted(runs, key=lambda run: (run.neighbors, -run.lines[0].depth, bool(run.gaps[0]), any(run.gaps)))
    return [line_id for run in ordered for line_id in run.ids]
