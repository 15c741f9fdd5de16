"""Turns the records below a header into rows, leaving out blank rows, repeated headers and a footer."""

import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

from meshnode.api.column_values import affinity
from meshnode.api.views.common import ColumnView
from meshnode.api.views.table_files import ImportOptions
from meshnode.review.table_files.cell_text import BLOB_LITERAL, MARK, TOTALS_LABEL, needs_mark
from meshnode.review.table_files.columns import GENERATED_KEY, HEADER_RECORDS, ColumnMatcher, names_in
from meshnode.review.table_files.records import (
    BadRow,
    FileRecord,
    MarkedText,
    RawRow,
    UnreadableError,
    Warn,
    is_blank,
)

HEADER_ADVICE: Final = "pass --header LINE with the line that has the column names"
FOOTER_RECORDS: Final = 20  # a longer run of rows is data
_TITLES_WITHOUT_KEY: Final = 4  # more lines may be the rows of a table with one column
_NOTE_CHARACTERS: Final = 32_767  # Excel's limit for a cell; a possible footer is held in memory
# A label of totals that ends at a word's end, as in "Total 2024", or one of the labels that Excel adds itself.
_TOTALS: Final = re.compile(rf"{TOTALS_LABEL.pattern}((?<!\w)|$)|(average|(gesamt)?ergebnis|eindtotaal|summa)$", re.I)
_LABEL: Final = re.compile(rf"{_TOTALS.pattern}|(sources?|notes?)(: |$)|[^:]{{1,40}}:$", re.I)
_WORD: Final = re.compile(r"\w[\w.@/+-]*")
_NUMBER_AS_NAME: Final = re.compile(r"(?![12][0-9]{3}$)-?[0-9][0-9.,]*")  # a year can name a column
_EXPORTED_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]{0,18})(?P<real>(\.[0-9]+)?(e[+-][0-9]+)?)")


