"""Listing and undoing changes."""

import argparse
import asyncio
import os
import re
import sys
from collections.abc import Iterator
from typing import Any

from meshnode.api.interface import ACTIVITY_PER_PAGE, HISTORY_PER_PAGE, Operations
from meshnode.api.json_values import to_json_builtins
from meshnode.api.times import TIME_FORMS, local_iso, parse_time
from meshnode.api.views.common import table_text
from meshnode.api.views.history import FileChanges, HistoryEntry, RevertedRow, RevertReport, TransactionView
from meshnode.cli import connect
from meshnode.cli.arguments import YES, argument, flag, number
from meshnode.cli.columns import find_key, find_optional_table, find_table
from meshnode.cli.file_versions import change_lines, revert_lines, version_lines
from meshnode.cli.output import Row, cell, print_many, print_note, print_result, print_table, print_warnings, printable
from meshnode.cli.progress import status_line
from meshnode.cli.prompts import require_yes
from meshnode.errors import UsageError
from meshnode.model.blobs import VERSIONS_TABLE
from meshnode.model.formatting import key_text

_SHORT = 8  # digits of a site id
_ROWS_LISTED = 20
_VALUE_CHARACTERS = 30
_VERSION_ID = "[0-9a-f]{12}"


@argument("table", metavar="TABLE", nargs="?", help="NAME, SCHEMA.NAME, a whole file or a version's id (default: all)")
@argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="*", help="all key columns of one row")
@number("--limit", int, 1, metavar="N", help=f"how many (default: {ACTIVITY_PER_PAGE} transactions, or all of a row)")
@argument("--save", metavar="PATH", help="write a version of a whole file to this new file, or into this folder")
def run_history(options: argparse.Namespace) -> None:
    """List recent transactions, or show who changed one row and when, newest first.

    Without a key, each transaction has an id that `meshnode revert ID` undoes. With one, the row's changes have their
    old and new values. The row may be deleted.

    The versions of a whole file are listed too, with what each has changed, and `history FILE` lists only those. The
    list of a large file may have only numbers of rows: `history ID` compares one version with the one before it.
    `history ID --save PATH` writes a version out.

    Times are local, and can be passed to `rows --at` and `revert --to`. A `?` marks an old value that may be wrong
    because earlier changes are missing on this device.
    """
    if options.save is not None:
        saved = connect.run(_save(options))
        print_result({"files": saved}, options.output, f"Saved {printable(', '.join(saved))}.", has_values=True)
        return
    if not options.fields and (changes := connect.run(_version_changes(options))):
        print_result(changes, options.output, "\n".join(map(printable, change_lines(changes))), has_values=True)
        return
    if not options.fields:
        _print_transactions(connect.run(_transactions(options)), options.output)
        return
    entries, warnings = connect.run(_history(options))
    if options.as_json:
        print_many(entries, options.output)
    else:
        # If several rows have had this id, an extra column tells them apart.
        reused = ["row"] if any(entry.incarnation > 1 for entry in entries) else []
        lines = [line for entry in entries for line in _entry_lines(entry)]
        print_table(lines, ["time", "device", *reused, "action", "column", "old", "new"])
    print_warnings(warnings)


async def _save(options: argparse.Namespace) -> list[str]:
    if options.table is None or options.fields:
        raise UsageError("--save needs the id of one version from `meshnode history`")
    async with connect.open_for_reading(options) as operations:
        with status_line() as show:
            show("Saving the version…")
            return await operations.save_version(options.table, options.save)


async def _version_changes(options: argparse.Namespace) -> FileChanges | None:
    """Return what a version has changed, or None unless the argument is an id rather than a table."""
    if not re.fullmatch(_VERSION_ID, options.table or ""):
        return None
    async with connect.open_for_reading(options) as operations:
        if any(each.table == options.table for each in await operations.tables()):
            return None
        with status_line() as show:
            show("Comparing the versions…")
            return await operations.explain_version(options.table)


async def _listed_table(operations: Operations, text: str | None) -> str | None:
    """Return the table that an argument names. For a whole file, that is the one with its versions."""
    if text is not None and await asyncio.to_thread(os.path.isfile, text):
        path = await asyncio.to_thread(os.path.realpath, text)
        for file in (await operations.status()).files:
            if file.whole and path in map(os.path.realpath, (file.database, *file.companions)):
                return table_text(file.schema, VERSIONS_TABLE)
    return await find_optional_table(operations, text)


async def _transactions(options: argparse.Namespace) -> list[TransactionView]:
    """Fetch the latest `--limit` transactions, or one page of them by default, and print any warnings."""
    async with connect.open_for_rows(options, "history") as operations:
        table = await _listed_table(operations, options.table)
        transactions, limit = list[TransactionView](), options.limit or ACTIVITY_PER_PAGE
        while True:
            page = await operations.activity(
                table, before=transactions[-1].id if transactions else None, limit=limit - len(transactions)
            )
            transactions += page.transactions
            if not page.more or len(transactions) == limit:
                print_warnings(page.warnings)
                return transactions


