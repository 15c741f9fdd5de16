"""Reads the worksheets of an Excel workbook as records.

openpyxl reads the list of sheets and the styles. Its reader of rows is not used, because it drops rows that are out of
order, unescapes text in part, shows a formula or its result but not both, and cannot read Strict Open XML.
"""

from __future__ import annotations

import datetime
import re
import warnings
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Any, BinaryIO, Final, NamedTuple
from xml.etree.ElementTree import Element

from openpyxl.reader.excel import ExcelReader
from openpyxl.styles.numbers import BUILTIN_FORMATS, BUILTIN_FORMATS_MAX_SIZE
from openpyxl.styles.stylesheet import apply_stylesheet
from openpyxl.utils.cell import coordinate_to_tuple, get_column_letter, range_boundaries
from openpyxl.utils.datetime import from_excel, from_ISO8601, to_excel
from openpyxl.utils.escape import unescape
from openpyxl.xml.constants import SHARED_STRINGS

from meshnode.features.table_files.records import BadCell, FileRecord, UnreadableError, Warn
from meshnode.features.table_files.workbook_archive import SHEET_ROWS, CheckedArchive
from meshnode.limits import IMPORTED_ROW_BYTES, MIB

_RANGES_LISTED: Final = 5
# Approximations of the built-in East Asian and Thai formats, which openpyxl lacks (ECMA-376 part 1, 18.8.30).
_LOCAL_FORMATS: Final = dict.fromkeys((*range(27, 37), *range(50, 59), *range(71, 82)), "y-m-d") | {79: "[h]:mm:ss"}
# Literal text, padding, colours, locales, fractions of a second, and names of the default format.
_DECORATION: Final = re.compile(r'"[^"]*"|[\\_*].|\[(?![hms]+\])[^\[\]]*\]|(?<=[s\]])\\?[.,]0+|general|standard')
_DATE_CODE: Final = re.compile(r"[dmhys]|aaa|bb|\bg*e+\b")  # the last three: weekday, Buddhist year, year of an era
_MILLISECOND: Final = datetime.timedelta(milliseconds=1)


class Workbook:
    """An open workbook. Raises UnreadableError if the file is damaged or too large."""

    def __init__(self, file: BinaryIO) -> None:
        with _reading(1):
            reader: Any = ExcelReader(file, read_only=True, keep_links=False)
            self._archive = reader.archive = CheckedArchive(file)
            reader.read_manifest()
            reader.read_workbook()
            apply_stylesheet(self._archive, reader.wb)
            strings = reader.package.find(SHARED_STRINGS)
            self._cells = CellReader(reader.wb, self._archive.items(strings.PartName[1:]) if strings else ())
            # Skip sheets whose part is missing from the archive, and chart sheets, which have no cells.
            worksheets = [
                (sheet, link.target)
                for sheet, link in reader.parser.find_sheets()
                if link.target in reader.valid_files and "chartsheet" not in link.Type
            ]
        self._parts = {sheet.name: part for sheet, part in worksheets}
        self._wants_calculation = any(scan.wants_calculation for scan in self._archive.scans.values())
        self.sheets: list[str] = list(self._parts)
        self.visible: list[str] = [sheet.name for sheet, _ in worksheets if sheet.state == "visible"]

    def records(self, sheet: str) -> Generator[FileRecord, None, None]:
        with _reading(1):
            scan = self._archive.scan(self._parts[sheet])
        # Programs that cannot calculate store 0 for every formula, and ask the next program to calculate.
        calculated = scan.has_results or not (self._wants_calculation or scan.wants_calculation)
        reader, line = _RowReader(self._cells, calculated=calculated), 1
        with closing(self._archive.items(self._parts[sheet])) as rows:
            while True:
                with _reading(line):
                    if (row := next(rows, None)) is None:
                        return
                    record = reader.read(row, line)
                # The XML omits empty rows, but they matter: one sets a footer apart from the data.
                yield from (FileRecord(blank, []) for blank in range(line, record.line))
                yield record
                line = record.line + 1

    def warn_about(self, sheet: str, header_line: int, warn: Warn) -> None:
        """Warn about cells below the header that a spreadsheet may show with another value."""
        with _reading(header_line):
            scan = self._archive.scan(self._parts[sheet])
            bounds = ((range_boundaries(cells), cells) for cells in scan.merged)
            merged = sorted((top or 1, cells) for (_, top, _, bottom), cells in bounds if (bottom or 0) > header_line)
        if merged:
            listed = ", ".join(cells for _, cells in merged[:_RANGES_LISTED])
            more = f" and {len(merged) - _RANGES_LISTED} more" if len(merged) > _RANGES_LISTED else ""
            warn(merged[0][0], f"merged cells ({listed}{more}) are empty except for the first: unmerge and fill them")
        wants_calculation = self._wants_calculation or scan.wants_calculation
        if scan.has_results and wants_calculation:
            warn(header_line, "the results of formulas may be out of date: recalculate and save the workbook")
        elif scan.has_formulas and not (scan.has_results or wants_calculation):
            warn(header_line, "every formula gives 0 or nothing: if that is wrong, recalculate and save the workbook")


