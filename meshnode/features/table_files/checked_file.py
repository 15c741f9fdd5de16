"""Checks a whole file before any of it is written, and then supplies its valid rows in batches."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import BinaryIO, Final

from meshnode.api.interface import ROWS_PER_IMPORT, values_size
from meshnode.api.views.common import ColumnView, RowChange, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.features.table_files.cells import Converter
from meshnode.features.table_files.columns import ColumnMatcher
from meshnode.features.table_files.decimal_mark import DecimalCheck
from meshnode.features.table_files.duplicates import SeenKeys
from meshnode.features.table_files.inference import TypeInference
from meshnode.features.table_files.records import BadRow, RawRow, UnreadableError
from meshnode.features.table_files.report import TableImportBuilder
from meshnode.features.table_files.source import Source
from meshnode.limits import EVENT_BYTES
from meshnode.model.formatting import key_text

BATCH_CHARACTERS: Final = 4 * EVENT_BYTES  # text and blob size per batch, to keep requests small
ROWS_PER_STEP: Final = 5000  # between progress reports

RowBatch = list[tuple[int, RowChange]]
"""Rows with their line numbers."""


class CheckedFile:
    """A file to import into `table`, or into a new table if that is None. Methods block, and raise UnreadableError."""

    def __init__(
        self, file: BinaryIO, name: str, table: TableView | None, options: ImportOptions, report: TableImportBuilder
    ) -> None:
        self._source = Source(file, name, options, report.warn)
        self._options = options
        self._report = report
        self.is_new = table is None
        key = [ColumnView(name=column) for column in dict.fromkeys(options.key)]
        self.table = table or TableView(table=report.table, key=key, columns=[])

    def check(self) -> Iterator[int]:
        """Report bad rows and duplicate keys, and infer a new table's types. Yield the row count as progress."""
        if self.is_new:
            yield from self._infer()
        report, converter, valid = self._report, Converter(self.table, self._options), 0
        rows = self._source.rows(ColumnMatcher(self.table, self._options))
        keeps_strings = self._options.mixed_types  # JSON strings are then not parsed, so have no decimal mark
        # Semicolons suggest a locale that writes a decimal comma.
        decimals = DecimalCheck(self.table, likely=self._source.delimiter == ";")
        with closing(SeenKeys()) as seen:
            for report.checked, row in enumerate(rows, 1):
                if isinstance(row, RawRow) and self._options.decimal is None and not (row.typed and keeps_strings):
                    decimals.add(row)
                change = _converted(row, converter)
                if isinstance(change, BadRow):
                    report.refuse(change)
                else:
                    valid += 1
                    if (first_line := seen.add(change.key, row.line)) is not None:
                        report.duplicate(row.line, key_text(change.key), first_line)
                if report.checked % ROWS_PER_STEP == 0:
                    yield report.checked
        decimals.finish()  # raises if a number's decimal mark is still ambiguous
        report.total = valid

    def batches(self) -> Iterator[RowBatch]:
        """Yield the valid rows. Call `check` first."""
        converter = Converter(self.table, self._options)
        batch: RowBatch = []
        characters, count, valid, line = 0, 0, 0, 1
        for row in self._source.rows(ColumnMatcher(self.table, self._options)):
            count, line, change = count + 1, row.line, _converted(row, converter)
            if isinstance(change, BadRow):
                continue
            size = values_size(change.key) + values_size(change.columns)
            if len(batch) == ROWS_PER_IMPORT or (batch and characters + size > BATCH_CHARACTERS):
                yield batch
                batch, characters = [], 0
            batch.append((line, change))
            characters, valid = characters + size, valid + 1
        if (count, valid) != (self._report.checked, self._report.total):
            raise UnreadableError(line, "the file changed during the import: import it again")
        if batch:
            yield batch

    def _infer(self) -> Iterator[int]:
        """Read the whole file to choose the columns and types of a new table, yielding the row count as progress."""
        columns = ColumnMatcher(self.table, self._options, growing=True)
        inference = TypeInference(self._options)
        for count, row in enumerate(self._source.rows(columns), 1):
            if isinstance(row, RawRow):
                inference.add(row)
            if count % ROWS_PER_STEP == 0:
                self._report.checked = count
                yield count
        self.table = inference.table(columns)


def _converted(row: RawRow | BadRow, converter: Converter) -> RowChange | BadRow:
    try:
        return row if isinstance(row, BadRow) else converter.convert(row)
    except UsageError as error:
        return BadRow(row.line, str(error))
