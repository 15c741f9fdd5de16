"""Tell two changes of a number from one change that was made twice, and add them up (protocol §27.11).

If `desk` and `lap` each lower a stock from 10 to 9, they may have sold two items, or both corrected one mistake. Only a
person knows which. So concurrent writes of one number are a conflict if each side has a *change* that the other lacks.
That includes a number inside JSON.

A change is any write of the cell but these, which give the same result however many devices make them:

- an insert, unless it puts an amount in a *total*: a column that a trigger keeps;
- a decision or an undo, unless it writes a total, since the rows behind that may have changed too;
- a migration's result;
- a write-back.
"""

import re
from collections.abc import Callable, Container, Sequence
from decimal import Decimal, localcontext
from typing import Final, NamedTuple

from meshnode.merge.differences import UnmergeableError
from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.merge.json_text import changes_number
from meshnode.merge.rules import merged_value
from meshnode.model.ancestry import NOTHING, Ranges, reading_of
from meshnode.model.event import Cell
from meshnode.model.hlc import Rank
from meshnode.model.schema_records import MergeRule
from meshnode.util.decimals import EXACT

_DECIMAL: Final = re.compile(r"-?(0|[1-9][0-9]{0,27})(\.[0-9]{1,28})?")
_JSON_WITH_NUMBER: Final = re.compile(r"\s*(?=[{\[]).*?[:,\[]\s*-?[0-9]", re.DOTALL)


def is_number(value: object) -> bool:
    """Return whether a cell has a number. A `Decimal` field, or a number in a TEXT column, is stored as its digits."""
    return type(value) in (int, float) or (type(value) is str and _DECIMAL.fullmatch(value) is not None)


def may_count(value: object) -> bool:
    """Return whether a cell has a number, or JSON that may contain one."""
    return is_number(value) or (type(value) is str and _JSON_WITH_NUMBER.match(value) is not None)


def is_flag_value(value: object) -> bool:
    return value is None or value in (0, 1, "0", "1")


class CountedColumn(NamedTuple):
    name: str
    is_total: bool
    default: Cell  # what the cell shows until it is written