class _RowReader:
    def __init__(self, cells: CellReader, *, calculated: bool) -> None:
        self._cells, self._calculated = cells, calculated
        self._uncalculated: dict[int, int] = {}  # by column, the last line that a formula without a result fills

    def read(self, row: Element, next_line: int) -> FileRecord:
        """Convert a row element. Rows and cells without a position (`r`) follow the previous one."""
        line = int(float(row.get("r", next_line)))
        if line < next_line:
            raise ValueError(f"row {line} is out of order")
        if line > SHEET_ROWS:
            raise UnreadableError(line, f"the worksheet has more than {SHEET_ROWS} rows")
        self._uncalculated = {column: last for column, last in self._uncalculated.items() if last >= line}
        values: dict[int, Any] = {}
        column = size = 0
        for cell in row.findall("c"):
            column = coordinate_to_tuple(name)[1] if (name := cell.get("r")) else column + 1
            self._note_formula(cell, column, line)
            if column in self._uncalculated and not cell.findtext("v", "").strip("0."):
                continue  # an empty or zero value (`v`) is a placeholder, and becomes a BadCell below
            if (value := self._cells.value(cell, name or _cell_name(column, line))) != "":
                values[column] = value
            # Many cells can refer to one large shared string.
            if isinstance(value, str) and (size := size + len(value)) > IMPORTED_ROW_BYTES:
                raise UnreadableError(line, f"the row exceeds the limit of {IMPORTED_ROW_BYTES // MIB} MiB")
        for column in self._uncalculated.keys() - values.keys():
            problem = f"the formula in {_cell_name(column, line)} has no stored result"
            values[column] = BadCell(f"{problem}: recalculate and save the workbook")
        return FileRecord(line, [values.get(at + 1, "") for at in range(max(values, default=0))])

    def _note_formula(self, cell: Element, column: int, line: int) -> None:
        """If a cell's formula has no usable stored result, mark the cells that it fills, for `read` to reject."""
        if (formula := cell.find("f")) is None:
            return
        # `_calculated` is False if the sheet's results are placeholders. `v` is the result and `t` its type.
        if self._calculated and (cell.findtext("v") or cell.get("t") in ("str", "inlineStr")):  # text may be empty
            return
        right = bottom = None
        if formula.get("t") in ("array", "dataTable") and (filled := formula.get("ref")):
            _, _, right, bottom = range_boundaries(filled)  # only its first cell has the formula
        self._uncalculated.update(dict.fromkeys(range(column, (right or column) + 1), bottom or line))


def _cell_name(column: int, line: int) -> str:
    return f"{get_column_letter(column)}{line}"


@contextmanager
def _reading(line: int) -> Iterator[None]:
    """Turn any parser error in the block into an UnreadableError at this line."""
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", module="openpyxl")  # about styles and extensions that it drops
            yield
    except UnreadableError:
        raise
    except Exception as error:  # whatever the ZIP and XML parsers raise
        raise UnreadableError(
            line, f"cannot read the workbook ({error!s:.200}): save it again as .xlsx or CSV"
        ) from error


class _Format(NamedTuple):
    is_date: bool = False  # or a time or duration
    is_duration: bool = False
    has_hours: bool = False
    digits: int = 0  # of a code with leading zeros


_GENERAL: Final = _Format()


