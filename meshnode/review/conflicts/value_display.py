"""Format a conflict's values, and mark where two texts or JSON documents differ."""

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from meshnode.api.views.conflicts import CardField, TextPart
from meshnode.merge.differences import Budget, UnmergeableError, hunks
from meshnode.model.blobs import Attachment, LargeValue
from meshnode.model.formatting import pluralize

CHARACTERS: Final = 4000  # shown per value
_BRIEF: Final = 32  # characters of a value in a sentence
_CONTEXT: Final = 80  # unchanged characters on each side of a difference
_COMPARED: Final = 100_000  # in longer text, everything from the first difference to the last is marked
_JSON_BRACKETS: Final = 1000  # indentation grows with the square of the depth
_STEPS: Final = 200_000  # the work allowed for a word-by-word comparison
_PARTS: Final = 200  # shared and differing pieces shown per value
_BYTES: Final = 32  # shown of a blob
_WORDS: Final = re.compile(r"\w+|\s+|.")
_TYPES: Final = {bool: "boolean", int: "integer", float: "real number", str: "text"}


def brief(value: Any) -> str:
    """Format a value for a sentence. Return an empty string if it does not fit one."""
    # An attachment is stored as text, but shown by its name.
    if isinstance(value, str) and value and Attachment.parse(value) is None:
        return f"“{value}”" if len(value) <= _BRIEF and value.isprintable() else ""
    text, note = _text_and_note(value)
    return "" if len(text) > _BRIEF else text or note


def field(column: str, value: Any, other: Any = None, *, most: int = CHARACTERS) -> CardField:
    """Format a value in about `most` characters, and mark the text that `other` lacks."""
    text, note = _text_and_note(value)
    pieces = [(text, False)]
    if isinstance(value, str) and isinstance(other, str) and not note and value != other:
        # JSON is compared in indented form, unless its whitespace is the only difference.
        indented = _indented(value), _indented(other)
        pieces = list(_compare(*(indented if indented[0] != indented[1] else (value, other))))
    elif other is not None and type(other) is not type(value):
        note = note or _TYPES[type(value)]  # 1, 1.0 and "1" look alike
    return CardField(column=column, parts=list(_shortened(pieces, most)), note=note)


def _text_and_note(value: Any) -> tuple[str, str]:
    """Return a value as text, and a remark for what text cannot show, such as "no value" or "12 bytes"."""
    if value is None:
        return "", "no value"
    if isinstance(value, LargeValue):
        return "", "a large value"
    if isinstance(value, bytes):
        return f"x'{value[:_BYTES].hex()}{'…' if len(value) > _BYTES else ''}'", pluralize(len(value), "byte")
    if not isinstance(value, str):
        return str(value).lower(), ""
    if attachment := Attachment.parse(value):
        return attachment.name, f"attachment of {pluralize(attachment.size, 'byte')}"
    return value, "" if value else "empty text"


def _indented(text: str) -> str:
    """Put each member of a JSON document on its own line. Any other text stays as it is."""
    # Skip long text, and text with many brackets, because indenting deep nesting multiplies its size.
    if len(text) > _COMPARED or not 0 < text.count("[") + text.count("{") <= _JSON_BRACKETS:
        return text
    try:
        return msgspec.json.format(text, indent=2)
    except ValueError, RecursionError:
        return text


def _compare(text: str, other: str) -> Iterator[tuple[str, bool]]:
    """Split a text into pieces, which alternate between shared and differing. A piece may be empty."""
    try:
        if max(len(text), len(other)) > _COMPARED:
            raise UnmergeableError
        words, at = _WORDS.findall(text), 0
        for hunk in hunks(words, _WORDS.findall(other), Budget(_STEPS)):
            yield "".join(words[at : hunk.start]), False
            yield "".join(words[hunk.start : hunk.end]), True
            at = hunk.end
        yield "".join(words[at:]), False
    except UnmergeableError:  # too costly, so mark everything from the first difference to the last
        start = _shared_length(text, other)
        end = len(text) - _shared_length(text[start:][::-1], other[start:][::-1])
        yield from ((text[:start], False), (text[start:end], True), (text[end:], False))


def _shared_length(one: str, other: str) -> int:
    """Return the length of the common prefix. Whole blocks are compared first, for speed."""
    at = 0
    while at < len(one) and one[at : at + CHARACTERS] == other[at : at + CHARACTERS]:
        at += CHARACTERS
    end = min(len(one), len(other))
    return next((each for each in range(at, end) if one[each] != other[each]), end)


def _shortened(pieces: list[tuple[str, bool]], room: int) -> Iterator[TextPart]:
    """Fit pieces, each a text and whether it differs, into about `room` characters and `_PARTS` pieces.

    A long shared piece loses its middle, unless it is the whole value. The text that does not fit is only counted.
    """
    for at, (text, differs) in enumerate(pieces):
        room = max(room, 0) if at < _PARTS else 0
        if len(pieces) > 1 and not differs and len(text) > 3 * _CONTEXT and room:
            yield TextPart(text=text[:_CONTEXT])
            yield TextPart(text=f"{len(text) - 2 * _CONTEXT:,} equal characters", omitted=True)
            yield TextPart(text=text[-_CONTEXT:])
            room -= 2 * _CONTEXT
            continue
        if text[:room]:
            yield TextPart(text=text[:room], differs=differs)
        if len(text) > room:
            rest = sum(len(each) for each, _ in pieces[at:]) - room
            yield TextPart(text=pluralize(rest, "more character"), omitted=True)
            return
        room -= len(text)