class Grid:
    """The body of a delimited file or a worksheet. With `ragged`, records may omit empty cells at their end."""

    def __init__(
        self, header: FileRecord, columns: ColumnMatcher, options: ImportOptions, warn: Warn, *, ragged: bool
    ) -> None:
        self._header, self._matcher, self._options, self._warn, self._ragged = header, columns, options, warn, ragged
        # No known name confirms the header of a new table without a key.
        self._is_guessed = columns.growing and columns.generates_key and options.header is None
        names = names_in(header)
        _check_header(header.line, names, columns, is_guessed=self._is_guessed)
        positions = [at for at, name in enumerate(names) if columns.renamed(name).strip()]
        found = columns.match(header.line, [names[at] for at in positions])
        self._named = [(at, column) for at, column in zip(positions, found, strict=True) if column]
        self._unnamed = sorted(set(range(len(names))).difference(positions))
        self._last_named = positions[-1]
        self._text_at = [at for at, column in self._named if affinity(column.type) == "text"]
        self._numbers_at = [at for at, column in self._named if affinity(column.type) in ("integer", "real")]
        keys = (at for at, column in self._named if column.name in columns.key_names)
        others = (at for at, column in self._named if column.name != GENERATED_KEY.name)
        self._key_at = next(chain(keys, others), 0)  # in a file without a key, the first column names the row
        self._quotes_text = bool(header.quoted and all(header.quoted))  # as `export` does
        self._titles = 0
        self._first_width = 0  # shows how many trailing delimiters this file's rows have

    def rows(self, records: Iterable[FileRecord | BadRow]) -> Iterator[RawRow | BadRow]:
        """Yield the rows. `records` is the whole file, including the header.

        Records that may be a footer are held back. They are data if an ordinary row follows.
        """
        held: list[FileRecord] = []
        has_rows = False
        for record in records:
            if isinstance(record, BadRow):
                if record.line > self._header.line:
                    yield record
                continue
            if not (filled := record.filled()) or self._is_heading(record):
                continue
            if has_rows and len(held) < FOOTER_RECORDS and self._may_be_footer(record, filled):
                held.append(record)
                continue
            while held:
                yield self._row(held.pop(0))
            yield self._row(record)
            has_rows = True
        yield from map(self._row, self._without_footer(held))

    def _is_heading(self, record: FileRecord) -> bool:
        """Return whether a record is a title or the header, which concatenated files repeat."""
        if record.line < self._header.line:
            self._titles += 1
            if self._is_guessed and self._titles > _TITLES_WITHOUT_KEY:
                raise UnreadableError(self._header.line, f"the lines above may be titles or rows: {HEADER_ADVICE}")
            self._warn(self._header.line, "this line is the header; the text above it was skipped")
        if record.line <= self._header.line:
            return True
        cells, names = record.cells, self._header.cells
        return len(names) > 1 and cells[1:] == names[1:] and str(cells[0]).lstrip("\ufeff") == str(names[0])

    def _may_be_footer(self, record: FileRecord, filled: list[Any]) -> bool:
        """Return whether a record has a single cell or starts with a label, such as `Total` or `Source:`."""
        first, key = str(filled[0]), self._key_cell(record)
        is_lone = len(filled) == 1 < len(self._header.cells)
        is_unlabelled_total = self._matcher.generates_key and is_blank(key)
        has_label = _LABEL.match(first) or (key is not filled[0] and _LABEL.match(str(key)))
        if not (is_lone or is_unlabelled_total or has_label) or len(first) > _NOTE_CHARACTERS:
            return False
        if TOTALS_LABEL.fullmatch(first) or not self._is_exported(record):
            return True
        # `export` writes no notes, but neither does it write a quoted cell in a column of numbers without a mark.
        quoted = (record.cells[at] for at in self._numbers_at if record.quoted and record.quoted[at])
        return any(not cell.startswith(MARK) for cell in quoted)

    def _key_cell(self, record: FileRecord) -> Any:
        return record.cells[self._key_at] if self._key_at < len(record.cells) else ""

    def _footer_start(self, last: list[FileRecord]) -> int | None:
        """Return which of the last records begins the footer. Those above a totals row are data."""
        for at, record in enumerate(last):
            if _TOTALS.match(str(record.filled()[0])):
                return at
        for at, record in enumerate(last):
            key, is_lone = str(self._key_cell(record)), len(record.filled()) == 1
            # A key of one word without values is a row, unless a note in another column continues it.
            if is_lone and is_blank(key):
                return max(at - 1, 0)
            if not (is_lone and _WORD.fullmatch(key)) or _LABEL.match(key):
                return at
        return None

    def _without_footer(self, last: list[FileRecord]) -> list[FileRecord]:
        """Return which of the last records to import. Raises UnreadableError if `--footer` must decide."""
        start = self._footer_start(last)
        if start is None or self._options.footer == "keep":
            return last
        if self._options.footer is None:
            label = next(filter(str.strip, names_in(last[start])), "a formula")
            raise UnreadableError(
                last[start].line,
                f"the rows from {label[:40]!r} on may be totals or notes: pass --footer skip to leave them out, or "
                "--footer keep to import them",
            )
        self._warn(last[start].line, "the rows from here on were skipped as totals or notes")
        return last[:start]

    def _row(self, record: FileRecord) -> RawRow | BadRow:
        """Map a record's cells to their columns, or return a BadRow if it has the wrong number of cells."""
        cells, width = record.cells, len(self._header.cells)
        self._first_width = self._first_width or len(cells)
        if len(cells) != width and not self._ragged and not self._differs_in_empty_cells(cells):
            problem = f"{len(cells)} fields, but the header has {width}"
            if self._is_guessed:
                raise UnreadableError(
                    record.line, f"{problem}. If line {self._header.line} is a title, {HEADER_ADVICE}"
                )
            return BadRow(record.line, problem)
        for at in (*self._unnamed, *range(width, len(cells))):
            if at < len(cells) and not is_blank(cells[at]):
                self._leave_out_unnamed(at, record.line)
        if self._is_exported(record):
            quoted = record.quoted or [False] * width
            values = {column.name: self._exported(cells[at], column, quoted, at) for at, column in self._named}
            return RawRow(record.line, values)
        values = {}
        for at, column in self._named:
            cell = cells[at] if at < len(cells) else ""
            is_marked = isinstance(cell, str) and cell[:1] == MARK and self._is_marked(cell, column)
            values[column.name] = self._resaved(cell, record.line) if is_marked else cell
        return RawRow(record.line, values)

    def _leave_out_unnamed(self, at: int, line: int) -> None:
        """Report a value in a column without a name. Raises UnreadableError unless `--ignore-unknown` allows it."""
        problem = f"column {at + 1} has values but no name on line {self._header.line}"
        if self._options.ignore_unknown:
            self._warn(line, f"{problem}, and was left out")
            return
        advice = f"If that line is a title, {HEADER_ADVICE}. Otherwise pass" if self._is_guessed else "Pass"
        raise UnreadableError(line, f"{problem}. {advice} --rename =NAME, or --ignore-unknown to leave it out")

    def _differs_in_empty_cells(self, cells: list[Any]) -> bool:
        """Return whether a record of another width differs from the header only in trailing empty columns."""
        extra = cells[len(self._header.cells) :]
        if extra:
            return len(cells) == self._first_width and all(map(is_blank, extra))
        return len(cells) > self._last_named

    def _is_exported(self, record: FileRecord) -> bool:
        """Return whether the header and the record quote all their text, as `export` does."""
        if not self._quotes_text or len(record.cells) != len(self._header.cells):
            return False
        # In a text column, `export` leaves only null and blobs unquoted.
        cells, quoted = record.cells, record.quoted
        bare = [cells[at] for at in self._text_at if not (quoted and quoted[at]) and cells[at]]
        return not bare or all(map(BLOB_LITERAL.fullmatch, bare))

    def _is_marked(self, cell: str, column: ColumnView) -> bool:
        """Return whether `export` would have added the cell's leading apostrophe."""
        return needs_mark(cell, column, is_key=column in self._matcher.table.key)

    def _exported(self, cell: str, column: ColumnView, quoted: list[bool], at: int) -> Any:
        """Read a cell as `export` wrote it: text is quoted, and a bare cell is a blob, a number or null."""
        kind = affinity(column.type)
        if quoted[at] and cell[:1] == MARK and self._is_marked(cell, column):
            return MarkedText(cell[1:])
        if quoted[at]:
            # Some programs quote every cell, and then quotes do not prove that it is text.
            is_text = kind == "any" and cell.strip() and not all(quoted)
            stays_text = kind == "numeric" and not needs_mark(cell, column, is_key=False)
            return MarkedText(cell) if is_text or stays_text else cell
        if blob := BLOB_LITERAL.fullmatch(cell):
            return bytes.fromhex(blob[1])
        if kind in ("any", "blob") and (number := _EXPORTED_NUMBER.fullmatch(cell)):
            return float(cell) if number["real"] else int(cell)
        return cell or None

    def _resaved(self, cell: str, line: int) -> str | MarkedText:
        """Read a marked cell in a file that another program saved. Raises UnreadableError if a flag must decide."""
        if not (self._options.unescape or self._options.keep_apostrophes):
            raise UnreadableError(
                line,
                f"the apostrophe in {cell[:40]!r} may be from an export that was saved again: pass --unescape to "
                "remove such apostrophes, or --keep-apostrophes",
            )
        return MarkedText(cell[1:]) if self._options.unescape else cell


def _check_header(line: int, names: list[str], columns: ColumnMatcher, *, is_guessed: bool) -> None:
    """Raise UnreadableError unless a record can be the table's header."""
    shown = ", ".join(repr(name[:40]) for name in names[:8])
    hint = " or --delimiter CHARACTER" if len(names) == 1 else ""
    if not any(map(str.strip, names)):
        raise UnreadableError(line, f"the file is empty, or has no header in its first {HEADER_RECORDS} rows")
    if key := columns.missing_key(names):
        problem = f"the header does not name the key column {key!r} of {columns.table.table} (found {shown})"
        raise UnreadableError(line, f"{problem}: add a header, or pass --rename NAME={key}{hint}")
    if is_guessed and any(map(_NUMBER_AS_NAME.fullmatch, names)):
        problem = f"the header has numbers (found {shown}), so it may be a row"
        raise UnreadableError(line, f"{problem}: add a header, or {HEADER_ADVICE}")
