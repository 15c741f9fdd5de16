"""Take edits out of a value that has a merge rule, and keep all others (protocol §27.6).

An undo, a retirement and a decision all do this. Their result is written as an inverse: an edit of the current value
that names the writes which it undoes. It merges with concurrent edits like any other, and an edit that is undone
already is not undone again.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from meshnode.merge.differences import UnmergeableError
from meshnode.merge.edits import NOT_IN_LOG, CellHistory, ValueEdit
from meshnode.merge.heads import Write
from meshnode.model.ancestry import NOTHING, PREVIOUS_WRITE, Ranges, Reading, reading_of
from meshnode.model.event import Cell
from meshnode.model.hlc import CLOCK_BYTES

_SET_SINCE: Final = "the value was set rather than edited, for example by an insert or a data migration"


class Inverse(NamedTuple):
    value: Cell
    undoes: Ranges


class InvertibleCell(CellHistory):
    def without(self, winner: Write, is_unwanted: Callable[[bytes], bool], since: Reading) -> Inverse:
        """Return the winner's value without the unwanted writes. Raises UnmergeableError.

        `is_unwanted` is given a write's clock, and holds for none before `since`. Earlier writes are needed only as the
        parents of later ones.
        """
        linked, unwanted, kept = self._separate(winner, is_unwanted, since)
        twins = (twin for each in unwanted for twin in self._twins(each, winner.included(self.column)))
        undoes = self.ranges_of([*unwanted, *twins])
        # Usually some write has just the edits that stay, and nothing has to be merged.
        clean = next((each for each in linked if not each.included(self.column).overlaps(undoes)), None)
        if clean is not None and all(map(clean.included(self.column).__contains__, kept)):
            return Inverse(self.load(clean.cells[self.column]), undoes)
        if any(map(self.is_root, unwanted)):
            raise UnmergeableError(_SET_SINCE)
        backwards = (ValueEdit(each.after, each.before, null_is_empty=True) for each in reversed(self.joined(unwanted)))
        return Inverse(self.apply(backwards, winner.cells[self.column]), undoes)

    def _separate(
        self, winner: Write, is_unwanted: Callable[[bytes], bool], since: Reading
    ) -> tuple[list[Write], list[Write], list[bytes]]:
        """Return the writes that led to the winner's value, the unwanted edits in it, and the clocks of the others.

        Only parent links tell what is in a value: the winner also includes the edits that a user has rejected.
        """
        column, included = self.column, winner.included(self.column)
        unwanted: list[Write] = []
        kept: list[bytes] = []
        linked, undone = {winner.rank[:CLOCK_BYTES]}, NOTHING
        ends = []  # the roots, behind which no link leads
        for clock, write in self.writes.items():  # latest first, so an inverse comes before what it undoes
            if clock not in linked:
                continue
            links = self.links(write) or []
            twins = [write, *self._twins(write, included)]
            if reading_of(clock) < since:
                kept += write.latest_edits(column)
                links = []
            elif write.is_write_back(column):
                pass
            elif any(each.rank in undone for each in twins) or any(each in unwanted for each in twins[1:]):
                links = links[:1]
            elif any(is_unwanted(each.rank[:CLOCK_BYTES]) for each in twins):
                unwanted.append(write)
                links = links[:1]  # undoing a decision also removes the edits that it took from its other parents
            else:
                kept.append(clock)
                undone |= write.undoes(column) or NOTHING
            if self.is_root(write):
                ends.append(clock)
            else:
                linked.update(links)
        gaps = linked - self.writes.keys()
        if any(reading_of(clock) >= since and clock not in undone for clock in gaps):
            raise UnmergeableError(NOT_IN_LOG)
        # An unwanted edit behind a root or a gap may or may not be in the value.
        end = max([*ends, *gaps], default=b"")
        for clock, write in self.writes.items():
            is_hidden = clock < end and clock not in linked and clock in included and clock not in undone
            if is_hidden and is_unwanted(clock) and not (self.is_root(write) or write.is_write_back(column)):
                raise UnmergeableError(_SET_SINCE if end in ends else NOT_IN_LOG)
        kept += (clock for clock in gaps if clock not in undone)
        return [write for clock, write in self.writes.items() if clock in linked], unwanted, kept

    def _twins(self, write: Write, included: Ranges) -> list[Write]:
        others = self.inverses if write.undoes(self.column) is not None else ()
        return [each for each in others if each.rank in included and self.are_twins(write, each)]

    def preferring(self, chosen: Write, sides: Sequence[Write], winner: Write) -> Inverse:
        """Return the value in which one side of a conflict prevails. Raises UnmergeableError.

        `sides` are oldest first. The others lose the edits that overlap the chosen one. Any later edits must fit.
        """
        column = self.column
        start = winner if chosen.rank in winner.included(column) else chosen
        value, merged, rejected = self.load(start.cells[column]), start.included(column), list[Write]()
        for side in sides:
            writes = sorted(self.unmerged_writes(side, merged)[0], key=lambda each: each.rank)
            result, misfits = self._with_fitting(value, writes)
            # If all edits fit, the conflict is about their result, as when a sum breaks a constraint.
            value, rejected = (result, rejected + misfits) if misfits else (value, rejected + writes)
            merged |= side.included(column)
        shown = [each for each in sides if each.rank in winner.included(column)]
        if shown and winner.rank not in merged:
            value = self.apply([ValueEdit(shown[-1].cells[column], winner.cells[column])], value)
        return Inverse(value, self.ranges_of(rejected))

    def _with_fitting(self, value: Cell, writes: Sequence[Write]) -> tuple[Cell, list[Write]]:
        """Apply the writes that are edits and fit, one by one. Return the result, and the other writes."""
        misfits = []
        for write in writes:
            try:
                if self.is_root(write):
                    raise UnmergeableError(_SET_SINCE)
                value = self.apply(self.joined([write]), value)
            except UnmergeableError:
                misfits.append(write)
        return value, misfits

    def written_default(self) -> Write | None:
        """Return the cell's first write if it only states the default from which its author's edit started."""
        if not self.writes or self.links(first := next(reversed(self.writes.values()))) is not None:
            return None
        later = (each for each in reversed(self.writes.values()) if each.site == first.site and each is not first)
        claim = next((each.claim(self.column) for each in later), None)
        return first if claim and claim.parents == (PREVIOUS_WRITE,) else None

    def ranges_of(self, writes: Collection[Write]) -> Ranges:
        """Return ranges that hold these writes, and no other edit of the cell."""
        wanted, ranges = set(writes), NOTHING
        starts: dict[bytes, Reading] = {}  # of each author's current range
        for write in reversed(self.writes.values()):
            if write in wanted:
                ranges |= Ranges.up_to(write.rank, starts.setdefault(write.site, reading_of(write.rank) - 1))
            elif not write.is_write_back(self.column):
                starts.pop(write.site, None)
        return ranges
