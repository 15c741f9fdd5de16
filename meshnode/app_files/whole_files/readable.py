"""Pick out the changes that a person would recognize, among an application's timestamps, counters and random ids.

Only the values count, never the name of a table or column. This decides what a conflict's card shows first, and
nothing else.
"""

import re
from collections.abc import Iterable
from enum import IntEnum
from itertools import pairwise
from typing import Final, NamedTuple

_VALUES: Final = 2  # shown for one row
_ADDRESS: Final = re.compile(r"[a-z][a-z0-9+]*://\S|(?:~|[A-Z]:)?[/\\]\S+[/\\]")  # the start of a URL or path
_STRUCTURED: Final = re.compile(r"\{.*\}|\[.*\]|<.*>")  # JSON or XML
_TOKEN: Final = re.compile(r"[^\W_]+")


class Rank(IntEnum):
    """How likely it is that a person has written or read a text."""

    NONE = 0
    WORD = 1  # in lower or upper case, as are an application's own keywords
    ADDRESS = 2
    PHRASE = 3  # several words, or a name


class Highlight(NamedTuple):
    rank: Rank
    text: str


def rank_of(text: str) -> Rank:
    text = " ".join(text.split())
    if _STRUCTURED.fullmatch(text) or not any(map(str.isalpha, text)) or re.search("[\0\ud800-\udfff]", text):
        return Rank.NONE
    if _ADDRESS.match(text):
        return Rank.ADDRESS
    if " " in text:
        return Rank.PHRASE
    tokens = _TOKEN.findall(text)
    if 2 * sum(len(each) for each in tokens if _is_word(each)) <= sum(map(len, tokens)):
        return Rank.NONE
    return Rank.WORD if text.isascii() and (text.islower() or text.isupper()) else Rank.PHRASE


def _is_word(token: str) -> bool:
    """Tell a word, even one like "iPhone", from a random id, which has digits or keeps changing its case."""
    humps = sum(first.islower() and second.isupper() for first, second in pairwise(token))
    return token.isalpha() and humps <= 1


def highlight(verb: str, cells: Iterable[tuple[str, str]]) -> Highlight | None:
    """Describe a row by its most readable cells, each given as its old and new text. Return None if it has none."""
    found = []
    for old, new in cells:
        old_rank, new_rank = rank_of(old), rank_of(new)
        text = f"{old} → {new or '(no text)'}" if old_rank and old != new else new
        found.append(Highlight(max(old_rank, new_rank), " ".join(text.split())))
    best = best_first(each for each in found if each.rank)[:_VALUES]
    best = [each for each in best if each.rank > Rank.WORD] or best
    return Highlight(best[0].rank, f"{verb}: {' · '.join(each.text for each in best)}") if best else None


def best_first(highlights: Iterable[Highlight]) -> list[Highlight]:
    """Sort by rank, and drop repetitions."""
    return sorted(dict.fromkeys(highlights), key=lambda each: -each.rank)
