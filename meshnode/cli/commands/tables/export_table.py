"""Export a snapshot of a table as CSV, TSV, JSON or JSONL. `meshnode import` reads the file back as the same rows.

In CSV and TSV, text is quoted, null is an empty cell, and text that a spreadsheet would run as a formula starts with an
apostrophe.
"""

from __future__ import annotations

import argparse
import os
import sys

from meshnode.api.interface import Operations
from meshnode.cli import connect
from meshnode.cli.columns import find_table
from meshnode.cli.output import print_result, printable
from meshnode.cli.progress import progress
from meshnode.errors import TransportError
from meshnode.features.table_files.formats import EXPORT_FORMATS
from meshnode.model.formatting import pluralize

_INCOMPLETE = "the node stopped before the table was exported: export it again"


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("file", metavar="FILE", help="a .csv, .tsv, .json or .jsonl file, or `-` for standard output")
    parser.add_argument("--format", choices=EXPORT_FORMATS, help="file format (default: from the name; csv for `-`)")
    parser.add_argument("--force", action="store_true", help="overwrite an existing file")


def run(options: argparse.Namespace) -> None:
    export = _to_stdout if options.file == "-" else _to_file
    connect.run_with(connect.open_for_rows(options, "export"), lambda operations: export(operations, options))


async def _to_file(operations: Operations, options: argparse.Namespace) -> None:
    table, last = await find_table(operations, options.table), None
    with progress(os.path.basename(options.file), "rows") as advance:
        async for last in operations.export_table(
            table.table, options.file, format=options.format, force=options.force
        ):
            advance(last.rows, last.total, last.rows)
    if last is None or not last.done:  # the stream ended early
        raise TransportError(_INCOMPLETE)
    print_result(last, options.output, f"{pluralize(last.rows, 'row')} written to {printable(options.file)}")


async def _to_stdout(operations: Operations, options: argparse.Namespace) -> None:
    """Stream the table to standard output. Only the last chunk is `done`, which reveals a stream that ended early."""
    table, done = await find_table(operations, options.table), False
    format = options.format or (options.output if options.output in EXPORT_FORMATS else "csv")
    async for chunk in operations.export_text(table.table, format=format, bom=False):
        text, done = chunk.text, chunk.done
        if sys.stdout.isatty():  # rows can contain terminal control sequences
            text = "\n".join("\t".join(map(printable, line.rstrip("\r").split("\t"))) for line in text.split("\n"))
        sys.stdout.buffer.write(text.encode())
    if not done:
        raise TransportError(_INCOMPLETE)