class CountedCell:
    """The logged writes of one cell. `followers` are the row's writes that name another device's earlier one."""

    def __init__(
        self, row: RowHeads, column: CountedColumn, followers: Container[Rank], is_migrated: Callable[[Rank], bool]
    ) -> None:
        self.name, self.is_total, self._default = column
        self._row = row
        self._followers = followers
        self._is_migrated = is_migrated
        self._writes = [each for each in row.history(column.name) if each.is_logged]  # latest first

    def are_separate(self, one: Write, other: Write) -> bool:
        """Return whether both writes have changed the number, each without the other's change."""
        ours, theirs = one.included(self.name), other.included(self.name)
        if not (self._has_change(ours, theirs) and self._has_change(theirs, ours)):
            return False
        if self._has_conversion(ours, theirs) != self._has_conversion(theirs, ours):
            return False  # the units may differ; the other side's migration makes that a conflict
        start, value = self._start(ours, theirs), one.cells[self.name]
        if isinstance(value, str) and not is_number(value):
            return changes_number(start if isinstance(start, str) else "{}", value)
        is_unchanged = start == value == other.cells[self.name]
        return self.is_total or not is_unchanged  # the rows behind a total may have changed all the same

    def may_be_flag(self) -> bool:
        """Return whether no trigger keeps the cell, and it has had only 0, 1 and null."""
        return not self.is_total and all(is_flag_value(each.cells.get(self.name)) for each in self._writes)

    def total(self, heads: Sequence[Write]) -> Cell:
        """Return the number that has the changes of all these heads, or None if it cannot be known."""
        first, *others = heads
        total, counted = first.cells[self.name], first.included(self.name)
        for head in others:
            included = head.included(self.name)
            if not (self._has_change(included, counted) and self._has_change(counted, included)):
                return None
            if self._has_conversion(included, counted) or self._has_conversion(counted, included):
                return None  # the numbers may have different units
            total = _add_difference(total, self._start(included, counted), head.cells[self.name])
            counted |= included
        return total

    def writes_apart(self, head: Write, other: Write) -> list[Write]:
        """Return the writes that one head includes and the other does not."""
        return self._only_in(head.included(self.name), other.included(self.name))

    def share_value(self, one: Write, other: Write) -> bool:
        """Return whether both writes include an earlier one."""
        return one.included(self.name).overlaps(other.included(self.name))

    def _start(self, ours: Ranges, theirs: Ranges) -> Cell:
        """Return the value from which both sides started, or None if there is no single one in the log."""
        in_both = [each for each in self._writes if each.rank in ours and each.rank in theirs]
        shared = in_both[0] if in_both else None
        if ours.last_shared(theirs) > (reading_of(shared.rank) if shared else 0):
            return None  # compaction has dropped it
        if shared is None or shared.kind is Kind.DELETE:
            return self._start_apart(ours, theirs)
        others = (each for each in RowHeads(in_both).heads(self.name) if each is not shared)
        if self.name not in shared.cells or not all(each.adds_nothing_to(shared, self.name) for each in others):
            return None  # each side has decided an earlier conflict for itself
        return shared.cells[self.name] or 0

    def _start_apart(self, ours: Ranges, theirs: Ranges) -> Cell:
        """Return the value from which two sides started that share none, or None if they began differently."""
        for side, other in ((ours, theirs), (theirs, ours)):
            if self._is_folded(side, other):
                return self._first_value(other, side)
        first = self._first_value(ours, theirs)
        return first if first == self._first_value(theirs, ours) else None

    def _is_folded(self, side: Ranges, other: Ranges) -> bool:
        """Return whether a side is only an equal value from another copy of the other side's starter row."""
        own, theirs = self._only_in(side, other), self._only_in(other, side)
        if len(own) != 1 or not theirs or not self._is_migrated(theirs[-1].rank):
            return False
        return self._is_change(own[0], other) and any(own[0].agrees_with(each, self.name) for each in theirs)

    def _first_value(self, side: Ranges, other: Ranges) -> Cell:
        """Return what a side's cell had before its changes, or None if unknown. It shares no value with the other."""
        values = [each for each in self._only_in(side, other) if self.name in each.cells]
        if not values:
            return None
        first = values[-1]
        if not self._is_change(first, other):
            return first.cells[self.name] or 0
        was_unwritten = self.name not in self._row.writes[-1].cells
        has_equal = any(first.agrees_with(each, self.name) for each in self._only_in(other, side))
        is_from_merged_row = first.kind is Kind.ANNOTATION and has_equal
        if was_unwritten or is_from_merged_row or self._is_insert(first, other):
            return self._default or 0
        return None  # it may have started from a value that its ancestry does not name, as in a restored file

    def _only_in(self, side: Ranges, other: Ranges) -> list[Write]:
        return [each for each in self._writes if each.rank in side and each.rank not in other]

    def _has_change(self, side: Ranges, other: Ranges) -> bool:
        return any(self._is_change(each, other) for each in self._only_in(side, other))

    def _has_conversion(self, side: Ranges, other: Ranges) -> bool:
        """Return whether a migration that only this side includes has rewritten the cell."""
        migrated = (each for each in self._only_in(side, other) if self._is_migrated(each.rank))
        return any(not self._is_insert(each, NOTHING) for each in migrated)

    def _is_change(self, write: Write, other: Ranges) -> bool:
        """Return whether a write is a change. `other` has the writes of the side that lacks it."""
        claim = write.claim(self.name)
        if claim is None or self.name not in write.cells or claim.is_write_back or self._is_migrated(write.rank):
            return False
        if write.kind is Kind.ANNOTATION:  # a lost value, or else a decision to keep a write that it includes
            seen = (each for each in self._writes if each is not write and each.rank in write.included(self.name))
            return not any(each.agrees_with(write, self.name) for each in seen)
        if claim.is_deliberate:
            return self.is_total
        if not self._is_insert(write, other):
            return True
        first = self._writes[-1]
        if self._is_migrated(first.rank) and self.name in first.cells and not first.agrees_with(write, self.name):
            return True  # an edited copy of a starter row, which a device has brought from another mesh
        return self.is_total and write.cells[self.name] not in (None, 0, self._default)

    def _is_insert(self, write: Write, other: Ranges) -> bool:
        """Return whether a write's author had no row, as far as the log and the other side's ancestry tell."""
        included = write.included(self.name)
        earlier = (each for each in self._row.writes if each.rank < write.rank and each.kind is not Kind.ANNOTATION)
        previous = next((each for each in earlier if each.site == write.site or each.rank in included), None)
        # The other side may include a write by this author that compaction has dropped.
        if (reading_of(previous.rank) if previous else 0) < other.last_of(write.site) < reading_of(write.rank):
            return False
        return previous.kind is Kind.DELETE if previous else write.rank not in self._followers


def _add_difference(total: Cell, before: Cell, after: Cell) -> Cell:
    """Return `total + after - before`, or None unless all are numbers and the result can be stored."""
    numbers = (total, before, after)
    if not all(map(is_number, numbers)):
        return None
    if str in map(type, numbers):
        with localcontext(EXACT):
            return f"{Decimal(str(total)) + Decimal(str(after)) - Decimal(str(before)):f}"
    try:
        return merged_value(MergeRule.SUM, before, after, total)
    except UnmergeableError:
        return None
