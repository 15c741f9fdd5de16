"""Reads the worksheets of an Excel workbook as records.

openpyxl reads the list of sheets and the styles. Its reader of rows is not used, because it drops rows that are out of
order, unescapes text in part, shows a formula or its result but not both, and cannot read Strict Open XML.
"""

import datetime
import re
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, BinaryIO, Final, NamedTuple
from xml.etree.ElementTree import Element

from openpyxl.reader.excel import ExcelReader
from openpyxl.styles.numbers import BUILTIN_FORMATS, BUILTIN_FORMATS_MAX_SIZE
from openpyxl.styles.stylesheet import apply_stylesheet
from openpyxl.utils.cell import coordinate_to_tuple, get_column_letter, range_boundaries
from openpyxl.utils.datetime import from_excel, from_ISO8601, to_excel
from openpyxl.utils.escape import unescape
from openpyxl.xml.constants import SHARED_STRINGS

from meshnode.api.views.table_files import ImportOptions
from meshnode.limits import IMPORTED_ROW_BYTES, MIB
from meshnode.review.table_files.records import ROW_CELLS, BadCell, FileRecord, UnreadableError
from meshnode.review.table_files.workbook_archive import ELEMENTS, CheckedArchive, LimitError

SHEET_ROWS: Final = 1_048_576  # Excel's limit
TEXTS: Final = 4_194_304  # shared strings, which are held in memory
TEXT_BYTES: Final = 256 * MIB
# Approximations of the built-in East Asian and Thai formats, which openpyxl lacks (ECMA-376 part 1, 18.8.30).
_LOCAL_FORMATS: Final = dict.fromkeys((*range(27, 37), *range(50, 59), *range(71, 82)), "y-m-d") | {79: "[h]:mm:ss"}
# Literal text, padding, colours, locales, fractions of a second, and names of the default format.
_DECORATION: Final = re.compile(r'"[^"]*"|[\\_*].|\[(?![hms]+\])[^\[\]]*\]|(?<=[s\]])\\?[.,]0+|general|standard')
_DATE_CODE: Final = re.compile(r"[dmhys]|aaa|bb|\bg*e+\b")  # the last three: weekday, Buddhist year, year of an era
_MILLISECOND: Final = datetime.timedelta(milliseconds=1)


