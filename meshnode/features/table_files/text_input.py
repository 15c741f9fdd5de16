"""Detects a file's encoding and reads its lines. Files are untrusted, so line length is bounded."""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO, Final, TextIO

from meshnode.errors import UsageError, reason_of
from meshnode.features.table_files.records import UnreadableError
from meshnode.limits import IMPORTED_ROW_BYTES, KIB, MIB

LINE_CHARACTERS = 2 * IMPORTED_ROW_BYTES + MIB  # the largest row, in hex or with every quote doubled
CHUNK: Final = 64 * KIB
_MARKS: Final = (
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "utf-32"),
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "utf-16"),
    ((codecs.BOM_UTF8,), "utf-8"),
)
_UNMARKED: Final = ((rb"(?:[^\0]\0){2}", "utf-16-le"), (rb"(?:\0[^\0]){2}", "utf-16-be"))
_UNDECODED: Final = re.compile("[\udc80-\udcff]")  # as `surrogateescape` marks bytes
_LINE: Final = re.compile(r"[^\r\n]*+\r?\n?")
_QUOTED_LINES: Final = re.compile(r'[^"]*+(?:""[^"]*+)*+' + _LINE.pattern)


class TooLongError(Exception):
    def __init__(self, limit: str = "") -> None:
        super().__init__(f"the line is longer than {limit or f'{LINE_CHARACTERS} characters'}")


def detect_encoding(file: BinaryIO) -> str:
    """Return the file's Unicode encoding. Raises UnreadableError for a legacy one, which cannot be told reliably."""
    file.seek(0)
    first = file.read(4)
    for marks, encoding in _MARKS:  # byte order marks
        if first.startswith(marks):
            return encoding
    # UTF-16 without a mark shows as alternating zero bytes
    for pattern, encoding in _UNMARKED:
        if re.match(pattern, first):
            return encoding
    _check_utf8(file)
    return "utf-8"


def _check_utf8(file: BinaryIO) -> None:
    """Accept a file whose non-ASCII text is mostly UTF-8: stray bytes in it invalidate only their own rows."""
    line, balance, first_bad = 1, 0, None
    with open_text(file, "utf-8", newline=None) as text:
        while chunk := text.read(CHUNK):
            if not chunk.isascii():
                non_ascii = len(chunk) - len(chunk.encode("ascii", "ignore"))
                undecoded = len(chunk) - len(chunk.encode("utf-8", "ignore").decode())
                balance += non_ascii - 2 * undecoded  # valid non-ASCII characters minus bad bytes
                if undecoded and first_bad is None and (found := _UNDECODED.search(chunk)):
                    first_bad = line + chunk.count("\n", 0, found.start()), ord(found[0]) - 0xDC00
            line += chunk.count("\n")
    if first_bad is not None and balance <= 0:
        raise UnreadableError(
            first_bad[0],
            f"the file is not UTF-8 (byte 0x{first_bad[1]:02x}): pass its encoding, such as --encoding cp1252 for "
            "Western European Windows",
        )


def check_decoded(text: str, column: str | None = None) -> None:
    """Raise UsageError if the text has undecodable bytes, which `surrogateescape` keeps as U+DC00 plus the byte."""
    if not text.isascii() and (found := _UNDECODED.search(text)):
        where = "" if column is None else f" in column {column!r}"
        raise UsageError(f"cannot decode byte 0x{ord(found[0]) - 0xDC00:02x}{where}: save as UTF-8, or pass --encoding")


@contextmanager
def open_text(file: BinaryIO, encoding: str, newline: str | None = "") -> Iterator[TextIO]:
    """Decode a file from its start, and leave it open."""
    file.seek(0)
    text = io.TextIOWrapper(file, encoding=encoding, errors="surrogateescape", newline=newline)
    try:
        yield text
    finally:
        if not file.closed:
            text.detach()


class Lines:
    """Counts lines and limits their length. Iteration can continue after TooLongError."""

    def __init__(self, text: TextIO) -> None:
        self._text = text
        self._ahead, self._at = "", 0  # lines that were read ahead, and the position in them
        self.number = 0

    def __iter__(self) -> Lines:
        return self

    def __next__(self) -> str:
        line = self._read(_LINE)
        if line in ("", "\x1a"):  # some DOS programs end a file with Ctrl-Z
            raise StopIteration
        return line.lstrip("\ufeff") if self.number == 1 else line

    def continue_quoted(self) -> str:
        """Return the next lines of a quoted cell, at most up to the one that closes it. A cell can have millions."""
        lines = self._read(_QUOTED_LINES)
        # `_read` has counted one line. Add one for each line break, except a final one.
        self.number += lines.count("\n") + lines.count("\r") - lines.count("\r\n") - lines.endswith(("\r", "\n"))
        return lines

    def unread(self, lines: list[str], after: int) -> None:
        """Read these lines again. They follow the line numbered `after`."""
        if lines:
            self._ahead, self._at = "".join([*lines, self._ahead[self._at :]]), 0
        self.number = after

    def _read(self, pattern: re.Pattern[str]) -> str:
        """Return the next line, or what `pattern` matches in the text read ahead. Raises TooLongError."""
        self.number += 1
        try:
            # A quoted cell can have millions of lines, so they are read ahead and matched in bulk.
            if pattern is _QUOTED_LINES and not self._ahead:
                self._ahead = self._text.read(CHUNK) + self._text.readline(LINE_CHARACTERS)
            if self._ahead and (found := pattern.match(self._ahead, self._at)):
                line, self._at = found[0], found.end()
                if self._at == len(self._ahead):
                    self._ahead, self._at = "", 0
            else:
                line = self._text.readline(LINE_CHARACTERS)
            if len(line) >= LINE_CHARACTERS and not line.endswith(("\r", "\n")):
                while line and not line.endswith(("\r", "\n")):  # skip the rest, so that reading can continue
                    line = self._text.readline(MIB)
                raise TooLongError
        except (UnicodeError, OSError) as error:  # a disk error, or a decoding error beyond surrogateescape
            raise cannot_read(self.number, error) from error
        return line


def first_lines(text: TextIO, characters: int) -> TextIO:
    """Return the whole lines among a file's first characters, in which to search for a header."""
    start = ""
    try:
        while len(start) < characters and (chunk := text.read(CHUNK)):
            start += chunk
    except (UnicodeError, OSError) as error:
        if not start:  # otherwise the reader of the rows reports it, with its line
            raise cannot_read(1, error) from error
    # If reading stopped at the limit, drop the partial last line.
    if len(start) >= characters and not (start := start[: max(start.rfind("\n"), start.rfind("\r")) + 1]).strip():
        raise UnreadableError(1, f"no header in the first {characters} characters")
    return io.StringIO(start, newline="")


def cannot_read(line: int, error: Exception) -> UnreadableError:
    hint = "; check --encoding" if isinstance(error, UnicodeError) else ""
    return UnreadableError(line, f"cannot read the rest of the file: {reason_of(error)}{hint}")
