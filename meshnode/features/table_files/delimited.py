"""Splits CSV and TSV text into records."""

from __future__ import annotations

import importlib.util
import re
from collections.abc import Generator, Iterator
from types import ModuleType
from typing import BinaryIO, Final

from meshnode.features.table_files import text_input
from meshnode.features.table_files.records import ROW_CELLS, BadRow, FileRecord, UnreadableError
from meshnode.features.table_files.text_input import Lines, TooLongError, first_lines, open_text

USUAL_DELIMITERS: Final = (",", ";", "\t", "|")


def _own_csv_module() -> ModuleType:
    """Load a second instance of the parser behind `csv`, whose limit on fields would be shared with the program."""
    spec = importlib.util.find_spec("_csv")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.field_size_limit(text_input.LINE_CHARACTERS)
    return module


_CSV: Final = _own_csv_module()


def read_records(
    file: BinaryIO, encoding: str, delimiter: str, *, padded: bool = False, within: int | None = None
) -> Generator[FileRecord | BadRow, None, None]:
    """Yield the file's records, or those `within` its first characters. `padded` strips spaces around cells."""
    with open_text(file, encoding) as text:
        lines, record_lines = Lines(first_lines(text, within) if within else text), list[str]()
        reader = None
        while True:
            # After an error, a new reader continues with the next line.
            reader = reader or _CSV.reader(
                _recording(lines, record_lines, delimiter), delimiter=delimiter, strict=True, skipinitialspace=padded
            )
            first_line = lines.number + 1
            record_lines.clear()
            try:
                cells = next(reader)
            except StopIteration:
                return
            except TooLongError as error:
                if record_lines and not within:  # reading on could take the rest of the cell for rows
                    raise UnreadableError(
                        first_line, f"{error}: check that the quoted field in it is closed"
                    ) from error
                reader = None
                yield BadRow(first_line, str(error))
            except _CSV.Error as error:
                reader = None
                if delimiter == "\t":  # many programs write TSV without quoting, so a quote is just a character
                    # The reader took the following lines for part of a quoted cell, so put them back.
                    lines.unread(record_lines[1:], after=first_line)
                    yield FileRecord(first_line, record_lines[0].rstrip("\r\n").split("\t"))
                else:
                    yield BadRow(first_line, _problem(str(error)))
            else:
                if len(record_lines) > 1 or len(record_lines[0]) > text_input.CHUNK:
                    reader = None  # frees its buffer, of four bytes for each character
                quoted = _quoted("".join(record_lines), cells, padded=padded)
                record_lines.clear()
                if padded:
                    cells = [cell if quoted and quoted[at] else cell.strip() for at, cell in enumerate(cells)]
                yield FileRecord(first_line, cells, quoted)


def _recording(lines: Lines, taken: list[str], delimiter: str) -> Iterator[str]:
    """Feed lines to the CSV reader, and copy them to `taken`, which the caller clears for each record.

    Raises TooLongError before the reader can build an oversized record.
    """
    size = delimiters = 0
    while line := lines.continue_quoted() if taken else next(lines, ""):
        size = size + len(line) if taken else len(line)
        if size > text_input.LINE_CHARACTERS:
            raise TooLongError
        if taken:  # the line continues a quoted cell
            delimiters += _count_delimiters('"' + line, delimiter)
        else:
            # A shorter line cannot reach the limit.
            delimiters = _count_delimiters(line, delimiter) if size >= ROW_CELLS else 0
        if delimiters >= ROW_CELLS:
            raise TooLongError(f"{ROW_CELLS} cells")
        taken.append(line)
        yield line


def _count_delimiters(line: str, delimiter: str) -> int:
    """Count the delimiters outside quoted cells without splitting the line. Exact up to `ROW_CELLS` cells."""
    if '"' in line and delimiter in line:
        # A quote opens a cell only at the start of the line, or after a delimiter or a space.
        quoted_cell = f'"(?<![^ {re.escape(delimiter)}]")[^"]*+(?:""[^"]*+)*+"?'
        line = re.sub(quoted_cell, "", line, count=ROW_CELLS)
    return line.count(delimiter)


def _quoted(source: str, cells: list[str], *, padded: bool) -> list[bool] | None:
    """Return which cells were in quotes, which Python 3.11's `csv` does not report."""
    if '"' not in source:
        return None
    found, at = [], 0
    for cell in cells:
        while padded and source.startswith(" ", at):
            at += 1
        found.append(source.startswith('"', at))
        # Skip the cell and its delimiter, and in a quoted cell also the doubled and the enclosing quotes.
        at += len(cell) + 1 + (cell.count('"') + 2 if found[-1] else 0)
    return found


def _problem(text: str) -> str:
    if text == "unexpected end of data":
        return "a quoted field begins here and never ends"
    return f"invalid quoting: {text}"
