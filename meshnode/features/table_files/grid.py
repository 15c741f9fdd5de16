"""Turns the records below a header into rows, leaving out blank rows, repeated headers and a footer."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshnode.api.column_values import affinity
from meshnode.api.views.common import ColumnView
from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.features.table_files.cell_text import FORMULA, MARK, TOTALS_LABEL, needs_mark
from meshnode.features.table_files.cells import BLOB_LITERAL
from meshnode.features.table_files.columns import ColumnMatcher, Header
from meshnode.features.table_files.records import (
    BadCell,
    BadRow,
    FileRecord,
    MarkedText,
    RawRow,
    UnreadableError,
    Warn,
    is_blank,
)

FOOTER_RECORDS: Final = 20  # a longer run of rows is data
# A footnote mark, a label such as "Source:", East Asian punctuation, or at least four words.
_NOTE_TEXT: Final = re.compile(r"[*†‡※©¹²³]|[(\[]?\w[)\]] |# |\D{1,40}: |.*[：。]|(\S++\s++){3}\S")
_NOTE_LABEL: Final = re.compile(
    r"(data |foot)?(sources?|notes?|quelle|fuente|fonte|出典|資料|来源|注) ?([:：]|$)", re.I
)
_ANY_LABEL: Final = re.compile(f"{TOTALS_LABEL.pattern}|{_NOTE_LABEL.pattern}", re.I)
_NOTE_CHARACTERS: Final = 32_767  # Excel's limit for a cell; a possible footer is held in memory
_EXPORTED_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]{0,18})(?P<real>(\.[0-9]+)?(e[+-][0-9]+)?)")


class Grid:
    """The body of a delimited file or a worksheet. With `ragged`, records may omit empty cells at their end."""

    def __init__(
        self, header: Header, columns: ColumnMatcher, options: ImportOptions, warn: Warn, *, ragged: bool = False
    ) -> None:
        header.check(columns)
        self._header, self._matcher, self._options, self._warn, self._ragged = header, columns, options, warn, ragged
        try:
            named = iter(columns.match([name for name in header.names if name.strip()]))
        except UsageError as error:
            raise UnreadableError(header.record.line, str(error)) from error
        # By position in the file. None stands for an unnamed or ignored column.
        self._columns = [next(named) if name.strip() else None for name in header.names]
        self._named = [(at, column) for at, column in enumerate(self._columns) if column is not None]
        self._unnamed = [at for at, name in enumerate(header.names) if not name.strip()]
        self._text_at = [at for at, column in enumerate(self._columns) if column and affinity(column.type) == "text"]
        self._quotes_text = bool(header.record.quoted and all(header.record.quoted))  # as `export` does
        self._extra: int | None = None  # empty cells that every record has beyond the header
        self._after_blank: set[int] = set()  # the lines of held records that directly follow a blank row
        self._shape = _Shape(len(self._columns)) if options.footer == "skip" else None

    def rows(self, records: Iterable[FileRecord | BadRow]) -> Iterator[RawRow | BadRow]:
        """Yield the rows. `records` is the whole file, including the header.

        Records that look like notes or totals are held back. They are data after all if an ordinary row follows.
        """
        if self._header.titles:
            self._warn(self._header.record.line, "this line is the header; the text above it was skipped")
        footer: list[FileRecord] = []
        blank_line = -1
        after_blank = has_rows = labels_are_data = False
        possible_note_line: int | None = None  # the line from which every imported row could be a note
        for record in records:
            if record.line <= self._header.record.line:
                continue
            if isinstance(record, FileRecord):
                if not (filled := record.filled()):
                    after_blank, blank_line = True, record.line
                    continue
                if self._is_header(record):
                    self._warn(record.line, "a repeated header was skipped")
                    continue
                # Nearly every record has several cells and no label, which rules out all kinds of footer.
                in_doubt = has_rows and (len(filled) == 1 or self._shape or _ANY_LABEL.match(str(filled[0])))
                if in_doubt and self._belongs_to_footer(footer, record, filled, after_blank=after_blank):
                    footer.append(record)
                    if record.line == blank_line + 1:
                        self._after_blank.add(record.line)
                    continue
                # Too little evidence for a footer: import the row, but warn if no ordinary row follows.
                could_be_note = in_doubt and (
                    self._is_note(record, filled, set_apart=True)
                    or (possible_note_line and len(filled) == 1)
                    or (not labels_are_data and _has_label(record))
                )
                # If even the first row has a label such as "Source:", labels do not mark notes in this file.
                labels_are_data = labels_are_data if has_rows else _has_label(record)
                possible_note_line = (possible_note_line or (footer or [record])[0].line) if could_be_note else None
            if self._shape is not None and isinstance(record, FileRecord):
                self._shape.learn([*footer, record])
            if footer:
                yield from map(self._row, footer)
                footer.clear()
                self._after_blank.clear()
            after_blank, has_rows = False, True
            yield self._row(record) if isinstance(record, FileRecord) else record
        if possible_note_line and self._options.footer != "keep":
            self._warn(possible_note_line, "the rows from here on were read as data, but may be a note")
        yield from map(self._row, self._footer_to_import(footer))

    def _is_header(self, record: FileRecord) -> bool:
        """Return whether the record repeats the header, as in concatenated files. A single cell could be data."""
        first, names = record.cells[0], self._header.names
        return len(names) > 1 and record.cells[1:] == names[1:] and str(first).lstrip("\ufeff") == names[0]

    def _belongs_to_footer(
        self, footer: list[FileRecord], record: FileRecord, filled: list[Any], *, after_blank: bool
    ) -> bool:
        """Return whether the record starts or continues a footer. Any lone cell, such as a link, continues one."""
        fits = (
            (bool(footer) and len(filled) == 1 < len(self._columns))
            or self._is_note(record, filled, set_apart=after_blank)
            or self._is_totals(record, filled)
            or (self._shape is not None and self._shape.is_unlike(record, filled))
        )
        return fits and len(footer) < FOOTER_RECORDS and sum(len(str(cell)) for cell in filled) <= _NOTE_CHARACTERS

    def _is_note(self, record: FileRecord, filled: list[Any], *, set_apart: bool) -> bool:
        """Return whether the record's non-blank cells, `filled`, are a lone cell of prose.

        Unless a blank row sets it apart from the data, that takes more evidence. Quoting like that of `export`, which
        writes no notes, then rules it out.
        """
        if len(filled) > 1 or len(self._columns) == 1 or isinstance(filled[0], BadCell):
            return False
        text = str(filled[0])[:_NOTE_CHARACTERS].strip()
        if set_apart:
            return " " in text or text.endswith((".", ":")) or bool(_NOTE_TEXT.match(text))
        return (text.endswith(":") or bool(_NOTE_TEXT.match(text))) and not self._exported_quoting(record)

    def _is_totals(self, record: FileRecord, filled: list[Any]) -> bool:
        """Return whether the first non-blank cell, `filled[0]`, is a label such as "Total" in place of a key."""
        if not (isinstance(filled[0], str) and TOTALS_LABEL.fullmatch(filled[0])):
            return False
        cells = zip(self._columns, record.cells, strict=False)
        keys = [cell for column, cell in cells if column and column.name in self._matcher.key_names]
        return filled[0] in keys or all(map(is_blank, keys))

    def _footer_to_import(self, footer: list[FileRecord]) -> list[FileRecord]:
        """Return those of the trailing notes or totals to import. Raises UnreadableError if `--footer` must decide."""
        if not footer or self._options.footer == "keep":
            return footer
        if self._options.footer == "skip":
            return self._rows_above_notes(footer)
        raise UnreadableError(
            footer[0].line,
            f"the row {str(footer[0].filled()[0])[:40]!r} looks like a totals row or a note: pass --footer skip to "
            "leave it out, or --footer keep to import it",
        )

    def _rows_above_notes(self, footer: list[FileRecord]) -> list[FileRecord]:
        """Return the held records that are data after all, since only their shape is unusual and no note adjoins."""
        start = next((at for at, record in enumerate(footer) if self._reads_as_footer(record)), len(footer))
        if start < len(footer) and not self._is_totals(footer[start], footer[start].filled()):
            while start and footer[start].line not in self._after_blank:
                start -= 1
            if len(footer[start].filled()) > 1 or not self._reads_as_footer(footer[start]):
                self._warn(footer[start].line, "the rows from here on were skipped as notes")
        if start:
            self._warn(footer[0].line, "the rows from here on were read as data, but may be a note")
        return footer[:start]

    def _reads_as_footer(self, record: FileRecord) -> bool:
        """Return whether a held record is a totals row, or has a cell that reads like a note."""
        filled, set_apart = record.filled(), any(line <= record.line for line in self._after_blank)
        has_note = any(self._is_note(record, [cell], set_apart=set_apart) for cell in filled)
        return has_note or self._is_totals(record, filled)

    def _row(self, record: FileRecord) -> RawRow | BadRow:
        """Map a record's cells to their columns, or return a BadRow if it has the wrong number of cells."""
        cells, width = record.cells, len(self._columns)
        if self._extra is None:  # the first row shows how many trailing delimiters this file's rows have
            self._extra = len(cells) - width if len(cells) > width and all(map(is_blank, cells[width:])) else 0
        if len(cells) != width and not self._fits(cells):
            return BadRow(record.line, f"{len(cells)} fields, but the header has {width}")
        for at in (*self._unnamed, *range(width, len(cells))):
            if at < len(cells) and not is_blank(cells[at]) and not self._options.ignore_unknown:
                problem = f"column {at + 1} has values but no name: name it, or pass --ignore-unknown"
                raise UnreadableError(record.line, problem)
        if len(cells) < width:
            cells = cells + [""] * (width - len(cells))
        if quoted := self._exported_quoting(record):
            values = {column.name: self._exported(cells[at], column, quoted, at) for at, column in self._named}
            return RawRow(record.line, values)
        values = {}
        for at, column in self._named:
            cell = cells[at]
            values[column.name] = self._marked(cell, record) if isinstance(cell, str) and cell[:1] == MARK else cell
        return RawRow(record.line, values)

    def _fits(self, cells: list[Any]) -> bool:
        """Return whether a record of another width differs from the header only in trailing empty columns."""
        width = len(self._columns)
        if len(cells) < width:
            return self._ragged or all(at in self._unnamed for at in range(len(cells), width))
        return self._ragged or (len(cells) - width == self._extra and all(map(is_blank, cells[width:])))

    def _exported_quoting(self, record: FileRecord) -> list[bool] | None:
        """Return which cells are quoted, if the header and the record quote all their text as `export` does."""
        if not self._quotes_text or len(record.cells) != len(self._columns):
            return None
        quoted, cells = record.quoted or [False] * len(record.cells), record.cells
        # In a text column, `export` leaves only null and blobs unquoted.
        bare = (cells[at] for at in self._text_at if cells[at] and not quoted[at])
        return quoted if all(map(BLOB_LITERAL.fullmatch, bare)) else None

    def _exported(self, cell: str, column: ColumnView, quoted: list[bool], at: int) -> Any:
        """Read a cell as `export` wrote it: text is quoted, and a bare cell is a blob, a number or null."""
        untyped = affinity(column.type) == "any"
        if quoted[at]:
            # Remove a leading apostrophe only where `export` would have added it to mark the cell as text.
            if cell.startswith(MARK) and needs_mark(cell, column, is_key=column.name in self._matcher.key_names):
                return MarkedText(cell[1:])
            # Some programs quote every cell, and then quotes do not prove that it is text.
            return MarkedText(cell) if untyped and cell.strip() and not all(quoted) else cell
        if blob := BLOB_LITERAL.fullmatch(cell):
            return bytes.fromhex(blob[1])
        if affinity(column.type) in ("any", "blob") and (number := _EXPORTED_NUMBER.fullmatch(cell)):
            return float(cell) if number["real"] else int(cell)
        return cell or None

    def _marked(self, cell: str, record: FileRecord) -> str:
        """Read another program's marked cell. `--unescape` turns `'=A1`, a guard against formulas, into `=A1`."""
        if FORMULA.match(cell.lstrip(MARK)):
            if self._options.unescape:
                return cell[1:]
            self._warn(record.line, "an apostrophe before formula-like text was kept: pass --unescape to remove it")
        return cell


