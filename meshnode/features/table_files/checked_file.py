"""Checks a whole file before any of it is written, and then supplies its valid rows in batches."""

from __future__ import annotations

import hashlib
import marshal
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import BinaryIO, Final

import msgspec

from meshnode.api.column_values import affinity
from meshnode.api.interface import ROWS_PER_IMPORT
from meshnode.api.views.common import ColumnView, RowChange, TableView, Values
from meshnode.api.views.table_files import ImportOptions, ImportProblem, TableImport
from meshnode.errors import UsageError
from meshnode.features.table_files.cell_text import plain_number, whole_part
from meshnode.features.table_files.cells import Converter, TypeInference, holds_numbers
from meshnode.features.table_files.columns import ColumnMatcher
from meshnode.features.table_files.records import BadRow, RawRow, UnreadableError
from meshnode.features.table_files.source import Source
from meshnode.limits import EVENT_BYTES, MIB
from meshnode.model.formatting import key_text
from meshnode.util import own_connections

PROBLEMS_LISTED: Final = 1000  # further bad rows are only counted
DUPLICATES_LISTED: Final = 10
BATCH_CHARACTERS: Final = 4 * EVENT_BYTES  # text and blob size per batch, to keep requests small
ROWS_PER_STEP: Final = 5000  # between progress reports
KEPT_BYTES: Final = 32 * MIB  # the check keeps the converted rows of a file up to this size; a larger one is read again
_ROW_OVERHEAD: Final = 100

RowBatch = list[tuple[int, RowChange]]
"""Rows with their line numbers."""


class TableImportBuilder(msgspec.Struct):
    table: str
    checked: int = 0  # rows read by the check that precedes writing
    total: int = 0  # valid rows in the file
    rows: int = 0  # rows written so far
    refused: int = 0
    duplicates: int = 0
    created: dict[str, str] = {}  # the columns and types of a new table
    _problems: list[ImportProblem] = []
    _listed: set[str] = set()
    _warnings: dict[str, int] = {}  # the first line of each message

    def refuse(self, row: BadRow) -> None:
        """Count a bad row, and list it if there is room. A problem marked `once` is listed only for its first row."""
        self.refused += 1
        if len(self._problems) < PROBLEMS_LISTED and not (row.once and row.problem in self._listed):
            self._problems.append(ImportProblem(line=row.line, message=row.problem))
            self._listed.add(row.problem)

    def warn(self, line: int, message: str) -> None:
        if len(self._warnings) < PROBLEMS_LISTED:
            self._warnings.setdefault(message, line)

    def duplicate(self, line: int, key: str, first: int) -> None:
        """Count a row whose key first appeared on the line `first`."""
        self.duplicates += 1
        if self.duplicates <= DUPLICATES_LISTED:
            self.warn(line, f"duplicate key {key}, first on line {first}: the later values win")

    def view(self, *, done: bool = False) -> TableImport:
        """Return the progress, or with `done` the result."""
        return TableImport(
            table=self.table,
            done=done,
            checked=self.checked,
            total=self.total,
            rows=self.rows,
            refused=self.refused,
            duplicates=self.duplicates,
            created=self.created,
            problems=sorted(self._problems, key=lambda each: each.line) if done else [],
            warnings=[ImportProblem(line=line, message=text) for text, line in self._warnings.items()] if done else [],
        )


