"""Split a text into lines with their markers and parents, and put it together again."""

import re
from collections.abc import Container, Iterator, Sequence
from typing import Final

import msgspec

TOP: Final = -1  # the parent of a line that is under no other, and the id of the text's start

_MARKER: Final = r"(?:[-*+•]|\*+(?= )|\d{1,4}[.)]|#{1,6})(?:\s+|$)|・\s*"
_BOX: Final = r"(?:\[[ xX]\]|TODO|DONE)(?:\s+|$)|[☐☑☒□■]\s*"
_LINE: Final = re.compile(rf"(\s*)({_MARKER})?({_BOX})?(.*)", re.DOTALL)
ORG: Final = re.compile(r"^(?:\*\*+ \w|\* (?:TODO|DONE) |#\+\w|(?:SCHEDULED|DEADLINE): <)", re.MULTILINE)
"""Found only in Org files, where stars make a heading and not a bullet."""
TITLE: Final = re.compile(r"\n\r?\n(\w[^\r\n]{0,23})(?=\r?\n\w)")  # a short line that begins a block of plain ones
_TASK: Final = re.compile(r"^x |^\([A-Z]\) |~~|[✓✔✅]")  # as in todo.txt, struck out, or with a check mark
_LABEL: Final = re.compile(r"(?:.{1,24}[:\uff1a]|[\[【].{1,24}[]】]|\*\*.{1,24}\*\*)\s*")
"""A plain line that acts as a heading, such as `Monday:`."""
# Markdown's headings have the levels 1 to 6. Org's rank below them, labels below those, and all other lines last.
_STAR_LEVEL: Final = 10
_LABEL_LEVEL: Final = 500
_BODY_LEVEL: Final = 1000
_NUMBER: Final = re.compile(r"^(?:\d+|\0)")
_ORDINAL: Final = "\0"  # stands for a number that only counts the items of its list


class Line(msgspec.Struct, frozen=True, gc=False):
    """A line that is not blank."""

    indent: str
    marker: str  # a bullet, a number or a heading's signs, with the space after it
    box: str  # a checkbox
    text: str
    level: int  # of a heading or a label, or else 0

    @property
    def is_item(self) -> bool:
        return bool(self.box or self.marker) and not (self.level or self.marker.startswith("#"))

    @property
    def is_task(self) -> bool:
        return bool(self.marker or self.box or self.level or _TASK.search(self.text))

    @property
    def depth(self) -> int:
        """Headings are above all other lines, and a plain line is above the items that follow it."""
        return self.level - _BODY_LEVEL if self.level else 2 * len(self.indent.expandtabs(4)) + self.is_item

    def with_number(self, number: str) -> Line:
        return Line(self.indent, _NUMBER.sub(number, self.marker), self.box, self.text, self.level)

    def says_the_same(self, other: Line) -> bool:
        """Return whether two lines differ at most in their numbers, which an editor changes by itself."""
        return self == other or self.with_number("0") == other.with_number("0")


class Outline:
    def __init__(self, text: str, is_org: bool, titles: Container[str]) -> None:
        self.lines: list[Line] = []
        self.gaps: list[str] = []  # before each line
        blank = list[str]()
        for each in text.split("\n"):
            if each.strip() and (parts := _LINE.match(each)):
                indent, marker, box, words = parts.groups("")
                is_label = words == each and (words in titles or _LABEL.fullmatch(words))
                stars = marker.count("*") if is_org else 0
                level = _LABEL_LEVEL if is_label else marker.count("#") or _STAR_LEVEL * stars
                self.lines.append(Line(indent, marker, box, words, 0 if indent else level))
                self.gaps.append("".join(f"{line}\n" for line in blank) if blank else "")
                blank.clear()
            else:
                blank.append(each)
        self.tail = "".join(f"\n{line}" for line in blank) if self.lines else ""
        self.parents = parents_of(self.lines)
        for at, ordinal in _ordinals(self.lines, self.parents):
            if self.lines[at] == self.lines[at].with_number(ordinal):
                self.lines[at] = self.lines[at].with_number(_ORDINAL)


def parents_of(lines: Sequence[Line]) -> list[int]:
    """Return the index of each line's parent."""
    parents, above = [], list[tuple[int, int]]()
    for at, line in enumerate(lines):
        depth = line.depth
        while above and above[-1][1] >= depth:
            above.pop()
        parents.append(above[-1][0] if above else TOP)
        above.append((at, depth))
    return parents


def render(lines: Sequence[Line], parents: Sequence[int]) -> list[str]:
    """Return the text of each line, with the lists numbered afresh."""
    texts = [each.indent + each.marker + each.box + each.text for each in lines]
    for at, ordinal in _ordinals(lines, parents):
        if lines[at].marker.startswith(_ORDINAL):
            texts[at] = texts[at].replace(_ORDINAL, ordinal, 1)
    return texts


def _ordinals(lines: Sequence[Line], parents: Sequence[int]) -> Iterator[tuple[int, str]]:
    """Yield the index of each numbered line, and its place in its list."""
    counts = dict[int, int]()
    for at, (line, parent) in enumerate(zip(lines, parents, strict=True)):
        counts[parent] = counts.get(parent, 0) + 1 if line.marker and _NUMBER.match(line.marker) else 0
        if counts[parent]:
            yield at, str(counts[parent])