class _Shape:
    """What the rows so far have in common, by which loose notes below them stand out."""

    def __init__(self, width: int) -> None:
        self._has_words: dict[int, bool] = {}  # by column, once it has had a value
        self._has_lone_cells = width == 1

    def learn(self, records: list[FileRecord]) -> None:
        for record in records:
            self._has_lone_cells = self._has_lone_cells or len(record.filled()) == 1
            for at, cell in enumerate(record.cells):
                if not (self._has_words.get(at) or is_blank(cell)):
                    self._has_words[at] = _has_word(cell)

    def is_unlike(self, record: FileRecord, filled: list[Any]) -> bool:
        """Return whether a record has only words, and is the first lone cell or has them in a column of numbers."""
        if not all(map(_has_word, filled)):
            return False
        columns = (self._has_words.get(at, True) for at, cell in enumerate(record.cells) if not is_blank(cell))
        return (len(filled) == 1 and not self._has_lone_cells) or not all(columns)


def _has_word(cell: Any) -> bool:
    return isinstance(cell, str) and any(map(str.isalpha, cell))


def _has_label(record: FileRecord) -> bool:
    """Return whether the record starts with a label such as "Source:". Without the colon, it must stand alone."""
    first = record.cells[0]
    found = _NOTE_LABEL.match(first) if isinstance(first, str) else None
    return found is not None and (found[0].endswith((":", "：")) or len(record.filled()) == 1)
