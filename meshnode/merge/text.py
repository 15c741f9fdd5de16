"""Three-way merge of text, by line and then by word.

Each side is compared with the ancestor, and changes that overlap or touch form a *region*. A region that one side has
changed, or both alike, takes that change. In any other, both sides' lines are kept if they do not overlap. If they do,
and neither side has changed the number of lines, each line is merged in the same way by word.

No person reviews the result. A wrong merge would go unnoticed, whereas a conflict keeps both texts, so every doubtful
case raises UnmergeableError.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from meshnode.limits import MERGE_STEPS
from meshnode.merge.differences import Budget, Hunk, UnmergeableError, hunks

_LINE: Final = re.compile(r"[^\n]*\n")
_WORD: Final = re.compile(r"\S+|\s")  # punctuation stays with its word, so that 1.50 or a URL is never mixed


class _Region(msgspec.Struct):
    """A range of the ancestor, with the winner's and the edit's changes that overlap or touch in it."""

    low: int
    high: int
    sides: tuple[list[Hunk], list[Hunk]]


def merge_text(ancestor: str, edit: str, winner: str) -> str:
    """Apply the changes from `ancestor` to `edit` to `winner`. Raises UnmergeableError."""
    texts, budget = (ancestor, edit, winner), Budget(MERGE_STEPS)
    budget.spend(2 * sum(text.count("\n") for text in texts))
    # With a terminator, appending a line does not count as changing the last one.
    ending = "\r\n" if any("\r\n" in text for text in texts) else "\n"
    old, edited, winning = (_LINE.findall(text + ending) if text else [] for text in texts)
    merged = _merge(
        old, hunks(old, winning, budget), hunks(old, edited, budget), lambda region: _merge_lines(old, region, budget)
    )
    _check_moves(old, edited, winning, merged)
    if merged and not merged[-1].endswith(ending):  # mixed line endings displaced the added terminator
        raise UnmergeableError
    return "".join(merged).removesuffix(ending)


def _merge(
    old: list[str], winning: list[Hunk], edited: list[Hunk], combine: Callable[[_Region], list[str]]
) -> list[str]:
    """Apply the changes of both sides. `combine` decides the regions that they have changed differently.

    `old` is the ancestor's lines or words, and `winning` and `edited` are each side's changes to it.
    """
    merged, at = [], 0
    for region in _regions(winning, edited):
        versions = [_apply(old, region, side) for side in region.sides if side]
        merged += old[at : region.low]
        merged += versions[0] if versions[0] == versions[-1] else combine(region)
        at = region.high
    return merged + old[at:]


def _regions(*sides: list[Hunk]) -> Iterator[_Region]:
    """Group the two sides' changes into regions of those that overlap or touch."""
    region = None
    for hunk, side in sorted((hunk, side) for side, changes in enumerate(sides) for hunk in changes):
        if region is None or hunk.low > region.high:
            if region is not None:
                yield region
            region = _Region(hunk.low, hunk.high, ([], []))
        region.high = max(region.high, hunk.high)
        region.sides[side].append(hunk)
    if region is not None:
        yield region


def _apply(old: list[str], region: _Region, changes: list[Hunk]) -> list[str]:
    """Return the region's part of `old` with these changes applied."""
    result, at = [], region.low
    for hunk in sorted(changes, key=lambda each: (each.start, each.end)):
        result += old[at : hunk.start] + hunk.new
        at = hunk.end
    return result + old[at : region.high]


def _merge_lines(old: list[str], region: _Region, budget: Budget) -> list[str]:
    """Merge a region that both sides have changed: keep both changes, or else merge each line by word."""
    winning, edited = region.sides
    budget.spend(len(winning) * len(edited))
    # A hunk replaces `start:end`. Among repeated lines, it could have been made anywhere in `low:high`.
    overlaps = any(one.low < other.high and other.low < one.high for one in winning for other in edited)
    if (_inserts_at_one_place(region) or not overlaps) and not _adds_the_same(region):
        return _apply(old, region, winning + edited)
    if any(len(hunk.new) != hunk.end - hunk.start for hunk in winning + edited):
        raise UnmergeableError  # which line became which would be a guess
    versions = zip(
        old[region.low : region.high], _apply(old, region, edited), _apply(old, region, winning), strict=True
    )
    return [_merge_line(*lines, budget) for lines in versions]


def _merge_line(ancestor: str, edit: str, winner: str, budget: Budget) -> str:
    """Merge one line by word. Raises UnmergeableError if either side has replaced more than half of it."""
    if edit in (ancestor, winner):
        return winner
    if winner == ancestor:
        return edit
    budget.spend(len(ancestor) + len(edit) + len(winner))
    old = _WORD.findall(ancestor)
    winning, edited = (hunks(old, _WORD.findall(line), budget) for line in (winner, edit))
    for side in (winning, edited):
        replaced = sum(_letters("".join(old[hunk.start : hunk.end])) for hunk in side)
        if 2 * replaced > _letters(ancestor):
            raise UnmergeableError  # it is another line now, for which the other change was not meant
    return "".join(_merge(old, winning, edited, lambda region: _merge_words(old, region)))


def _merge_words(old: list[str], region: _Region) -> list[str]:
    """Keep both sides' words if they are different insertions at one place. Otherwise raise UnmergeableError."""
    winning, edited = region.sides
    if not _inserts_at_one_place(region) or _adds_the_same(region):
        raise UnmergeableError
    if not (winning[0].new[-1].isspace() or edited[0].new[0].isspace()):
        raise UnmergeableError  # two words would become one
    return _apply(old, region, winning + edited)


def _letters(text: str) -> int:
    return sum(map(str.isalnum, text))


def _inserts_at_one_place(region: _Region) -> bool:
    """Return whether every change is an insertion (`start == end`) at the same position."""
    return len({at for side in region.sides for hunk in side for at in (hunk.start, hunk.end)}) == 1


def _adds_the_same(region: _Region) -> bool:
    """Return whether keeping both sides would double a line or word."""
    winning, edited = ({item for hunk in side for item in hunk.new} for side in region.sides)
    return any(not item.isspace() for item in winning & edited)


def _check_moves(*versions: list[str]) -> None:
    """Give up if a line was doubled or brought back because one side moved it and the other moved or deleted it."""
    old, edited, winning, merged = map(Counter, versions)
    for line, count in old.items():
        one, other = edited[line], winning[line]
        # Expect both sides' additions and removals of this line, or just one side's if they removed the same copies.
        expected = max(one + other - count, min(one, other))
        if merged[line] > expected and not line.isspace():
            raise UnmergeableError