class CheckedFile:
    """A file to import into `table`, or into a new table if that is None. Methods block, and raise UnreadableError."""

    def __init__(
        self, file: BinaryIO, name: str, table: TableView | None, options: ImportOptions, report: TableImportBuilder
    ) -> None:
        self._source = Source(file, name, options, report.warn)
        self._options = options
        self._report = report
        self._kept: list[bytes] = []
        self.is_new = table is None
        key = [ColumnView(name=column) for column in dict.fromkeys(options.key)]
        self.table = table or TableView(table=report.table, key=key, columns=[])

    def check(self) -> Iterator[int]:
        """Report bad rows and duplicate keys, and infer a new table's types. Yield the row count as progress."""
        if self.is_new:
            yield from self._infer()
        report, converter, valid, room = self._report, Converter(self.table, self._options), 0, KEPT_BYTES
        rows = self._source.rows(ColumnMatcher(self.table, self._options))
        keeps_strings = self._options.mixed_types  # JSON strings are then not parsed, so have no decimal mark
        # Semicolons suggest a locale that writes a decimal comma.
        decimals = DecimalCheck(self.table, likely=self._source.delimiter == ";")
        with closing(SeenKeys()) as seen:
            for report.checked, row in enumerate(rows, 1):
                if isinstance(row, RawRow) and self._options.decimal is None and not (row.typed and keeps_strings):
                    decimals.add(row)
                converted = _converted(row, converter)
                if isinstance(converted, BadRow):
                    report.refuse(converted)
                else:
                    (change, size), valid = converted, valid + 1
                    if (first_line := seen.add(change.key, row.line)) is not None:
                        report.duplicate(row.line, key_text(change.key), first_line)
                    if (room := room - size - _ROW_OVERHEAD) >= 0:
                        self._kept.append(marshal.dumps((row.line, change.key, change.columns, size)))
                    else:
                        self._kept.clear()
                if report.checked % ROWS_PER_STEP == 0:
                    yield report.checked
        decimals.finish()  # raises if a number's decimal mark is still ambiguous
        report.total = valid

    def batches(self) -> Iterator[RowBatch]:
        """Yield the valid rows. Call `check` first."""
        batch: RowBatch = []
        characters = 0
        for line, key, columns, size in map(marshal.loads, self._kept) if self._kept else self._read_again():
            if len(batch) == ROWS_PER_IMPORT or (batch and characters + size > BATCH_CHARACTERS):
                yield batch
                batch, characters = [], 0
            batch.append((line, RowChange(key=key, columns=columns)))
            characters += size
        if batch:
            yield batch

    def _read_again(self) -> Iterator[tuple[int, Values, Values, int]]:
        """Yield the line, key, columns and size of each valid row."""
        converter, count, valid, line = Converter(self.table, self._options), 0, 0, 1
        for row in self._source.rows(ColumnMatcher(self.table, self._options)):
            count, line, converted = count + 1, row.line, _converted(row, converter)
            if not isinstance(converted, BadRow):
                (change, size), valid = converted, valid + 1
                yield line, change.key, change.columns, size
        if (count, valid) != (self._report.checked, self._report.total):
            raise UnreadableError(line, "the file changed during the import: import it again")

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
        for line, message in inference.warnings():
            self._report.warn(line, message)


def _converted(row: RawRow | BadRow, converter: Converter) -> tuple[RowChange, int] | BadRow:
    try:
        return row if isinstance(row, BadRow) else converter.convert(row)
    except UsageError as error:
        return BadRow(row.line, str(error))


class DecimalCheck:
    """Looks for numbers that may have a decimal comma, in columns where none is certain to have a decimal point.

    `1.234` is in doubt only in an INTEGER column or where commas are `likely`, as in a semicolon-separated file.
    """

    def __init__(self, table: TableView, *, likely: bool) -> None:
        columns = filter(holds_numbers, (*table.key, *table.columns))
        self._undecided = {column.name: affinity(column.type) for column in columns}
        self._doubts: dict[str, tuple[int, str]] = {}
        self._likely = likely

    def add(self, row: RawRow) -> None:
        """Read each number with both decimal marks, and note where a column may use the comma."""
        for name, kind in list(self._undecided.items()):
            text = row.values.get(name)
            if not isinstance(text, str) or ("," not in text and "." not in text):
                continue
            point, comma = plain_number(text, "."), plain_number(text, ",")
            if kind == "integer":
                point, comma = whole_part(point), whole_part(comma)
            if comma is None and point is not None:  # such as 1.5, which settles the whole column
                del self._undecided[name]
                self._doubts.pop(name, None)
            elif comma is None or (row.typed and kind == "numeric"):  # not a number, or JSON text that stays text
                continue
            elif point is None or "," in text or kind == "integer" or self._likely:
                # Such as 1,5 or 1,234, or 1.234 where it may mean 1234.
                self._doubts.setdefault(name, (row.line, text))

    def finish(self) -> None:
        """Raise UnreadableError for the first number that is still in doubt."""
        for name, (line, text) in self._doubts.items():
            raise UnreadableError(
                line,
                f"{text[:40]!r} in column {name!r} depends on the decimal mark: pass --decimal comma if the file "
                "writes 1.234,5 or --decimal point if it writes 1,234.5",
            )


class SeenKeys:
    """Keeps key digests in a temporary database, which SQLite moves to disk when it grows. Not thread-safe."""

    def __init__(self) -> None:
        self._database = own_connections.connect("", sqlite3, check_same_thread=False)
        self._database.execute("PRAGMA cache_size = -32768")
        self._database.execute("CREATE TABLE seen (digest BLOB PRIMARY KEY, line INTEGER) WITHOUT ROWID")

    def add(self, key: Values, line: int) -> int | None:
        """Record a key. Return the line on which it first appeared, or None if it is new."""
        digest = hashlib.blake2b(repr(list(key.values())).encode(), digest_size=12).digest()
        if self._database.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (digest, line)).rowcount:
            return None
        return int(self._database.execute("SELECT line FROM seen WHERE digest = ?", (digest,)).fetchone()[0])

    def close(self) -> None:
        self._database.close()
