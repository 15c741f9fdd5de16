"""Reads rows from JSON: an array of objects, one object per line, or indented objects one after another."""

import json
import re
from collections.abc import Iterator
from typing import Any, Final

from meshnode.api.json_values import check_item_count, parse_json
from meshnode.errors import UsageError
from meshnode.limits import KIB, MIB
from meshnode.review.table_files import text_input
from meshnode.review.table_files.columns import ColumnMatcher
from meshnode.review.table_files.records import BadRow, RawRow, UnreadableError, Warn

PIECE_CHARACTERS: Final = 64 * KIB
_READ_CHARACTERS: Final = 8 * MIB  # the most that is parsed before its items are counted
_TOKEN_CHARACTERS: Final = 16  # an error this close to the end of the buffer may be a token that was cut
_BETWEEN_VALUES: Final = re.compile(r"[\s\ufeff,\[\]]*")
_DECODER: Final = json.JSONDecoder(parse_int=str)  # only finds a value's end; `parse_json` checks it


def read_json(sources: Iterator[tuple[int, str]], columns: ColumnMatcher, warn: Warn) -> Iterator[RawRow | BadRow]:
    """Yield the rows in JSON values, which are given as their line and text."""
    for line, source in sources:
        try:
            check_item_count(source)  # before the memory is spent
            value = parse_json(source)
        except UsageError as error:
            yield BadRow(line, str(error))
            continue
        for item in _unwrapped(line, value, columns, warn):
            if isinstance(item, dict):
                found = zip(columns.match(line, list(item)), item.values(), strict=True)
                yield RawRow(line, {column.name: cell for column, cell in found if column}, typed=True)
            else:
                yield BadRow(line, "not a JSON object: each row must map column names to values")


def _unwrapped(line: int, value: Any, columns: ColumnMatcher, warn: Warn) -> list[Any]:
    """Return the rows in a wrapper such as `{"rows": [...]}`, or else the value as the only row."""
    members = value.items() if isinstance(value, dict) else ()
    lists = [name for name, item in members if isinstance(item, list) and item and isinstance(item[0], dict)]
    if len(lists) != 1 or (len(value) > 1 and not columns.missing_key(value)):  # an object with the key is a row
        return [value]
    warn(line, f"the rows were read from {lists[0]!r}")
    return list(value[lists[0]])


def split_lines(lines: Iterator[str]) -> Iterator[tuple[int, str]]:
    """Yield the number and text of each non-blank line, so that a bad one does not spoil the others."""
    for number, line in enumerate(lines, 1):
        if len(line) >= text_input.LINE_CHARACTERS:
            raise UnreadableError(number, f"the line has more than {text_input.LINE_CHARACTERS} characters")
        if source := line.strip().lstrip("\ufeff").removesuffix(","):
            yield number, source


def split_document(pieces: Iterator[str]) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each value outside an object, holding one at a time. `json` cannot stream."""
    buffer, at, line, open_arrays = "", 0, 1, 0
    while True:
        between = _BETWEEN_VALUES.match(buffer, at)[0]  # type: ignore[index]  # it matches empty text too
        at += len(between)
        line += between.count("\n")
        open_arrays += between.count("[") - between.count("]")
        try:
            end = _DECODER.raw_decode(buffer, at)[1]
        except RecursionError as error:
            raise UnreadableError(line, "invalid JSON: nested too deeply") from error
        except json.JSONDecodeError as error:
            may_be_cut = error.msg.startswith("Unterminated") or len(buffer) - error.pos < _TOKEN_CHARACTERS
            if may_be_cut and (more := _read_more(pieces, buffer[at:], line)):
                buffer, at = buffer[at:] + more, 0
                continue
            if at == len(buffer) and not open_arrays:
                return
            problem = error.msg if error.pos < len(buffer) else "the file ends too early"
            raise UnreadableError(line + buffer.count("\n", at, error.pos), f"invalid JSON: {problem}") from error
        yield line, buffer[at:end]
        line += buffer.count("\n", at, end)
        at = end


def _read_more(pieces: Iterator[str], unfinished: str, line: int) -> str:
    """Return about as much text again, because a long value is parsed from its start after every read."""
    try:
        check_item_count(unfinished)
        if len(unfinished) > text_input.LINE_CHARACTERS:
            raise UsageError(f"a JSON value has more than {text_input.LINE_CHARACTERS} characters")
    except UsageError as error:
        raise UnreadableError(line, f"{error}; put the rows in a top-level array, or one on each line") from error
    more, wanted = "", min(max(PIECE_CHARACTERS, len(unfinished)), _READ_CHARACTERS)
    while len(more) < wanted and (piece := next(pieces, "")):
        more += piece
    return more
