"""Attachments of rows."""

import argparse
import os
import sys
from collections.abc import AsyncIterator

from meshnode.api.column_values import split_key
from meshnode.api.interface import ATTACHMENT_WAIT_S, Operations
from meshnode.api.views.blobs import AttachmentProgress
from meshnode.api.views.common import Values
from meshnode.cli import connect
from meshnode.cli.arguments import OVERWRITE, TABLE, argument, has_subcommands, subcommand, together
from meshnode.cli.columns import find_table, parse_fields
from meshnode.cli.output import print_result, printable
from meshnode.cli.progress import progress
from meshnode.errors import NotFoundError, TransportError, UsageError
from meshnode.model.blobs import Attachment
from meshnode.model.formatting import key_text, pluralize, quoted

_CELL = together(
    TABLE,
    argument("column", metavar="COLUMN", help="the column that holds the attachment"),
    argument("fields", metavar="KEY=TEXT|KEY:=JSON", nargs="+", help="the row's key"),
)
_TIMEOUT = argument(
    "--timeout",
    type=float,
    default=ATTACHMENT_WAIT_S,
    metavar="SECONDS",
    help="give up after this long without progress (default: %(default)g)",
)


@has_subcommands()
def run_attachment(options: argparse.Namespace) -> None:
    """Attach a file to a row, or save a row's attachment.

    The file is copied into the node's blob store and syncs with the row. The column holds its hash, size and name as
    text. `get` downloads the content first if this device does not have it yet, which needs a running node.
    """


@subcommand(run_attachment, "add")
@_CELL
@argument("--file", required=True, metavar="FILE", help="the file to attach")
@argument("--name", metavar="NAME", help="the name to record (default: the file's)")
async def _add_file(options: argparse.Namespace) -> None:
    """Store a file in a column of a row, creating the row if needed."""
    async with connect.open_for_writing(options, "attachment") as operations:
        table, key = await _locate(operations, options)
        added = await _show_progress(operations.import_attachment(options.file, name=options.name), options.file)
        await operations.put(table, key, {options.column: str(added)})
    _print(added, options.output)


@subcommand(run_attachment, "get")
@_CELL
@argument("--file", required=True, metavar="FILE", help="the file to write, or `-` for standard output")
@OVERWRITE
@_TIMEOUT
async def _get(options: argparse.Namespace) -> None:
    """Write a row's attachment to a file."""
    async with connect.open_for_reading(options) as operations:
        found = await _find(operations, options)
        if options.file != "-":
            steps = operations.export_attachment(found, options.file, force=options.force, timeout_s=options.timeout)
            _print(await _show_progress(steps, options.file), options.output)
            return
        if sys.stdout.isatty():
            raise UsageError("cannot write an attachment to a terminal: specify a file or redirect standard output")
        written = 0
        async for data in operations.read_attachment(found, timeout_s=options.timeout):
            written += sys.stdout.buffer.write(data)
    if written != found.size:
        raise TransportError("the node stopped before the attachment was written: try again")


@subcommand(run_attachment, "fetch")
@_CELL
@_TIMEOUT
async def _fetch(options: argparse.Namespace) -> None:
    """Download a row's attachment to this device."""
    async with connect.open_for_reading(options) as operations:
        found = await _find(operations, options)
        steps = operations.fetch_attachment(found, timeout_s=options.timeout)
        _print(await _show_progress(steps, found.name), options.output)


def _print(attachment: Attachment, output: str | None) -> None:
    text = f"{printable(quoted(attachment.name))}: {pluralize(attachment.size, 'byte')}, hash {attachment.hash}"
    print_result(attachment, output, text)


async def _find(operations: Operations, options: argparse.Namespace) -> Attachment:
    table, key = await _locate(operations, options)
    row = await operations.get(table, key)
    if row is None:
        raise NotFoundError(f"table {table!r} has no row {key_text(key)}")
    value = row.columns.get(options.column)
    if not isinstance(value, str) or (attachment := Attachment.parse(value)) is None:
        raise NotFoundError(f"column {quoted(options.column)} of row {key_text(key)} holds no attachment")
    return attachment


async def _locate(operations: Operations, options: argparse.Namespace) -> tuple[str, Values]:
    """Return the table's name and the row's key. Mistakes are reported before any content is copied."""
    table = await find_table(operations, options.table)
    key, others = split_key(table, parse_fields(options.fields, table))
    if others:
        raise UsageError(f"give only the key; {quoted(next(iter(others)))} is not a key column")
    if options.column not in (column.name for column in table.columns):
        raise NotFoundError(f"table {table.table!r} has no column {quoted(options.column)} outside its key")
    return table.table, key


async def _show_progress(steps: AsyncIterator[AttachmentProgress], name: str) -> Attachment:
    """Show a bar for a transfer, and return the attachment that its final step carries."""
    attachment = None
    with progress(os.path.basename(name), "bytes") as advance:
        async for step in steps:
            advance(step.bytes, step.size or None, step.bytes)
            attachment = step.attachment
    if attachment is None:
        raise TransportError("the node stopped before it had finished: try again")
    return attachment
