"""Chooses the reader for a file, and its delimiter or worksheet."""

import io
from collections.abc import Iterator
from functools import cached_property, partial
from itertools import islice
from pathlib import PurePath
from typing import TYPE_CHECKING, BinaryIO, Final

from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.review.table_files import delimited, json_rows, text_input
from meshnode.review.table_files.columns import HEADER_RECORDS, ColumnMatcher
from meshnode.review.table_files.formats import IMPORT_FORMATS, format_of
from meshnode.review.table_files.grid import HEADER_ADVICE, Grid
from meshnode.review.table_files.records import BadRow, FileRecord, RawRow, UnreadableError, Warn

if TYPE_CHECKING:
    from meshnode.review.table_files.workbook import Workbook

_FIRST_LINES: Final = 200  # that show the format and the delimiter
_FIRST_LINE_CHARACTERS: Final = 16_384
_ZIP: Final = b"PK\x03\x04"
_UNSUPPORTED: Final = {
    b"\xd0\xcf\x11\xe0": "an .xls or password-protected workbook: save it as .xlsx without a password, or as CSV",
    b"\x1f\x8b": "compressed with gzip: unpack it first",
    b"SQLite format 3\0": "an SQLite database: use `meshnode adopt`",
}
# The other forms in Excel's "Save As". Most are text, which could pass for a CSV file with one column.
_UNSUPPORTED_SUFFIXES: Final = (".xlsb", ".ods", ".prn", ".slk", ".dif", ".xml", ".htm", ".html", ".mht", ".pdf")
_CHOICES: Final = {
    "format": IMPORT_FORMATS,
    "decimal": (".", ","),
    "footer": ("skip", "keep"),
    "merged": ("fill", "empty"),
}


def check_options(options: ImportOptions) -> None:
    for name, allowed in _CHOICES.items():
        if getattr(options, name) not in (None, *allowed):
            raise UsageError(f"{name} must be one of {', '.join(map(repr, allowed))}")
    if options.delimiter is not None and (len(options.delimiter) != 1 or options.delimiter in '"\r\n'):
        raise UsageError("--delimiter must be one character, other than a quote or a line break")
    if options.header is not None and not 1 <= options.header <= HEADER_RECORDS:
        raise UsageError(f"--header must be a line number from 1 to {HEADER_RECORDS}")
    if (options.key or options.text) and not options.create:
        raise UsageError("--key and --text need --create")
    if options.unescape and options.keep_apostrophes:
        raise UsageError("pass either --unescape or --keep-apostrophes")
    try:
        # This raises unless the name is that of a text encoding.
        io.TextIOWrapper(io.BytesIO(), encoding=options.encoding or "utf-8")
    except (LookupError, ValueError) as error:
        raise UsageError(f"unknown encoding {options.encoding!r}") from error


