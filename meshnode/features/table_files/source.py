"""Detects a file's format and layout, and reads its rows."""

from __future__ import annotations

import io
from collections.abc import Iterator
from functools import cached_property
from typing import TYPE_CHECKING, BinaryIO, Final

from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.features.table_files.columns import HEADER_CHARACTERS, ColumnMatcher, Header, best_header, find_header
from meshnode.features.table_files.delimited import USUAL_DELIMITERS, read_records
from meshnode.features.table_files.formats import IMPORT_FORMATS, format_of
from meshnode.features.table_files.grid import Grid
from meshnode.features.table_files.json_rows import read_json
from meshnode.features.table_files.records import BadRow, RawRow, UnreadableError, Warn
from meshnode.features.table_files.text_input import CHUNK, detect_encoding

if TYPE_CHECKING:
    from meshnode.features.table_files.workbook import Workbook

_ZIP: Final = b"PK\x03\x04"
_UNSUPPORTED: Final = {
    b"\xd0\xcf\x11\xe0": "an .xls or password-protected workbook: save it as .xlsx without a password, or as CSV",
    b"\x1f\x8b": "compressed with gzip: unpack it first",
    b"SQLite format 3\0": "an SQLite database: use `meshnode adopt`",
}


def check_options(options: ImportOptions) -> None:
    for name, allowed in (("format", IMPORT_FORMATS), ("decimal", (".", ",")), ("footer", ("skip", "keep"))):
        if getattr(options, name) not in (None, *allowed):
            raise UsageError(f"{name} must be one of {', '.join(map(repr, allowed))}")
    if options.delimiter is not None and (len(options.delimiter) != 1 or options.delimiter in '"\r\n'):
        raise UsageError("--delimiter must be one character, other than a quote or a line break")
    if options.create != bool(options.key):
        raise UsageError("--create and --key COLUMN must be given together")
    try:
        # This raises unless the name is that of a text encoding.
        io.TextIOWrapper(io.BytesIO(), encoding=options.encoding or "utf-8")
    except (LookupError, ValueError) as error:
        raise UsageError(f"unknown encoding {options.encoding!r}") from error


class Source:
    """A seekable file, which can be read several times. Methods raise UnreadableError."""

    def __init__(self, file: BinaryIO, name: str, options: ImportOptions, warn: Warn) -> None:
        self._file, self._name, self._options, self._warn = file, name, options, warn
        self.delimiter: str | None = None  # known once a delimited file has been read

    def rows(self, columns: ColumnMatcher) -> Iterator[RawRow | BadRow]:
        if self._format == "xlsx":
            return self._worksheet_rows(columns)
        if self._format in ("json", "jsonl"):
            return read_json(self._file, self._encoding, columns, self._warn)
        return self._delimited_rows(columns)

    @cached_property
    def _format(self) -> str:
        """The format from `--format`, a ZIP signature, the file's name or its first characters, in that order."""
        self._file.seek(0)
        first = self._file.read(CHUNK)
        for magic, problem in _UNSUPPORTED.items():
            if first.startswith(magic):
                raise UnreadableError(1, f"the file is {problem}")
        if named := self._options.format or ("xlsx" if first.startswith(_ZIP) else format_of(self._name)):
            return named
        start = "".join(first.decode(self._encoding, "ignore").lstrip("\ufeff").split())
        return "json" if start.startswith(("{", "[{", "[]")) else "csv"

    @cached_property
    def _encoding(self) -> str:
        return self._options.encoding or detect_encoding(self._file)

    @cached_property
    def _workbook(self) -> Workbook:
        from meshnode.features.table_files.workbook import Workbook  # openpyxl is slow to import

        return Workbook(self._file)

    def _delimited_rows(self, columns: ColumnMatcher) -> Iterator[RawRow | BadRow]:
        """Try each delimiter, with and without padding, and read the file in the way that gives the best header."""
        options, file, encoding = self._options, self._file, self._encoding
        # A .tsv name only makes the tab win ties, whereas --format tsv allows no other delimiter.
        usual = sorted(USUAL_DELIMITERS, key=lambda each: each != "\t") if self._format == "tsv" else USUAL_DELIMITERS
        delimiters = options.delimiter or ("\t" if options.format == "tsv" else usual)
        headers = {}
        for delimiter in delimiters:
            for padded in (False, True):
                records = read_records(file, encoding, delimiter, padded=padded, within=HEADER_CHARACTERS)
                headers[delimiter, padded] = find_header(records, columns)
                records.close()
        header = best_header(headers.values())
        self.delimiter, padded = next(layout for layout, each in headers.items() if each is header)
        # Spaces in cells are data, unless the header shows that the file puts them after delimiters.
        padded = padded or any(name.startswith(" ") and name.strip() for name in header.names[1:])
        if padded and isinstance(stripped := headers[self.delimiter, True], Header):
            header = stripped
        records = read_records(file, encoding, self.delimiter, padded=padded)
        return Grid(header, columns, options, self._warn).rows(records)

    def _worksheet_rows(self, columns: ColumnMatcher) -> Iterator[RawRow | BadRow]:
        """Read the worksheet that --sheet names, or else the visible one with the best header."""
        book, wanted = self._workbook, self._options.sheet
        if wanted is not None and wanted not in book.sheets:
            raise UnreadableError(1, f"no worksheet {wanted!r}: pass --sheet with one of {_listed(book.sheets)}")
        sheets = book.visible if wanted is None else [wanted]
        headers = {sheet: find_header(book.records(sheet), columns) for sheet in sheets}
        fitting = [sheet for sheet, each in headers.items() if isinstance(each, Header) and each.missing_key is None]
        if len(fitting) > 1:
            raise UnreadableError(1, f"several worksheets fit the table: pass --sheet with one of {_listed(fitting)}")
        header = best_header(headers.values())
        sheet = next(sheet for sheet, each in headers.items() if each is header)
        if sum(each is not None for each in headers.values()) > 1:  # a blank worksheet gives None
            self._warn(header.record.line, f"only the worksheet {sheet!r} was read")
        book.warn_about(sheet, header.record.line, self._warn)  # merged cells, and formulas with doubtful results
        return Grid(header, columns, self._options, self._warn, ragged=True).rows(book.records(sheet))


def _listed(names: list[str]) -> str:
    return ", ".join(map(repr, names))
