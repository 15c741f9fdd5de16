"""Exporting and importing tables as files."""

import argparse
import os
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, Final

from msgspec.structs import replace

from meshnode.api.interface import Operations
from meshnode.api.views.table_files import ImportOptions, TableImport
from meshnode.cli import connect
from meshnode.cli.arguments import OVERWRITE, TABLE, argument, flag, repeatable
from meshnode.cli.columns import find_table
from meshnode.cli.output import print_progress, print_result, printable
from meshnode.cli.progress import progress
from meshnode.errors import FileFormatError, TransportError, UsageError, unreadable_file
from meshnode.model.formatting import pluralize
from meshnode.review.table_files.formats import EXPORT_FORMATS, IMPORT_FORMATS, format_of
from meshnode.util.temp_files import TempFile

_DECIMAL_MARKS: Final = {"point": ".", "comma": ","}


@TABLE
@argument("file", metavar="FILE", help="a .csv, .tsv, .json or .jsonl file, or `-` for standard output")
@argument("--format", choices=EXPORT_FORMATS, help="file format (default: from the name; csv for `-`)")
@OVERWRITE
async def run_export(options: argparse.Namespace) -> None:
    """Export a snapshot of a table as CSV, TSV, JSON or JSONL. `meshnode import` reads the file back as the same rows.

    In CSV and TSV, text is quoted, null is an empty cell, and text that a spreadsheet would run as a formula starts
    with an apostrophe.
    """
    async with connect.open_for_rows(options, "export") as operations:
        table = await find_table(operations, options.table)
        done = await (_to_stdout if options.file == "-" else _to_file)(operations, table.table, options)
    if not done:
        raise TransportError("the node stopped before the table was exported: export it again")


async def _to_file(operations: Operations, table: str, options: argparse.Namespace) -> bool:
    """Write the table to a file, and return whether it is complete."""
    last = None
    with progress(os.path.basename(options.file), "rows") as advance:
        async for last in operations.export_table(table, options.file, format=options.format, force=options.force):
            advance(last.rows, last.total, last.rows)
    if last is None or not last.done:
        return False
    print_result(last, options.output, f"{pluralize(last.rows, 'row')} written to {printable(options.file)}")
    return True


async def _to_stdout(operations: Operations, table: str, options: argparse.Namespace) -> bool:
    """Stream the table to standard output, and return whether it is complete."""
    done, format = False, options.format or (options.output if options.output in EXPORT_FORMATS else "csv")
    async for chunk in operations.export_text(table, format=format, bom=False):
        text, done = chunk.text, chunk.done
        if sys.stdout.isatty():  # rows can contain terminal control sequences
            text = "\n".join("\t".join(map(printable, line.rstrip("\r").split("\t"))) for line in text.split("\n"))
        sys.stdout.buffer.write(text.encode())
    return done


@TABLE
@argument("file", metavar="FILE", help="a .csv, .tsv, .json, .jsonl or .xlsx file, or `-` for standard input")
@flag("--create", "create the table if needed, with types inferred from the file")
@repeatable("--key", "COLUMN", "a key column for --create (default: a new column, row_uuid); repeatable")
@repeatable("--text", "COLUMN", "a column that --create makes TEXT, whatever its values; repeatable")
@flag("--dry-run", "report what would be written, and change nothing")
@flag("--atomic", "write all rows in one transaction, or none if any is invalid")
@argument("--format", choices=IMPORT_FORMATS, help="file format (default: detected from the name or content)")
@argument("--encoding", metavar="NAME", help="the encoding of a file without a byte-order mark (default: UTF-8)")
@argument("--delimiter", metavar="CHARACTER", help="field separator (default: comma, semicolon, tab or bar, detected)")
@argument("--decimal", choices=tuple(_DECIMAL_MARKS), help="the decimal mark (default: as the numbers show)")
@argument("--sheet", metavar="NAME", help="the worksheet to read")
@argument("--header", type=int, metavar="LINE", help="the line that has the column names (default: below any titles)")
@argument("--footer", choices=("skip", "keep"), help="what to do with a totals row or notes below the data")
@argument("--merged", choices=("fill", "empty"), help="repeat the value of merged cells in each of their rows, or not")
@flag("--allow-duplicates", "of rows with the same key, let the later values win")
@repeatable("--null", "TEXT", "a cell text that means null; repeatable")
@repeatable("--rename", "NAME=COLUMN", "read NAME as COLUMN; repeatable")
@flag("--ignore-unknown", "leave out columns that the table does not have")
@flag("--unescape", "remove the apostrophe before formula-like text")
@flag("--keep-apostrophes", "keep the apostrophe before formula-like text")
@flag("--mixed-types", "store a value that does not fit its column's type as it is")
def run_import(options: argparse.Namespace) -> int:
    """Import rows from a CSV, TSV, JSON, JSONL or xlsx file. The header or the object keys name the columns.

    The whole file is checked first. If it can be read in more than one way, nothing is written, and the message names
    the flag that decides.

    Invalid rows are skipped and reported on standard error with their line numbers; the other rows are written, and the
    exit code is 1. An empty cell becomes empty text in a TEXT column and null in other columns.
    """
    source_name = "standard input" if options.file == "-" else options.file
    result = connect.run(_import(options, source_name))
    for each in (*result.warnings, *result.problems):
        print_progress(f"meshnode: {source_name}:{each.line}: {each.message}")
    # Only the first bad rows are listed. A file format error lists none, and has been printed already.
    if result.problems and result.refused > len(result.problems):
        print_progress(f"meshnode: and {result.refused - len(result.problems)} more bad rows")
    counts: dict[str, Any] = {"rows": result.rows, "refused": result.refused}
    extras = {"duplicates": result.duplicates, "created": result.created, "dry_run": options.dry_run}
    counts |= {name: value for name, value in extras.items() if value}
    print_result(counts, options.output, _import_summary(result, dry_run=options.dry_run))
    return 1 if result.refused else 0


