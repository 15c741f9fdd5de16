"""Streams rows from CSV, TSV and JSONL files. A bad row is reported with its line number, and reading continues.

Files are untrusted: line length is bounded, and undecodable bytes invalidate only their own row.
"""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, BinaryIO, TextIO

from meshnode.api.column_values import affinity, parse_column_value, split_key
from meshnode.api.json_values import parse_json, validate_value
from meshnode.api.views.common import ColumnView, RowChange, TableView, Values
from meshnode.errors import UsageError, reason_of
from meshnode.limits import EVENT_BYTES

LINE_CHARACTERS = 8 * EVENT_BYTES  # a longer line cannot fit in an event, however it is quoted
FORMATS = ("csv", "tsv", "jsonl")
_SUFFIXES = {".csv": "csv", ".tsv": "tsv", ".tab": "tsv", ".jsonl": "jsonl", ".ndjson": "jsonl", ".json": "jsonl"}
_DELIMITERS = {"csv": ",", "tsv": "\t"}
_UTF16_MARKS = (b"\xff\xfe", b"\xfe\xff")


class UnreadableError(UsageError):
    """The rest of the file cannot be read. `line` is the 1-based line of the error."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


@dataclass(frozen=True, slots=True)
class ParsedRow:
    """A parsed row, or the reason why it is invalid."""

    line: int  # 1-based line on which the row starts
    row: RowChange | None = None
    problem: str = ""


def detect_format(name: str, first_bytes: bytes) -> str:
    """Detect the format from the file extension, or else from a leading brace."""
    for suffix, kind in _SUFFIXES.items():
        if name.lower().endswith(suffix):
            return kind
    return "jsonl" if first_bytes.removeprefix(b"\xef\xbb\xbf").lstrip()[:1] == b"{" else "csv"


def read_rows(binary: BinaryIO, kind: str, encoding: str, table: TableView) -> Iterator[ParsedRow]:
    """Yield the rows of a file. Raises UnreadableError if reading cannot continue."""
    text = io.TextIOWrapper(binary, encoding=encoding, errors="surrogateescape", newline="")
    try:
        lines = _Lines(text)
        yield from _jsonl_rows(lines, table) if kind == "jsonl" else _csv_rows(lines, _DELIMITERS[kind], table)
    finally:
        text.detach()  # the caller owns the file


def check_bom(first_bytes: bytes, encoding: str) -> None:
    """Reject unexpected UTF-16, which spreadsheets often write."""
    if first_bytes.startswith(_UTF16_MARKS) and not encoding.lower().startswith("utf-16"):
        raise UnreadableError(1, "the file is UTF-16: save it as UTF-8, or pass --encoding utf-16")


class _TooLongError(Exception):
    """A line exceeded the limit and was skipped."""


class _Lines:
    """Counts lines and limits their length. Iteration can continue after an error."""

    def __init__(self, text: TextIO) -> None:
        self._text = text
        self.number = 0

    def __iter__(self) -> _Lines:
        return self

    def __next__(self) -> str:
        try:
            line = self._text.readline(LINE_CHARACTERS)
            self.number += 1
            if len(line) == LINE_CHARACTERS and not line.endswith("\n"):
                while (rest := self._text.readline(LINE_CHARACTERS)) and not rest.endswith("\n"):
                    pass
                raise _TooLongError
        except (UnicodeError, OSError) as error:  # a disk error, or a decoding error beyond surrogateescape
            raise UnreadableError(self.number + 1, f"cannot read the rest of the file: {reason_of(error)}") from error
        if not line:
            raise StopIteration
        return line.removeprefix("\ufeff") if self.number == 1 else line


def _csv_rows(lines: _Lines, delimiter: str, table: TableView) -> Iterator[ParsedRow]:
    csv.field_size_limit(LINE_CHARACTERS)
    reader = csv.reader(lines, delimiter=delimiter, strict=True)
    columns = _header(reader, lines, table)
    while True:
        first = lines.number + 1
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error as error:
            yield ParsedRow(first, problem=_csv_problem(str(error)))
            continue
        except _TooLongError:
            yield ParsedRow(first, problem=f"the line is longer than {LINE_CHARACTERS} characters")
            reader = csv.reader(lines, delimiter=delimiter, strict=True)  # the old one may be inside a quoted field
            continue
        if cells:
            yield _read(first, lambda cells=cells: _cells(cells, columns), table)


def _header(reader: Iterator[list[str]], lines: _Lines, table: TableView) -> list[ColumnView]:
    """Read and validate the header."""
    try:
        names = next(reader)
    except StopIteration:
        raise UnreadableError(1, "the file is empty: its first line must name the columns") from None
    except (csv.Error, _TooLongError) as error:
        raise UnreadableError(1, f"no header: {error or 'the line is too long'}") from error
    known = {column.name: column for column in (*table.key, *table.columns)}
    for name in names:
        if name not in known:
            raise UnreadableError(lines.number, f"header {_shown(name)} is not a column of {table.table}")
        if names.count(name) > 1:
            raise UnreadableError(lines.number, f"the header names the column {name!r} twice")
    for column in table.key:
        if column.name not in names:
            raise UnreadableError(lines.number, f"the header does not name the key column {column.name!r}")
    return [known[name] for name in names]


def _cells(cells: list[str], columns: list[ColumnView]) -> Values:
    """Convert CSV cells to values. An empty cell is empty text in a text column, otherwise null."""
    if len(cells) != len(columns):
        raise UsageError(f"{len(cells)} fields, but the header has {len(columns)}")
    values: Values = {}
    for cell, column in zip(cells, columns, strict=True):
        _check_encoding(cell, column.name)
        empty = not cell and affinity(column.type) not in ("text", "any")
        values[column.name] = None if empty else parse_column_value(cell, column)
    return values


def _jsonl_rows(lines: _Lines, table: TableView) -> Iterator[ParsedRow]:
    while True:
        number = lines.number + 1
        try:
            line = next(lines)
        except StopIteration:
            return
        except _TooLongError:
            yield ParsedRow(number, problem=f"the line is longer than {LINE_CHARACTERS} characters")
            continue
        if line.strip():
            yield _read(number, lambda line=line: _object(line), table)


def _object(line: str) -> Values:
    _check_encoding(line, None)
    values: Any = parse_json(line)
    if not isinstance(values, dict):
        raise UsageError("not a JSON object: each line must map column names to values")
    for name, value in values.items():
        try:
            validate_value(value)
        except UsageError as error:
            raise UsageError(f"column {name!r}: {error}") from error
    return values


def _read(line: int, parse: Any, table: TableView) -> ParsedRow:
    try:
        key, columns = split_key(table, parse())
    except UsageError as error:
        return ParsedRow(line, problem=str(error))
    return ParsedRow(line, row=RowChange(key=key, columns=columns))


def _check_encoding(text: str, column: str | None) -> None:
    """Reject text in which `surrogateescape` marked undecodable bytes."""
    for character in text if not text.isascii() else "":
        if "\udc80" <= character <= "\udcff":
            where = "" if column is None else f" in column {column!r}"
            byte = ord(character) - 0xDC00
            raise UsageError(f"cannot decode byte 0x{byte:02x}{where}: save as UTF-8, or pass --encoding")


def _csv_problem(text: str) -> str:
    if text == "unexpected end of data":
        return "a quoted field begins here and never ends"
    return f"invalid quoting: {text}"


def _shown(name: str) -> str:
    return repr(name if len(name) <= 40 else name[:40] + "…")