def _print_transactions(transactions: list[TransactionView], output: str) -> None:
    if output in ("json", "jsonl"):
        print_many(transactions, output)
    elif transactions:
        lines = [line for each in transactions for line in _transaction_lines(each)]
        print_table(lines, ["id", "time", "device", "action", "table", "row"])
        versions = [each.version for each in transactions if each.version]
        if any(each.changes.is_pending for each in versions):
            print_note("Large versions were compared only by their numbers of rows: see `meshnode history ID`.")
        print_note(f"To undo one{', or bring back a version' if versions else ''}, run `meshnode revert ID`.")
    else:
        print("No changes yet.")


def _transaction_lines(each: TransactionView) -> Iterator[Row]:
    """Yield one line per listed row, then one for the rest. Only the first names the transaction."""
    head = {"id": each.id, "time": local_iso(each.time_ms), "device": each.name or each.site[:_SHORT]}
    if each.version:
        title, *details = version_lines(each.rows[0].label, each.version)
        yield {**head, "action": "version", "row": title}
        yield from ({"row": line} for line in details)
        return
    for row in each.rows:
        columns = f" ({', '.join(row.columns)})" if row.columns else ""
        yield {**head, "action": row.action, "table": row.table, "row": row.label + columns}
        head = {}
    if each.rest:
        yield {"row": each.rest}


async def _history(options: argparse.Namespace) -> tuple[list[HistoryEntry], list[str]]:
    """Return the latest `--limit` changes of one row, or all by default, and the warnings about its history."""
    async with connect.open_for_rows(options, "history") as operations:
        table, key = await find_key(operations, options.table, options.fields, "history")
        entries: list[HistoryEntry] = []
        while True:
            limit = options.limit - len(entries) if options.limit else HISTORY_PER_PAGE
            page = await operations.history(table, key, before=entries[-1].event if entries else None, limit=limit)
            entries += page.entries
            if not page.more or len(entries) == options.limit:
                return entries, page.warnings


def _entry_lines(entry: HistoryEntry) -> Iterator[Row]:
    """Yield one line per column. Only the first names the time and the device."""
    head = {
        "time": local_iso(entry.time_ms),
        "device": "(merged)" if entry.merged else entry.name or entry.site[:_SHORT],
        "row": entry.incarnation,  # tells apart successive rows that had the same id
        "action": entry.action,
    }
    for change in entry.changes:
        old = "" if entry.action == "insert" else cell(to_json_builtins(change.old))
        new = {} if entry.action == "delete" else {"new": to_json_builtins(change.new)}
        yield {**head, "column": change.column, "old": old if entry.certain else f"{old} ?".lstrip(), **new}
        head = {}
    if head:  # an entry without changed columns still gets a line
        yield head


@argument("table", metavar="ID|TABLE", nargs="?", help="a transaction, or with --to a table (default: every table)")
@argument(
    "fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="*", help="all key columns of one row (default: every row)"
)
@argument("--to", metavar="TIME", help=f"the time to go back to: {TIME_FORMS}")
@argument("--by", metavar="DEVICE", help="undo only this device's changes: name or id")
@argument("--file", metavar="FILE", help="revert only the tables of this adopted database")
@flag("--dry-run", "show the changes without making them")
@YES
def run_revert(options: argparse.Namespace) -> int:
    """Undo a transaction, or give rows the values that they had at an earlier time.

    `revert ID` undoes a transaction from `meshnode history`, and keeps later changes. `revert --to TIME` goes back to
    that time in one row, one table, one adopted file, or everything. The ID of a whole file's version brings that
    version back, after showing the later edits that it replaces.

    Deleted rows come back, edits are undone, and rows created since are deleted. The command shows these changes and
    asks first. They are ordinary writes: they sync to the other devices, and can be reverted in turn.

    A row is skipped if this device may lack its history, for example after `compact`, or if `revert ID` would overwrite
    a later change. The command gives the reason for each skipped row, and exits with 1.
    """
    scope = _scope(options)
    with status_line() as show:
        show("Reading the history…")
        scope, preview = connect.run(_preview(options, scope))
    text = _preview_text(preview, scope)
    # A preview has stored values, so it is not printed as a message.
    if options.dry_run or not preview.changed:
        print_result(preview, options.output, text, has_values=True)
        print_warnings(preview.warnings)
        return 1 if preview.skipped else 0
    if not (options.yes and options.as_json):
        print(text, file=sys.stderr)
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
    from meshnode.review.history.transactions import is_id  # `history` does without it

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
    subject = f"{printable(preview.table or scope['file'] or 'every table')} to {local_iso(preview.to_ms)}"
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
    if row.file:
        return "\n".join(f"  {printable(line)}" for line in revert_lines(row.label or str(row.key["file"]), row.file))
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