class Source:
    """A seekable file, which can be read several times. Methods raise UnreadableError.

    `known` has the columns that identify the header, which for a new table are only its key.
    """

    def __init__(self, file: BinaryIO, name: str, known: ColumnMatcher, options: ImportOptions, warn: Warn) -> None:
        self._file, self._name, self._known, self._options, self._warn = file, name, known, options, warn
        self._lines = partial(text_input.read_lines, file, options.encoding)

    def rows(self, columns: ColumnMatcher) -> Iterator[RawRow | BadRow]:
        if self._format == "xlsx":
            return self._worksheet_rows(columns)
        if self.delimiter:
            self._check_not_a_list(columns)
            return Grid(self._header, columns, self._options, self._warn, ragged=False).rows(self._records())
        first = next(filter(str.strip, self._first_lines), "").strip()
        if first.startswith("{") and first.endswith("}"):
            sources = json_rows.split_lines(self._lines(text_input.LINE_CHARACTERS))
        else:
            sources = json_rows.split_document(self._lines(json_rows.PIECE_CHARACTERS))
        return json_rows.read_json(sources, columns, self._warn)

    @cached_property
    def delimiter(self) -> str | None:
        """The delimiter, or None for JSON or a workbook."""
        if self._format not in ("csv", "tsv"):
            return None
        allowed = self._options.delimiter or ("\t" if self._options.format == "tsv" else delimited.DELIMITERS)
        return max(allowed, key=partial(delimited.header_fit, self._first_lines, self._known))

    @property
    def implies_decimal_point(self) -> bool:
        """Whether `1.234` is a fraction, because the file is JSON, comma-separated, or TSV as `export` quotes it."""
        if self.delimiter == "\t":
            return all(self._header.quoted or [False])
        return self.delimiter == "," or self._format in ("json", "jsonl")

    @cached_property
    def _format(self) -> str:
        """The format from `--format`, a ZIP signature, the file's name or its first characters, in that order."""
        self._file.seek(0)
        first = self._file.read(16)
        for magic, problem in _UNSUPPORTED.items():
            if first.startswith(magic):
                raise UnreadableError(1, f"the file is {problem}")
        if not self._options.format and (suffix := PurePath(self._name).suffix.lower()) in _UNSUPPORTED_SUFFIXES:
            raise UnreadableError(1, f"{suffix} files cannot be read: save it as .xlsx or CSV, or pass --format")
        if named := self._options.format or ("xlsx" if first.startswith(_ZIP) else format_of(self._name)):
            return named
        return "json" if "".join("".join(self._first_lines).split()).startswith(("{", "[{", "[]")) else "csv"

    @cached_property
    def _first_lines(self) -> list[str]:
        return list(islice(self._lines(_FIRST_LINE_CHARACTERS), _FIRST_LINES))

    def _check_not_a_list(self, columns: ColumnMatcher) -> None:
        """Raise if a title and a header with spaces may be the name of a single column, and its text with a comma."""
        if not (columns.growing and columns.generates_key) or self._options.header or self._options.delimiter:
            return
        has_title = any(map(str.strip, self._first_lines[: self._header.line - 1]))
        if has_title and delimited.is_padded(self._first_lines, self._known, self.delimiter or ","):
            advice = f"{HEADER_ADVICE}, or --delimiter tab if the file has one column"
            raise UnreadableError(self._header.line, f"this line may be the header or a row: {advice}")

    def _records(self) -> Iterator[FileRecord | BadRow]:
        assert self.delimiter
        padded = delimited.is_padded(self._first_lines, self._known, self.delimiter)
        return delimited.read_records(self._lines(text_input.LINE_CHARACTERS), self.delimiter, padded=padded)

    @cached_property
    def _header(self) -> FileRecord:
        return self._known.header(self._records())

    @cached_property
    def _workbook(self) -> Workbook:
        from meshnode.review.table_files.workbook import Workbook  # openpyxl is slow to import

        return Workbook(self._file, self._options)

    @cached_property
    def _worksheet_header(self) -> tuple[str, FileRecord]:
        """The worksheet that --sheet names, or else the only visible one that fits the table, and its header."""
        book, wanted, rank = self._workbook, self._options.sheet, self._known.rank
        sheets = book.visible if wanted is None else [wanted]
        if not sheets or sheets[0] not in book.sheets:
            raise UnreadableError(1, f"no such worksheet: pass --sheet with one of {_listed(book.sheets)}")
        headers = {sheet: self._known.header(book.records(sheet)) for sheet in sheets}
        best = max(sheets, key=lambda sheet: rank(headers[sheet]))
        fitting = [sheet for sheet in sheets if rank(headers[sheet])[0]]
        if self._known.generates_key:  # any text would fit, so leave out the worksheets that fit worse
            fitting = [sheet for sheet in fitting if rank(headers[sheet]) == rank(headers[best])]
        if len(fitting) > 1:
            raise UnreadableError(1, f"several worksheets fit the table: pass --sheet with one of {_listed(fitting)}")
        if sum(bool(header.filled()) for header in headers.values()) > 1:
            self._warn(headers[best].line, f"only the worksheet {best!r} was read")
        return best, headers[best]

    def _worksheet_rows(self, columns: ColumnMatcher) -> Iterator[RawRow | BadRow]:
        sheet, header = self._worksheet_header
        last_line = header.line
        for row in Grid(header, columns, self._options, self._warn, ragged=True).rows(self._workbook.records(sheet)):
            last_line = row.line
            yield row
        self._workbook.check_merged(sheet, header.line + 1, last_line)


def _listed(names: list[str]) -> str:
    return ", ".join(map(repr, names))
