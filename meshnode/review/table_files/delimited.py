"""Splits CSV and TSV text into records."""

import importlib.util
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from types import ModuleType
from typing import Final

from meshnode.review.table_files import text_input
from meshnode.review.table_files.columns import HEADER_RECORDS, ColumnMatcher
from meshnode.review.table_files.records import ROW_CELLS, BadRow, FileRecord, UnreadableError

DELIMITERS: Final = "\t;|,"  # a comma comes last, because the other forms leave it unquoted in text and numbers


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


def header_fit(first_lines: list[str], columns: ColumnMatcher, delimiter: str) -> tuple[int, ...]:
    """Rate a delimiter by the header that it gives, and then by how many records it splits into one width."""
    records = _first_records(first_lines, delimiter)
    widths = Counter(len(record.cells) for record in records if len(record.cells) > 1)
    return (*columns.rank(columns.header(records)), max(widths.values(), default=0))


def is_padded(first_lines: list[str], columns: ColumnMatcher, delimiter: str) -> bool:
    """Return whether the header has spaces after its delimiters. Otherwise, spaces in cells are data."""
    header = columns.header(_first_records(first_lines, delimiter))
    return any(name.startswith(" ") and name.strip() for name in header.cells[1:])


def _first_records(first_lines: list[str], delimiter: str) -> list[FileRecord]:
    """Split lines into records, ignoring any stray quotes."""
    reader = _CSV.reader(first_lines, delimiter=delimiter)
    records, line = [], 1
    for cells in islice(reader, HEADER_RECORDS):
        records.append(FileRecord(line, [cell.replace('"', "") for cell in cells]))
        line = reader.line_num + 1
    return records


def read_records(lines: Iterable[str], delimiter: str, *, padded: bool) -> Iterator[FileRecord | BadRow]:
    """Yield the records of a file. `padded` strips the spaces around unquoted cells."""
    taken = bytearray()  # the current record's text, which can have millions of lines
    reader = _CSV.reader(_bounded(lines, taken, delimiter), delimiter=delimiter, strict=True, skipinitialspace=padded)
    while True:
        line = reader.line_num + 1
        taken.clear()
        try:
            cells = next(reader)
        except StopIteration:
            return
        except OverflowError as error:
            raise UnreadableError(line, f"the row has more than {error}: check that its quotes are closed") from error
        except _CSV.Error as error:
            if reader.line_num > line:  # the lines that the field took in may have been rows
                raise UnreadableError(line, "a quoted field begins here and is not closed properly") from error
            if delimiter == "\t":  # many programs write TSV without quoting, so a quote is just a character
                yield FileRecord(line, taken.decode().rstrip("\r\n").split("\t"))
            else:
                yield BadRow(line, f"invalid quoting: {error}")
            continue
        quoted = _quoted(taken.decode(), cells, padded=padded) if b'"' in taken else None
        if padded:
            cells = [cell if quoted and quoted[at] else cell.strip() for at, cell in enumerate(cells)]
        yield FileRecord(line, cells, quoted)


def _bounded(lines: Iterable[str], taken: bytearray, delimiter: str) -> Iterator[str]:
    """Feed lines to the CSV reader, and copy them to `taken`, which the caller clears for each record.

    Raises OverflowError before the reader can build an oversized record.
    """
    # A quote opens a cell only at the start of the line, or after a delimiter or a space.
    quoted_cell = re.compile(f'"(?<![^ {re.escape(delimiter)}]")[^"]*+(?:""[^"]*+)*+"?')
    size = delimiters = 0
    for line in lines:
        if not taken:
            size = delimiters = 0
        size += len(line)
        if size >= text_input.LINE_CHARACTERS:
            raise OverflowError(f"{text_input.LINE_CHARACTERS} characters")
        if size >= ROW_CELLS and delimiter in line:  # a shorter record cannot reach the limit
            # A record's later lines begin inside a quoted cell.
            delimiters += quoted_cell.sub("", '"' + line if taken else line, count=ROW_CELLS).count(delimiter)
        if delimiters >= ROW_CELLS:
            raise OverflowError(f"{ROW_CELLS} cells")
        taken += line.encode()
        yield line


def _quoted(source: str, cells: list[str], *, padded: bool) -> list[bool]:
    """Return which cells were in quotes, which `csv` reports only for empty ones."""
    found, at = [], 0
    for cell in cells:
        while padded and source.startswith(" ", at):
            at += 1
        found.append(source.startswith('"', at))
        # Skip the cell and its delimiter, and in a quoted cell also the doubled and the enclosing quotes.
        at += len(cell) + 1 + (cell.count('"') + 2 if found[-1] else 0)
    return found
