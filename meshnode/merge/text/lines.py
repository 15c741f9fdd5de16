"""Merge the content of each line, and check that it ends up under the parent that its author meant."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from meshnode.limits import MERGE_STEPS
from meshnode.merge.differences import Budget, UnmergeableError
from meshnode.merge.text.order import arrange
from meshnode.merge.text.outline import ORG, TITLE, TOP, Line, Outline, parents_of, render
from meshnode.merge.text.pairing import Side
from meshnode.merge.text.words import check_copies, letters_by_word, merge_words

_LINE_STEPS: Final = 10


def merge_text(ancestor: str, edit: str, winner: str, *, ignore_moves: bool = False) -> str:
    """Apply the changes from `ancestor` to `edit` to `winner`. Raises UnmergeableError.

    Pass `ignore_moves` if users have only added lines, so that any new order in the winner comes from a merge.
    """
    texts, budget = (ancestor, winner, edit), Budget(MERGE_STEPS)
    budget.spend(_LINE_STEPS * sum(text.count("\n") for text in texts))
    endings = [_ending(text) for text in texts]
    # All three texts must agree on what a heading is.
    is_org, titles = any(map(ORG.search, texts)), {each for text in texts for each in TITLE.findall(text)}
    normalized = (text.replace(ending or "\n", "\n") for text, ending in zip(texts, endings, strict=True))
    old, *new = (Outline(text, is_org, titles) for text in normalized)
    winning = Side(old, new[0], len(old.lines), budget)
    if ignore_moves:
        winning.ignore_moves()
    edited = Side(old, new[1], len(old.lines) + len(new[0].lines), budget)
    merged = _Merge(winning, edited, budget).text()
    if _changed(endings[0], *(each or endings[0] for each in endings[1:])) == "\r\n":
        return merged.replace("\r\n", "\n").replace("\n", "\r\n")
    return merged


def only_adds_lines(before: str, after: str) -> bool:
    """Return whether an edit keeps every line as it is, and in its order."""
    remaining = iter(after.splitlines())
    return all(line in remaining for line in before.splitlines())


def _ending(text: str) -> str | None:
    """Return a text's line ending, or None if it has one line. If they are mixed, each CR stays part of its line."""
    lines = text.count("\n")
    return None if not lines else "\r\n" if text.count("\r\n") == lines else "\n"


def _changed[T](old: T, winning: T, edited: T) -> T:
    """Return the version that has changed, or the winner's if both have."""
    return edited if winning == old else winning


def _agreed[T](old: T, winning: T, edited: T) -> T:
    """Return the version that has changed. Raises UnmergeableError if both have, in different ways."""
    if winning != edited and old not in (winning, edited):
        raise UnmergeableError("both changed the same line")
    return _changed(old, winning, edited)


def _ragged_rows(lines: Sequence[Line]) -> int:
    """Count the table rows that have another number of columns than the row above."""
    widths = (line.text.count("|") if line.text.startswith("|") else 0 for line in lines)
    return sum(above != below for above, below in pairwise(widths) if above and below)


