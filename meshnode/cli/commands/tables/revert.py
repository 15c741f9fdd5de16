"""Undo a transaction, or give rows the values that they had at an earlier time.

`revert ID` undoes a transaction from `meshnode history`, and keeps later changes. `revert --to TIME` goes back to that
time in one row, one table, one adopted file, or everything. The ID of a whole file's version brings that version back.

Deleted rows come back, edits are undone, and rows created since are deleted. The command shows these changes and asks
first. They are ordinary writes: they sync to the other devices, and can be reverted in turn.

A row is skipped if this device may lack its history, for example after `compact`; the exit code is then 1.
"""

from __future__ import annotations

import argparse
from typing import Any

from meshnode.api.json_values import to_json_builtins
from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.history import RevertedRow, RevertReport
from meshnode.cli import connect
from meshnode.cli.app_hints import without_app_hints
from meshnode.cli.columns import find_key, find_table
from meshnode.cli.output import cell, print_note, print_result, print_warnings, printable
from meshnode.cli.progress import status_line
from meshnode.cli.prompts import add_yes, require_yes
from meshnode.errors import UsageError
from meshnode.features.history.transactions import is_id
from meshnode.model.formatting import key_text, time_text

_ROWS_LISTED = 20
_VALUE_CHARACTERS = 30


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "table", metavar="ID|TABLE", nargs="?", help="a transaction, or with --to a table (default: every table)"
    )
    parser.add_argument(
        "fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="*", help="all key columns of one row (default: every row)"
    )
    parser.add_argument("--to", metavar="TIME", help=f"the time to go back to: {TIME_FORMS}")
    parser.add_argument("--by", metavar="SITE", help="undo only this device's changes: name, site id or short id")
    parser.add_argument("--file", metavar="FILE", help="revert only the tables of this adopted database")
    parser.add_argument("--dry-run", action="store_true", help="show the changes without making them")
    add_yes(parser)


def run(options: argparse.Namespace) -> int:
    """Preview the revert, ask for confirmation, and write it."""
    scope = _scope(options)
    with status_line() as show:
        show("Reading the history…")
        scope, preview = connect.run(_preview(options, scope))
    text = _preview_text(preview, scope)
    # Commands in the output normally get `--app NAME` added, which must not alter the stored values in a preview.
    if options.dry_run or not preview.changed:
        with without_app_hints():
            print_result(preview, options.output, text)
        print_warnings(preview.warnings)
        return 1 if preview.skipped else 0
    if not (options.yes and options.output in ("json", "jsonl")):
        with without_app_hints():
            print_note(text)
    print_warnings(preview.warnings)
    require_yes(options, f"Change {preview.changed_text} on every device?")
    with status_line() as show:
        show(f"Reverting {preview.changed_text}…")
        report = connect.write(options, "revert", lambda node: node.revert(**scope, previewed=preview.position))
    counts = f"{report.restored:,} restored, {report.updated:,} updated, {report.deleted:,} deleted"
    print_result(report, options.output, f"Reverted {report.changed_text}: {counts}.")
    print_warnings([each for each in report.warnings if each not in preview.warnings])
    return 1 if report.skipped else 0


def _scope(options: argparse.Namespace) -> dict[str, Any]:
    """Return the arguments of `revert` that need no node to work out."""
    scope = {"by": options.by, "file": options.file}
    if options.to is not None:
        return {**scope, "to_ms": parse_time(options.to)}
    # Without --to, the argument in the table's place must be a transaction id.
    if options.fields or not is_id(options.table or ""):
        raise UsageError("give the time to go back to with --to, or the id of a transaction from `meshnode history`")
    return {**scope, "transaction": options.table}


async def _preview(options: argparse.Namespace, scope: dict[str, Any]) -> tuple[dict[str, Any], RevertReport]:
    """Add the table and key from the command line to the arguments of `revert`. Return them with the preview."""
    async with connect.open_for_rows(options, "revert") as operations:
        if options.fields:
            table, key = await find_key(operations, options.table, options.fields, "revert")
            scope = {**scope, "table": table, "key": key}
        elif options.table is not None and options.to is not None:  # without --to, it is a transaction's id
            scope = {**scope, "table": (await find_table(operations, options.table)).table}
        return scope, await operations.preview_revert(**scope)


def _preview_text(preview: RevertReport, scope: dict[str, Any]) -> str:
    """Describe the changes that a revert would make. `scope` holds the arguments that select what to revert."""
    subject = f"{printable(preview.table or scope['file'] or 'every table')} to {time_text(preview.to_ms)}"
    if "transaction" in scope:
        subject = f"{'to version' if preview.files else 'transaction'} {scope['transaction']}"
    if not preview.rows:
        return f"Reverting {subject} changes nothing."
    counts = f"{preview.restored:,} to restore, {preview.updated:,} to update, {preview.deleted:,} to delete"
    listed = preview.rows[:_ROWS_LISTED]
    unlisted = preview.changed + preview.skipped - len(listed)
    lines = [f"Reverting {subject}: {counts}.", *(_row_text(row, names_table=not preview.table) for row in listed)]
    return "\n".join([*lines, f"  and {unlisted:,} more"] if unlisted else lines)


def _row_text(row: RevertedRow, *, names_table: bool) -> str:
    """Format one row of the preview: its action, its key, and the changed values or the reason for skipping it."""
    cells = []
    for change in row.changes:
        if row.action == "restore":
            values = _short(change.new)
        elif row.action == "delete":
            values = _short(change.old)
        else:
            values = f"{_short(change.old)} -> {_short(change.new)}"
        cells.append(f"{printable(change.column)}: {values}")
    name = f"{row.table} {key_text(row.key)}" if names_table and row.table else key_text(row.key)
    lists_whole_row = row.action not in ("update", "skip")
    if not lists_whole_row and row.label.strip("“”") not in name:  # a label such as “Bread” helps to recognize it
        name += f" {row.label}"
    return f"  {row.action:7}  {printable(name)}  {row.reason or ', '.join(cells)}".rstrip()


def _short(value: object) -> str:
    text = cell(to_json_builtins(value))
    return text if len(text) <= _VALUE_CHARACTERS else f"{text[:_VALUE_CHARACTERS]}…"
