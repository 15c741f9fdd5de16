"""Merge two edits of one line, word by word."""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from meshnode.merge.differences import Budget, Hunk, UnmergeableError, hunks

# Thai, Lao, Myanmar, Khmer, Japanese and Chinese have no spaces between words, so each character counts as one.
_UNSPACED: Final = "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3001-\u30ff\u3400-\u9fff\uff01\uff0c\uff1a\uff1b\uff1f"
# These are compiled on first use, because their wide ranges would slow down every start.
_CHARACTER: Final = f"[{_UNSPACED}]"
# Punctuation stays with its word, so that 1.50 or a URL is never mixed.
_WORD: Final = rf"(?s)[^\s{_UNSPACED}]+|."
_LETTERS: Final = rf"[^\W{_UNSPACED}]+|\w"


def merge_words(ancestor: str, edit: str, winner: str, budget: Budget) -> str:
    """Apply both sides' changes to a line. Raises UnmergeableError if they differ where they overlap or touch."""
    budget.spend(len(ancestor) + len(edit) + len(winner))
    old, *sides = map(re.compile(_WORD).findall, (ancestor, edit, winner))
    edited, winning = ([_widened(old, hunk) for hunk in hunks(old, side, budget)] for side in sides)
    budget.spend(len(edited) * len(winning))
    for side in edited, winning:
        if 2 * sum(_count_letters("".join(old[each.start : each.end])) for each in side) > _count_letters(ancestor):
            raise UnmergeableError("one rewrote a line that the other changed")
    own = [hunk for hunk in edited if hunk not in winning]
    if ancestor.startswith("|"):  # a formatter pads the cells of a table, which gives way to an edit
        own = [one for one in own if not (_is_padding(old, one) and _touches(one, winning))]
        winning = [one for one in winning if not (_is_padding(old, one) and _touches(one, own))]
    if any(_touches(one, winning) for one in own):
        raise UnmergeableError("both changed the same words")
    merged, at = [], 0
    for hunk in sorted(own + winning, key=lambda each: (each.start, each.end)):
        merged += old[at : hunk.start] + hunk.new
        at = hunk.end
    merged += old[at:]
    check_copies(old, *sides, merged)
    return "".join(merged)


def _touches(hunk: Hunk, others: Sequence[Hunk]) -> bool:
    return any(hunk.low <= other.high and other.low <= hunk.high for other in others)


def _is_padding(old: list[str], hunk: Hunk) -> bool:
    return "".join(old[hunk.start : hunk.end] + hunk.new).isspace()


def _widened(old: list[str], hunk: Hunk) -> Hunk:
    """Extend a change among unspaced characters, whose neighbors may belong to the same word or number."""
    is_unspaced = any(map(re.compile(_CHARACTER).match, old[max(hunk.low - 1, 0) : hunk.high + 1]))
    return hunk._replace(low=max(hunk.low - 1, 0), high=hunk.high + 1) if is_unspaced else hunk


def _count_letters(text: str) -> int:
    return sum(map(str.isalnum, text))


def letters_by_word(text: str) -> Counter[str]:
    """Return how many of a text's letters each word accounts for."""
    words = Counter(re.findall(_LETTERS, text.casefold()))
    return Counter({word: len(word) * count for word, count in words.items()})


def check_copies(*versions: Sequence[str]) -> None:
    """Give up if a line or word was doubled or brought back, as when both sides have moved it."""
    old, edited, winning, merged = map(Counter, versions)
    for item, count in old.items():
        one, other = edited[item], winning[item]
        # Expect both sides' additions and removals of this item, or just one side's if they removed the same copies.
        if merged[item] > max(one + other - count, min(one, other)) and item.strip():
            raise UnmergeableError("one moved text that the other moved or deleted")