class _Merge:
    def __init__(self, winner: Side, edit: Side, budget: Budget) -> None:
        self._old, self._sides, self._budget = winner.old, (winner, edit), budget
        self._both_ways = (winner, edit), (edit, winner)

    def text(self) -> str:
        self._check_deletes()
        ids, twins = arrange(*self._sides)
        lines = [self._line(each) for each in ids]
        parents = parents_of(lines)
        self._check_parents(ids, [TOP if at == TOP else ids[at] for at in parents], twins)
        self._check_additions(ids, lines, parents)
        outlines = (self._old, *(each.new for each in self._sides))
        check_copies(*([line.text for line in each] for each in (*(each.lines for each in outlines), lines)))
        if not ids:
            return ""
        gaps = [
            _changed(*("".join(each.gaps[:1]) for each in outlines)),
            *map(self._gap, ids, ids[1:], lines[1:], strict=False),
        ]
        body = "\n".join(gap + line for gap, line in zip(gaps, render(lines, parents), strict=True))
        return body + _changed(*(each.tail if each.lines else self._old.tail for each in outlines))

    def _check_deletes(self) -> None:
        """Refuse to delete a line that the other side has changed or moved, or may have."""
        for side, other in self._both_ways:
            texts = {line.text for line in other.new.lines}
            for line_id in (each for each in range(len(self._old.lines)) if each not in side.index):
                if line_id in other.index:
                    is_clear = not (other.has_changed(line_id) or line_id in other.moved)
                    is_clear = is_clear and not (line_id in other.doubtful or other.has_left_parent(line_id))
                else:
                    is_clear = line_id not in side.doubtful and texts.issuperset(side.successors(line_id))
                if not is_clear:
                    raise UnmergeableError("one deleted a line that the other changed or moved")

    def _line(self, line_id: int) -> Line:
        versions = [side.new.lines[side.index[line_id]] for side in self._sides if line_id in side.index]
        if line_id >= len(self._old.lines):
            return versions[0]
        old, (winning, edited) = self._old.lines[line_id], versions
        if winning.text != old.text != edited.text:
            lost = letters_by_word(old.text) - (letters_by_word(winning.text) | letters_by_word(edited.text))
            if lost and self._sides[0].gained_beside(line_id) & lost != self._sides[1].gained_beside(line_id) & lost:
                raise UnmergeableError("one moved text that the other moved or deleted")
        if winning == edited:
            return winning
        for side, other in self._both_ways:
            is_touched = other.has_changed(line_id) or other.may_have_moved(line_id)
            if is_touched and not side.is_certain(line_id, is_task=winning.is_task or edited.is_task):
                raise UnmergeableError("one changed or moved a line that the other may have replaced")
        if len({old.text, winning.text, edited.text}) == 3:
            text = merge_words(old.text, edited.text, winning.text, self._budget)
        else:
            text = _changed(old.text, winning.text, edited.text)
        return Line(
            _agreed(old.indent, winning.indent, edited.indent),
            _agreed(old.marker, winning.marker, edited.marker),
            _agreed(old.box, winning.box, edited.box),
            text,
            _changed(old.level, winning.level, edited.level),
        )

    def _check_additions(self, ids: Sequence[int], lines: Sequence[Line], parents: Sequence[int]) -> None:
        """Refuse a list that would get one item twice, and a table whose rows would have different columns."""
        items = {each: (at, line.text) for each, at, line in zip(ids, parents, lines, strict=True) if line.is_item}
        one, other = ({items[each] for each in items.keys() - side.index.keys()} for side in self._sides)
        if one & other:
            raise UnmergeableError("both added the same item in different places")
        if _ragged_rows(lines) > max(_ragged_rows(each.new.lines) for each in self._sides):
            raise UnmergeableError("one changed the columns of a table that the other added to")

    def _check_parents(self, ids: Sequence[int], parents: Sequence[int], twins: dict[int, int]) -> None:
        """Refuse a result in which a line is not under the parent that a side has given it, or else its former one."""
        found = dict(zip(ids, parents, strict=True))
        former = self._old.parents
        for side, other in self._both_ways:
            for line_id in side.ids:
                meant, actual = side.parent(line_id), found.get(twins.get(line_id, line_id))
                is_chosen = line_id >= len(former) or meant != former[line_id]
                if actual is None or not (is_chosen or other.parent(line_id) == meant):
                    continue  # the other side has deleted the line, or chosen its parent
                if twins.get(meant, meant) == actual:
                    is_right = not (is_chosen and TOP < meant < len(former)) or other.is_same_parent(meant)
                else:
                    is_right = other.has_replaced_parent(meant, actual)
                if not is_right:
                    raise UnmergeableError("a line would have ended up under another heading or item")

    def _gap(self, above: int, below: int, line: Line) -> str:
        """Return the gap between two lines: that of a side in which they are neighbors, or else one of their own."""
        known = [
            side.new.gaps[at] for side in self._sides if (at := side.index.get(below)) and side.ids[at - 1] == above
        ]
        if len(known) == 2 and below == above + 1:
            return _changed(self._old.gaps[below], *known)
        if known:
            return known[0]
        is_heading = line.depth < 0  # it stays apart from the line above
        return min((gap for gap in self._gaps_beside(above, below) if gap or not is_heading), key=len, default="")

    def _gaps_beside(self, above: int, below: int) -> Iterator[str]:
        """Yield the gap after one line and the gap before the other, unless the line is at an end of the text."""
        for line_id, step in (above, 1), (below, 0):
            places = [(each.new.gaps, each.index[line_id] + step) for each in self._sides if line_id in each.index]
            if gaps := [each[at] for each, at in places if 0 < at < len(each)]:
                yield max(gaps, key=len)