class Workbook:
    """An open workbook. Raises UnreadableError if the file is damaged or too large."""

    def __init__(self, file: BinaryIO, options: ImportOptions) -> None:
        with _reading(1):
            reader: Any = ExcelReader(file, read_only=True, keep_links=False)
            self._archive = reader.archive = CheckedArchive(file)
            reader.read_manifest()
            reader.read_workbook()
            apply_stylesheet(self._archive, reader.wb)
            strings = reader.package.find(SHARED_STRINGS)
            self._strings = self._read_strings(strings.PartName[1:]) if strings else []
            # Skip sheets whose part is missing from the archive, and chart sheets, which have no cells.
            worksheets = [
                (sheet, link.target)
                for sheet, link in reader.parser.find_sheets()
                if link.target in reader.valid_files and "chartsheet" not in link.Type
            ]
            settings = list(self._archive.elements(reader.parser.workbook_part_name, "calcPr"))
        # Programs that cannot calculate store 0 for every formula, and ask the next program to calculate.
        self._has_placeholders = any(each.get("fullCalcOnLoad") in ("1", "true") for each in settings)
        self._options, self._epoch, self._formats = options, reader.wb.epoch, _formats_by_style(reader.wb)
        self._parts = {sheet.name: part for sheet, part in worksheets}
        self._merged: dict[str, list[Any]] = {}  # by worksheet that was read to its end, the bounds of its ranges
        self.sheets: list[str] = list(self._parts)
        self.visible: list[str] = [sheet.name for sheet, _ in worksheets if sheet.state == "visible"]

    def records(self, sheet: str) -> Iterator[FileRecord]:
        """Yield a worksheet's rows. With `--merged fill`, each row of a merged range has its value."""
        if self._options.merged == "fill":
            return self._filled_records(sheet)
        return self._stored_records(sheet)

    def check_merged(self, sheet: str, first_line: int, last_line: int) -> None:
        """Raise UnreadableError if `--merged` must decide about these lines. Read the worksheet first."""
        for left, top, _, bottom in self._merged[sheet]:
            if self._options.merged is None and top <= last_line and bottom >= first_line:
                raise UnreadableError(
                    top,
                    f"cell {get_column_letter(left)}{top} is merged with others: pass --merged fill to repeat its "
                    "value in each of their rows, or --merged empty to leave them empty",
                )

    def _read_strings(self, part: str) -> list[bytes]:
        """Return the shared strings as UTF-8, because one emoji makes a `str` take four bytes for every character."""
        if self._archive.getinfo(part).file_size > TEXT_BYTES:
            raise LimitError(f"{TEXT_BYTES // MIB} MiB of text")
        elements = islice(self._archive.elements(part, "si"), TEXTS + 1)
        strings = [_rich_text(each).encode(errors="surrogatepass") for each in elements]
        if len(strings) > TEXTS:
            raise LimitError(f"{TEXTS} different texts")
        return strings

    def _stored_records(self, sheet: str) -> Iterator[FileRecord]:
        elements, line = self._archive.elements(self._parts[sheet], "row", "mergeCell"), 0
        merged: list[Any] = []
        while True:
            with _reading(line + 1):
                if (element := next(elements, None)) is None:
                    break
                if len(merged) > ELEMENTS:
                    raise LimitError(f"{ELEMENTS} merged ranges")
                if element.tag == "mergeCell":
                    merged.append([int(bound or 1) for bound in range_boundaries(element.attrib["ref"])])
                    continue
                record = self._record(element, line + 1)
            line = record.line
            yield record
        self._merged[sheet] = merged

    def _filled_records(self, sheet: str) -> Iterator[FileRecord]:
        if sheet not in self._merged:  # the ranges follow the rows
            for _ in self._stored_records(sheet):
                pass
        bottoms = {(top, left - 1): bottom for left, top, _, bottom in self._merged[sheet]}
        above: dict[int, tuple[int, Any]] = {}  # by position, the last line of a range and its value
        for record in self._stored_records(sheet):
            above = {at: each for at, each in above.items() if each[0] >= record.line}
            cells = dict(enumerate(record.cells))
            above |= {at: (bottoms[record.line, at], cells[at]) for at in cells if (record.line, at) in bottoms}
            cells |= {at: value for at, (_, value) in above.items()}
            yield FileRecord(record.line, _as_list(cells))

    def _record(self, row: Element, next_line: int) -> FileRecord:
        """Convert a row element. Rows and cells without a position (`r`) follow the previous one."""
        line = int(float(row.get("r", next_line)))
        if line < next_line:
            raise ValueError(f"row {line} is out of order")
        if line > SHEET_ROWS or len(row) > ROW_CELLS:
            raise LimitError(f"{SHEET_ROWS} rows of {ROW_CELLS} cells")
        values: dict[int, Any] = {}
        column = size = 0
        for cell in row.findall("c"):
            column = coordinate_to_tuple(name)[1] if (name := cell.get("r")) else column + 1
            if (value := self._value(cell, name or f"{get_column_letter(column)}{line}")) != "":
                values[column - 1] = value
            # Many cells can refer to one large shared string.
            if isinstance(value, str) and (size := size + len(value)) > IMPORTED_ROW_BYTES:
                raise LimitError(f"{IMPORTED_ROW_BYTES // MIB} MiB in one row")
        return FileRecord(line, _as_list(values))

    def _value(self, cell: Element, name: str) -> Any:
        """Return text, a number, a boolean or a BadCell. An empty cell is empty text."""
        # `t` is the type: n(umber), s(hared string), b(oolean), d(ate), e(rror), or text. `f` is a formula.
        kind, text, formula = cell.get("t", "n"), cell.findtext("v", ""), cell.find("f")
        if formula is not None and kind not in ("str", "inlineStr", "b") and self._is_placeholder(text):
            if formula.get("t") in ("array", "dataTable"):  # the other cells that it fills look like ordinary ones
                raise ValueError(f"the array formula in {name} has no stored result")
            return BadCell(f"the formula in {name} has no stored result: recalculate and save the workbook")
        if kind == "inlineStr" and (inline := cell.find("is")) is not None:
            return _rich_text(inline)
        if kind == "e" and text not in self._options.null:
            return BadCell(f"cell {name} contains the error {text:.40}: correct it, or pass --null {text!r:.40}")
        if kind == "s" and text:
            return self._strings[int(text)].decode(errors="surrogatepass")
        if kind == "b" and text:
            return bool(int(text))
        if kind not in ("n", "d") or not text:
            return _unescaped(text)
        format = self._formats.get(int(cell.get("s") or 0), _GENERAL)
        if kind == "n" and not format.is_date:  # only its format makes a number a date
            number = float(text) if "." in text or "e" in text.lower() else int(text)
            # A zero-padded format such as 00000 gives text, to keep the leading zeros.
            return str(number).zfill(format.digits) if format.digits and isinstance(number, int) else number
        try:
            days = float(text) if kind == "n" else self._days(text)
            return _date_text(from_excel(days, self._epoch, timedelta=format.is_duration), format)
        except OverflowError, ValueError:
            return BadCell(f"cell {name} is formatted as a date, but {text:.40} is not one")

    def _is_placeholder(self, result: str) -> bool:
        return not result or (self._has_placeholders and not result.strip("0."))

    def _days(self, text: str) -> float:
        """Convert the ISO 8601 text of Strict Open XML to a day number."""
        # openpyxl cuts off after milliseconds, which would turn 12:29:59.9999998 into 12:29:59.999.
        carry = _MILLISECOND / datetime.timedelta(days=1) if re.search(r"\.\d{3}[5-9]", text) else 0
        return float(to_excel(from_ISO8601(text), self._epoch)) + carry  # type: ignore[no-untyped-call]


def _as_list(values: dict[int, Any]) -> list[Any]:
    return [values.get(at, "") for at in range(max(values, default=-1) + 1)]


@contextmanager
def _reading(line: int) -> Iterator[None]:
    """Turn any parser error in the block into an UnreadableError at this line."""
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", module="openpyxl")  # about styles and extensions that it drops
            yield
    except LimitError as error:
        raise UnreadableError(line, f"the workbook exceeds the limit of {error}") from error
    except Exception as error:  # whatever the ZIP and XML parsers raise
        problem = f"cannot read the workbook ({error!s:.200})"
        raise UnreadableError(line, f"{problem}: save it again as .xlsx or CSV") from error


class _Format(NamedTuple):
    is_date: bool = False  # or a time or duration
    is_duration: bool = False
    has_hours: bool = False
    digits: int = 0  # of a code with leading zeros


_GENERAL: Final = _Format()


def _formats_by_style(book: Any) -> dict[int, _Format]:
    # The workbook's custom formats are numbered after the built-in ones.
    codes = {**BUILTIN_FORMATS, **_LOCAL_FORMATS, **dict(enumerate(book._number_formats, BUILTIN_FORMATS_MAX_SIZE))}
    formats = {number: _parse_format(code) for number, code in codes.items()}
    return {at: formats.get(style.numFmtId, _GENERAL) for at, style in enumerate(book._cell_styles)}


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
