"""Reads the worksheets of an Excel workbook as records.

openpyxl reads the list of sheets and the styles. Its reader of rows is not used, because it drops rows that are out of
order, unescapes text in part, shows a formula or its result but not both, and cannot read Strict Open XML.
"""

from __future__ import annotations

import warnings
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from typing import Any, BinaryIO, Final
from xml.etree.ElementTree import Element

from openpyxl.reader.excel import ExcelReader
from openpyxl.styles.stylesheet import apply_stylesheet
from openpyxl.utils.cell import coordinate_to_tuple, get_column_letter, range_boundaries
from openpyxl.xml.constants import SHARED_STRINGS

from meshnode.features.table_files.records import BadCell, FileRecord, UnreadableError, Warn
from meshnode.features.table_files.workbook_archive import SHEET_ROWS, CheckedArchive
from meshnode.features.table_files.workbook_cells import CellReader
from meshnode.limits import IMPORTED_ROW_BYTES, MIB

_RANGES_LISTED: Final = 5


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