async def _import(options: argparse.Namespace, shown: str) -> TableImport:
    """Import the file with a progress bar. Messages call it `shown`. A format error counts as one refused row."""
    from meshnode.review.table_files.importer import import_file
    from meshnode.review.table_files.source import check_options

    settings, last = _import_options(options), None
    check_options(settings)
    with _seekable_input(options) as (path, file, spool_key):
        async with connect.open_for_writing(options, "import") as node:
            if path.name != Path(options.file).name:  # the copy of a pipe has no extension
                settings = replace(settings, format=settings.format or format_of(options.file))
            steps: AsyncIterator[TableImport]
            if settings.atomic or settings.dry_run:  # only the node can hold a transaction open
                steps = node.import_table(options.table, path, settings, spool_key=spool_key)
            else:  # parsing here keeps a running node responsive, and needs no access to the file from it
                steps = import_file(node, options.table, file, str(path), settings)
            try:
                with progress(os.path.basename(shown), "rows") as advance:
                    async for last in steps:
                        # `total` is 0 until the whole file has been checked.
                        advance(last.rows, last.total or None, last.rows if last.total else last.checked)
            except FileFormatError as error:
                print_progress(f"meshnode: {shown}{str(error).removeprefix(str(path))}")
                # The batches before the error stay written, unless the import is atomic.
                return TableImport(
                    table=options.table, rows=last.rows if last and not settings.atomic else 0, refused=1
                )
    if last is None or not last.done:
        raise TransportError("the node stopped during the import: import the file again")
    return last


def _import_options(options: argparse.Namespace) -> ImportOptions:
    if invalid := [each for each in options.rename if "=" not in each]:
        raise UsageError(f"invalid --rename {invalid[0]!r}: use NAME=COLUMN")
    converted: dict[str, Any] = {
        "rename": dict(each.rsplit("=", 1) for each in options.rename),
        "decimal": _DECIMAL_MARKS.get(options.decimal),
        "delimiter": "\t" if options.delimiter in ("tab", "\\t") else options.delimiter,
    }
    return ImportOptions(**{name: getattr(options, name) for name in ImportOptions.__struct_fields__} | converted)


@contextmanager
def _seekable_input(options: argparse.Namespace) -> Iterator[tuple[Path, BinaryIO, bytes | None]]:
    """Yield the input's absolute path, its content, and the key that decrypts the file at that path, if any.

    The import reads its input twice, so a pipe is first copied to an encrypted temporary file.
    """
    from meshnode.home.spool import cannot_spool, read_spool, write_spool

    name = options.file
    # A path such as /dev/stdin would name a different file in the node's process.
    if name != "-" and os.path.isfile(name) and not name.startswith(("/dev/stdin", "/dev/fd/", "/proc/")):
        path = Path(name).absolute()
        with _opened(path) as file:
            yield path, file, None
        return
    with ExitStack() as stack:
        source = sys.stdin.buffer if name == "-" else stack.enter_context(_opened(name))
        folder = connect.home_path(options).absolute()
        try:
            copy = TempFile(folder if folder.is_dir() else Path(tempfile.gettempdir()))
            stack.callback(copy.discard)
            spool = stack.enter_context(_opened(copy.path))
            if not (options.atomic or options.dry_run):  # otherwise the node opens it by name
                # Unlink it while it is open, so that even a killed process leaves no file.
                with suppress(PermissionError):  # Windows cannot remove an open file
                    copy.path.unlink()
            key = write_spool(source, copy.file)
        except OSError as error:
            raise cannot_spool(error) from error
        yield copy.path, read_spool(spool, key), key


def _opened(path: str | Path) -> BinaryIO:
    try:
        return open(path, "rb")
    except OSError as error:
        raise unreadable_file(path, error) from error


def _import_summary(result: TableImport, *, dry_run: bool) -> str:
    text = f"{pluralize(result.rows, 'row')} {'would be written' if dry_run else 'written'}"
    if result.duplicates and result.rows:
        text += f" ({pluralize(result.duplicates, 'duplicate key')})"
    if result.refused:
        text += f", {result.refused} refused"
    if not result.created:  # it holds the column types of a table that the import creates
        return text
    columns = ", ".join(f"{name} {kind}".strip() for name, kind in result.created.items())
    return printable(f"{'Would create' if dry_run else 'Created'} table {result.table}: {columns}") + f"\n{text}"
