"""Import rows from a CSV, TSV or JSONL file. The header or the object keys name the columns.

Invalid rows are skipped and reported on standard error with their line numbers; the other rows are written, and the
exit code is 1. An empty cell becomes empty text in a TEXT column and null in other columns.
"""

from __future__ import annotations

import argparse
import codecs
import io
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast

from meshnode.api.interface import ROWS_PER_IMPORT, Operations
from meshnode.api.views.common import RowChange
from meshnode.cli import connect
from meshnode.cli.columns import find_table
from meshnode.cli.output import print_result, printable
from meshnode.cli.progress import progress
from meshnode.cli.row_readers import FORMATS, ParsedRow, UnreadableError, check_bom, detect_format, read_rows
from meshnode.errors import MembershipError, RegistrationError, UsageError, unreadable_file
from meshnode.limits import EVENT_BYTES
from meshnode.model.formatting import pluralize

BATCH_CHARACTERS = 4 * EVENT_BYTES  # text and blob size per batch, to keep requests small
PROBLEMS_SHOWN = 1000  # further bad rows are only counted
_PEEK_BYTES = 4096


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("file", metavar="FILE", help="a .csv, .tsv or .jsonl file, or `-` for standard input")
    parser.add_argument("--format", choices=FORMATS, help="file format (default: detected from the name or content)")
    parser.add_argument("--encoding", default="utf-8", metavar="NAME", help="text encoding (default: utf-8)")


def run(options: argparse.Namespace) -> int:
    """Import the file and print how many rows were written and refused."""
    try:
        codecs.lookup(options.encoding)
    except LookupError as error:
        raise UsageError(f"unknown encoding {options.encoding!r}") from error
    importer = connect.run(_import(options))
    counts = {"rows": importer.written, "refused": importer.refused}
    left_out = f", {importer.refused} refused" if importer.refused else ""
    print_result(counts, options.output, f"{pluralize(importer.written, 'row')} written{left_out}")
    return 1 if importer.refused else 0


async def _import(options: argparse.Namespace) -> Importer:
    with _opened(options.file) as file:
        async with connect.open_for_writing(options, "import") as operations:
            table = await find_table(operations, options.table)
            shown = "standard input" if options.file == "-" else options.file
            importer = Importer(operations, table.table, shown)
            size = os.fstat(file.fileno()).st_size or None
            with progress(os.path.basename(shown), "rows") as advance:
                try:
                    check_bom(first := file.peek(_PEEK_BYTES), options.encoding)
                    kind = options.format or detect_format(options.file, first)
                    for read in read_rows(file, kind, options.encoding, table):
                        await importer.take(read)
                        advance(file.tell() if size else 0, size, importer.written)
                except UnreadableError as error:
                    importer.refuse(error.line, str(error))
                await importer.flush()
                advance(size or 0, size, importer.written)
            importer.close()
            return importer


class Importer:
    """Writes rows in batches of one transaction each. A refused batch is retried row by row to find the bad rows."""

    def __init__(self, operations: Operations, table: str, source: str) -> None:
        self._operations = operations
        self._table = table
        self._source = source
        self._batch: list[tuple[int, RowChange]] = []
        self._characters = 0
        self.written = 0
        self.refused = 0

    async def take(self, read: ParsedRow) -> None:
        """Queue a valid row or report an invalid one."""
        if read.row is None:
            self.refuse(read.line, read.problem)
            return
        size = sum(len(value) for value in read.row.columns.values() if isinstance(value, str | bytes))
        if self._characters + size > BATCH_CHARACTERS:
            await self.flush()
        self._batch.append((read.line, read.row))
        self._characters += size
        if len(self._batch) >= ROWS_PER_IMPORT:
            await self.flush()

    async def flush(self) -> None:
        """Write the queued rows."""
        batch, self._batch, self._characters = self._batch, [], 0
        if not batch:
            return
        try:
            self.written += (await self._operations.import_rows(self._table, [row for _, row in batch])).rows
        except RegistrationError:
            raise  # about the table, not about a row
        except MembershipError as error:  # every remaining row would fail the same way
            raise MembershipError(f"import stopped after {pluralize(self.written, 'row')}: {error}") from error
        except UsageError:
            for line, row in batch:
                await self._single(line, row)

    async def _single(self, line: int, row: RowChange) -> None:
        try:
            self.written += (await self._operations.import_rows(self._table, [row])).rows
        except UsageError as error:
            self.refuse(line, str(error))

    def refuse(self, line: int | None, problem: str) -> None:
        """Count and report a bad row or an unreadable file."""
        self.refused += 1
        if self.refused <= PROBLEMS_SHOWN:
            where = self._source if line is None else f"{self._source}:{line}"
            print(f"meshnode: {printable(where)}: {printable(problem)}", file=sys.stderr)

    def close(self) -> None:
        """Print the number of bad rows that were not listed."""
        if self.refused > PROBLEMS_SHOWN:
            print(f"meshnode: and {self.refused - PROBLEMS_SHOWN} more bad rows", file=sys.stderr)


@contextmanager
def _opened(name: str) -> Iterator[io.BufferedReader]:
    if name == "-":
        yield cast(io.BufferedReader, sys.stdin.buffer)
        return
    try:
        file = open(name, "rb")  # noqa: SIM115  # closed below; only errors from open() are translated
    except OSError as error:
        raise unreadable_file(name, error) from error
    with file:
        yield file