class CellReader:
    """Converts cells to values, given the styles and shared strings. Only its format makes a number a date."""

    def __init__(self, book: Any, strings: Iterable[Element]) -> None:
        self._epoch = book.epoch
        # Kept as UTF-8, because one emoji makes a `str` take four bytes for every character.
        self._strings = [_rich_text(each).encode(errors="surrogatepass") for each in strings]
        # Number formats by id. The workbook's custom formats are numbered after the built-in ones.
        codes = {**BUILTIN_FORMATS, **_LOCAL_FORMATS, **dict(enumerate(book._number_formats, BUILTIN_FORMATS_MAX_SIZE))}
        formats = {number: _parse_format(code) for number, code in codes.items()}
        self._formats = {at: formats.get(style.numFmtId, _GENERAL) for at, style in enumerate(book._cell_styles)}

    def value(self, cell: Element, name: str) -> Any:
        """Return text, a number, a boolean or a BadCell. An empty cell is empty text."""
        # `t` is the type: n(umber), s(hared string), b(oolean), d(ate), e(rror), or text.
        kind, text = cell.get("t", "n"), cell.findtext("v")
        if kind == "inlineStr" and (inline := cell.find("is")) is not None:
            return _rich_text(inline)
        if kind == "e":
            return BadCell(f"cell {name} contains the error {text!s:.40}")
        if not text:
            return ""
        if kind == "s":
            return self._strings[int(text)].decode(errors="surrogatepass")
        if kind == "b":
            return bool(int(text))
        if kind not in ("n", "d"):
            return _unescaped(text)
        format = self._formats.get(int(cell.get("s") or 0), _GENERAL)
        if kind == "n" and not format.is_date:
            number = float(text) if "." in text or "e" in text.lower() else int(text)
            # A zero-padded format such as 00000 gives text, to keep the leading zeros.
            return str(number).zfill(format.digits) if format.digits and isinstance(number, int) else number
        try:
            return _date_text(self._date(kind, text, format), format)
        except (OverflowError, ValueError):
            return BadCell(f"cell {name} is formatted as a date, but {text:.40} is not one")

    def _date(self, kind: str, text: str, format: _Format) -> Any:
        """Convert a day number (`kind` is "n") or ISO 8601 text to a date, time or duration."""
        if kind == "n":
            return from_excel(float(text), self._epoch, timedelta=format.is_duration)
        value: Any = from_ISO8601(text)
        # openpyxl cuts off after milliseconds, which would turn 12:29:59.9999998 into 12:29:59.999.
        carry = _MILLISECOND / datetime.timedelta(days=1) if re.search(r"\.\d{3}[5-9]", text) else 0
        if carry or format.is_duration:
            days = to_excel(value, self._epoch)  # type: ignore[no-untyped-call]
            return from_excel(days + carry, self._epoch, timedelta=format.is_duration)
        return value


def _parse_format(code: str) -> _Format:
    """Classify an Excel number format, such as `00000` (zero-padded), `d/m/yy` (date) or `[h]:mm` (duration)."""
    if re.fullmatch("0{2,255}", code):
        return _Format(digits=len(code))
    # Ignore literal text, colours and locales, and the sections after the one for positive numbers.
    codes = _DECORATION.sub(" ", code.lower()).partition(";")[0]
    if re.search("[0#]", codes) or not _DATE_CODE.search(codes):  # 0 and # are digit placeholders
        return _GENERAL
    return _Format(is_date=True, is_duration="[" in codes, has_hours="h" in codes)


def _date_text(value: datetime.date | datetime.time | datetime.timedelta, format: _Format) -> str:
    """Format as ISO 8601, or a duration as H:MM:SS. Midnight is left out unless the cell's format shows hours."""
    if isinstance(value, datetime.datetime):
        return value.isoformat(" ") if format.has_hours or value.time() != datetime.time() else value.date().isoformat()
    if not isinstance(value, datetime.timedelta):
        return value.isoformat()
    minutes, milliseconds = divmod(round(abs(value) / _MILLISECOND), 60_000)
    text = f"{'-' if value.days < 0 else ''}{minutes // 60}:{minutes % 60:02}:{milliseconds / 1000:06.3f}"
    return text.removesuffix(".000")


def _rich_text(element: Element) -> str:
    """Join the runs of a text, without its phonetic guides."""
    return "".join(_unescaped(run.findtext("t", "")) for run in (element, *element.findall("r")))


def _unescaped(text: str) -> str:
    """Decode the `_xHHHH_` escapes of Open XML."""
    if "_x" not in text:
        return text
    # An escape is a UTF-16 code unit, so an emoji takes two.
    return unescape(text).encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")
