"""Checks a whole file before any of it is written, and then supplies its valid rows in batches."""

import hashlib
import marshal
import secrets
import sqlite3
import time
import uuid
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from typing import BinaryIO, Final

import msgspec

from meshnode.api.interface import ROWS_PER_IMPORT
from meshnode.api.views.common import ColumnView, RowChange, TableView, Values
from meshnode.api.views.table_files import ImportOptions, ImportProblem, TableImport
from meshnode.errors import UsageError
from meshnode.limits import EVENT_BYTES, MIB
from meshnode.model.formatting import key_text
from meshnode.review.table_files.cells import Converter
from meshnode.review.table_files.columns import GENERATED_KEY, ColumnMatcher
from meshnode.review.table_files.records import BadRow, RawRow, UnreadableError, is_blank
from meshnode.review.table_files.source import Source
from meshnode.review.table_files.survey import Survey
from meshnode.util import own_connections

PROBLEMS_LISTED: Final = 1000  # further bad rows are only counted
BATCH_CHARACTERS: Final = 4 * EVENT_BYTES  # text and blob size per batch, to keep requests small
ROWS_PER_STEP: Final = 5000  # between progress reports
MARK_ROWS: Final = 1000  # that show the decimal marks for an existing table
KEPT_BYTES: Final = 32 * MIB  # the check keeps the converted rows of a file up to this size; a larger one is read again
_ROW_OVERHEAD: Final = 100

RowBatch = list[tuple[int, RowChange]]
"""Rows with their line numbers."""

_ValidRow = tuple[int, Values, Values, int]
"""A row's line, key, other columns and size."""


class TableImportBuilder(msgspec.Struct):
    table: str
    checked: int = 0  # rows read by the check that precedes writing
    total: int = 0  # valid rows in the file
    rows: int = 0  # rows written so far
    refused: int = 0
    duplicates: int = 0
    created: dict[str, str] = {}  # the columns and types of a new table
    _problems: list[ImportProblem] = []
    _warnings: dict[str, int] = {}  # the first line of each message

    def refuse(self, row: BadRow) -> None:
        """Count a bad row, and list it if there is room."""
        self.refused += 1
        if len(self._problems) < PROBLEMS_LISTED:
            self._problems.append(ImportProblem(line=row.line, message=row.problem))

    def warn(self, line: int, message: str) -> None:
        self._warnings.setdefault(message, line)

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
        self._options = options
        self._report = report
        self._kept: list[bytes] = []
        self._marks: dict[str, str | None] = {}  # the decimal marks, by column
        self._first_uuid = _uuid7()
        self.is_new = table is None
        key = [ColumnView(name=column) for column in dict.fromkeys(options.key)] or [GENERATED_KEY]
        self.table = table or TableView(table=report.table, key=key, columns=[])
        self._source = Source(file, name, ColumnMatcher(self.table, options), options, report.warn)

    def check(self) -> Iterator[int]:
        """Report bad rows, and infer a new table's types. Yield the row count as progress."""
        yield from self._survey()
        report, valid, room = self._report, 0, KEPT_BYTES
        with closing(SeenKeys()) as seen:
            for report.checked, row in enumerate(self._converted_rows(), 1):
                if isinstance(row, BadRow):
                    report.refuse(row)
                else:
                    line, key, _, size = row
                    valid += 1
                    if (first_line := seen.add(key, line)) is not None:
                        self._count_duplicate(line, key, first_line)
                    if (room := room - size - _ROW_OVERHEAD) >= 0:
                        self._kept.append(marshal.dumps(row))
                    else:
                        self._kept.clear()
                if report.checked % ROWS_PER_STEP == 0:
                    yield report.checked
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

    def _read_again(self) -> Iterator[_ValidRow]:
        count, valid, line = 0, 0, 1
        for row in self._converted_rows():
            count += 1
            if not isinstance(row, BadRow):
                valid, line = valid + 1, row[0]
                yield row
        if (count, valid) != (self._report.checked, self._report.total):
            raise UnreadableError(line, "the file changed during the import: import it again")

    def _survey(self) -> Iterator[int]:
        """Choose the decimal marks, and a new table's columns and types. Yield the row count as progress."""
        columns = ColumnMatcher(self.table, self._options, growing=self.is_new)
        survey = Survey(columns, self._options)
        # The first rows are enough for the marks, because the converter refuses a number that contradicts them.
        most = None if self.is_new else MARK_ROWS
        for count, row in enumerate(islice(self._source.rows(columns), most), 1):
            if isinstance(row, RawRow):
                survey.add(row)
            if count % ROWS_PER_STEP == 0:
                self._report.checked = count
                yield count
        self._marks = survey.decimal_marks(self._source.delimiter)
        if self.is_new:
            self.table = survey.table(self._marks)

    def _converted_rows(self) -> Iterator[_ValidRow | BadRow]:
        columns = ColumnMatcher(self.table, self._options)
        converter = Converter(self.table, self._options, self._marks, implies_point=self._source.implies_decimal_point)
        for count, row in enumerate(self._source.rows(columns)):
            if isinstance(row, BadRow):
                yield row
                continue
            # A key from the row's content or position would let another import overwrite a different row.
            if columns.generates_key and is_blank(row.values.get(GENERATED_KEY.name)):
                row.values[GENERATED_KEY.name] = str(uuid.UUID(int=self._first_uuid + count))
            try:
                yield row.line, *converter.convert(row)
            except UnreadableError:
                raise
            except UsageError as error:
                yield BadRow(row.line, str(error))

    def _count_duplicate(self, line: int, key: Values, first_line: int) -> None:
        if not self._options.allow_duplicates:
            advice = "leave out --key to keep both rows" if self.is_new else "remove one of the rows"
            raise UnreadableError(
                line,
                f"duplicate key {key_text(key)}, first on line {first_line}: {advice}, or pass --allow-duplicates to "
                "let the later values replace the earlier ones",
            )
        self._report.duplicates += 1


def _uuid7() -> int:
    """Return a version 7 UUID that can be counted up, so that rows sort in the order of their import."""
    milliseconds, version, variant = time.time_ns() // 1_000_000, 0b0111, 0b10
    return milliseconds << 80 | version << 76 | secrets.randbits(12) << 64 | variant << 62 | secrets.randbits(61)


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
