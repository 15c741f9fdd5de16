"""Reads rows from JSON: an array of objects, one object per line, or indented objects one after another."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import BinaryIO, Final, TextIO

from meshnode.api.json_values import check_item_count, parse_json
from meshnode.errors import UsageError
from meshnode.features.table_files import text_input
from meshnode.features.table_files.columns import ColumnMatcher
from meshnode.features.table_files.records import BadRow, RawRow, UnreadableError, Warn
from meshnode.features.table_files.text_input import CHUNK, Lines, TooLongError, cannot_read, check_decoded, open_text
from meshnode.limits import MIB

_READ_CHARACTERS: Final = 8 * MIB  # the most that is parsed before its items are counted
_TOKEN_CHARACTERS: Final = 16  # an error this close to the end of the buffer may be a token that was cut
_SPACE: Final = re.compile(r"[\s\ufeff\x1a]*")
_SPANS_LINES: Final = re.compile(r'[\s\ufeff]*(\[|\{[ \t]*[\r\n]\s*"|\{.*(,[ \t]*\n\s*"|\[[ \t]*\n\s*\{))')


def read_json(file: BinaryIO, encoding: str, columns: ColumnMatcher, warn: Warn) -> Iterator[RawRow | BadRow]:
    """Yield the file's rows. The first object's keys must match the table, as a header must."""
    with open_text(file, encoding, newline=None) as text:
        try:
            # Tell an array or indented JSON from one object per line, where a bad line does not spoil the rest.
            spans_lines = _SPANS_LINES.match(text.read(CHUNK))
        except (UnicodeError, OSError) as error:
            raise cannot_read(1, error) from error
    with open_text(file, encoding, newline=None) as text:
        first = True
        for item in _Document(text).items() if spans_lines else _lines(text):
            for row in [item] if isinstance(item, BadRow) else _objects(*item, columns, warn):
                if isinstance(row, RawRow):
                    yield _matched(row, columns, first=first)
                    first = False
                else:
                    yield row


def _lines(text: TextIO) -> Iterator[tuple[int, str] | BadRow]:
    """Yield the number and text of each non-blank line, without a byte order mark or trailing comma."""
    lines = Lines(text)
    while True:
        try:
            if line := next(lines).strip().lstrip("\ufeff"):
                yield lines.number, line.removesuffix(",")
        except StopIteration:
            return
        except TooLongError as error:
            yield BadRow(lines.number, str(error))


def _objects(line: int, source: str, columns: ColumnMatcher, warn: Warn) -> Iterator[RawRow | BadRow]:
    """Yield the row in one JSON value, or the rows in a wrapper such as `{"rows": [...]}`."""
    try:
        check_decoded(source)
        check_item_count(source)  # before the memory is spent
        value = parse_json(source)
    except UsageError as error:
        yield BadRow(line, str(error))
        return
    items = [value]
    if isinstance(value, dict):
        lists = [name for name, item in value.items() if isinstance(item, list) and item and isinstance(item[0], dict)]
        if len(lists) == 1 and columns.missing_key(value) is not None:  # an object with the table's key is a row
            items = value[lists[0]]
            warn(line, f"the rows were read from {lists[0]!r}")
    for item in items:
        if isinstance(item, dict):
            yield RawRow(line, item, typed=True)
        else:
            yield BadRow(line, "not a JSON object: each row must map column names to values")


def _matched(row: RawRow, columns: ColumnMatcher, *, first: bool) -> RawRow | BadRow:
    """Give a row the table's column names. Unknown names refuse the whole file only in the first row."""
    try:
        found = columns.match(list(row.values))
    except UsageError as error:
        if first:
            raise UnreadableError(row.line, str(error)) from error
        # One flag fixes all rows with this problem, so it is reported only once.
        return BadRow(row.line, str(error), once=True)
    row.values = {column.name: value for column, value in zip(found, row.values.values(), strict=True) if column}
    return row


class _Document:
    """Splits JSON into its top-level values and the items of top-level arrays, holding one at a time."""

    def __init__(self, text: TextIO) -> None:
        self._text = text
        self._buffer = ""
        self._at = 0
        self._line = 1
        self._decoder = json.JSONDecoder(parse_int=str)  # only finds the end; `parse_json` checks the values

    def items(self) -> Iterator[tuple[int, str]]:
        """Yield the line and text of each element of a top-level array, and of any other top-level value."""
        while start := self._peek():
            if start != "[":
                yield self._value()
                continue
            self._advance(self._at + 1)
            while self._peek() != "]":
                yield self._value()
                if self._peek() == ",":
                    self._advance(self._at + 1)
                elif self._peek() != "]":
                    raise UnreadableError(self._line, "invalid JSON: expected ',' or ']'")
            self._advance(self._at + 1)

    def _peek(self) -> str:
        """Skip white space, and return the next character or an empty string."""
        while True:
            space = _SPACE.match(self._buffer, self._at)
            self._advance(space.end() if space else self._at)
            if self._at < len(self._buffer) or not self._read_more():
                return self._buffer[self._at : self._at + 1]

    def _value(self) -> tuple[int, str]:
        """Return the line and text of the next value, reading more until it is complete."""
        while True:
            try:
                end = self._decoder.raw_decode(self._buffer, self._at)[1]
            except RecursionError as error:
                raise UnreadableError(self._line, "invalid JSON: nested too deeply") from error
            except json.JSONDecodeError as error:
                line = self._line + self._buffer.count("\n", self._at, error.pos)
                # An open string, or an error near the buffer's end, may only mean that the rest is not read yet.
                may_continue = error.msg.startswith("Unterminated") or len(self._buffer) - error.pos < _TOKEN_CHARACTERS
                if not (may_continue and self._read_more()):
                    raise UnreadableError(line, f"invalid JSON: {error.msg}") from error
            else:
                found = self._line, self._buffer[self._at : end]
                # A number at the very end of the buffer may have more digits.
                if end < len(self._buffer) or not self._read_more():
                    self._advance(self._at + len(found[1]))
                    return found

    def _advance(self, to: int) -> None:
        self._line += self._buffer.count("\n", self._at, to)
        self._at = to

    def _read_more(self) -> bool:
        """Drop the consumed text and extend the buffer. Return False at the end of the file."""
        rest = self._buffer[self._at :]
        if len(rest) > text_input.LINE_CHARACTERS:
            raise UnreadableError(
                self._line,
                f"a JSON value is longer than {text_input.LINE_CHARACTERS} characters: put the rows in a top-level "
                "array, or one on each line",
            )
        try:
            check_item_count(rest)
            # Double the buffer, because a long value is parsed from its start after every read.
            more = self._text.read(min(max(CHUNK, len(rest)), _READ_CHARACTERS))
        except UsageError as error:
            raise UnreadableError(self._line, str(error)) from error
        except (UnicodeError, OSError) as error:
            raise cannot_read(self._line, error) from error
        self._buffer, self._at = rest + more, 0
        return bool(more)
