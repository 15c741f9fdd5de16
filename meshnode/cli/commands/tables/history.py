"""List recent transactions, or show who changed one row and when, newest first.

Without a key, each transaction has an id that `meshnode revert ID` undoes. With one, the row's changes have their old
and new values. The row may be deleted. The versions of a whole file are listed too.

Times are in UTC, and can be passed to `rows --at` and `revert --to`. A `?` marks an old value that may be wrong because
earlier events are missing on this device.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator

from meshnode.api.interface import ACTIVITY_PER_PAGE, HISTORY_PER_PAGE
from meshnode.api.json_values import to_json_builtins
from meshnode.api.views.history import HistoryEntry, TransactionView
from meshnode.cli import connect
from meshnode.cli.columns import find_key, find_table
from meshnode.cli.output import Row, cell, print_many, print_note, print_table, print_warnings
from meshnode.errors import UsageError
from meshnode.model.formatting import time_text

_SHORT = 8  # digits of a site id


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", nargs="?", help="the table: NAME, or SCHEMA.NAME (default: all)")
    parser.add_argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="*", help="all key columns of one row")
    parser.add_argument(
        "--limit",
        type=int,
        metavar="N",
        help=f"how many to show (default: {ACTIVITY_PER_PAGE} transactions, or all of a row)",
    )


def run(options: argparse.Namespace) -> int:
    """Print the history."""
    if options.limit is not None and options.limit < 1:
        raise UsageError("--limit must be at least 1")
    if not options.fields:
        return _print_transactions(connect.run(_transactions(options)), options.output)
    entries, warnings = connect.run(_history(options))
    if options.output in ("json", "jsonl"):
        print_many(entries, options.output)
    else:
        # If several rows have had this id, an extra column tells them apart.
        reused = ["row"] if any(entry.incarnation > 1 for entry in entries) else []
        lines = [line for entry in entries for line in _lines(entry)]
        print_table(lines, ["time", "device", *reused, "action", "column", "old", "new"])
    print_warnings(warnings)
    return 0


async def _transactions(options: argparse.Namespace) -> list[TransactionView]:
    """Fetch the latest `--limit` transactions, or one page of them by default, and print any warnings."""
    async with connect.open_for_rows(options, "history") as operations:
        table = None if options.table is None else (await find_table(operations, options.table)).table
        transactions, limit = list[TransactionView](), options.limit or ACTIVITY_PER_PAGE
        while True:
            page = await operations.activity(
                table, before=transactions[-1].id if transactions else None, limit=limit - len(transactions)
            )
            transactions += page.transactions
            if not page.more or len(transactions) == limit:
                print_warnings(page.warnings)
                return transactions


def _print_transactions(transactions: list[TransactionView], output: str) -> int:
    if output in ("json", "jsonl"):
        print_many(transactions, output)
    elif transactions:
        lines = [line for each in transactions for line in _transaction_lines(each)]
        print_table(lines, ["id", "time", "device", "action", "table", "row"])
        has_versions = any(row.action == "version" for each in transactions for row in each.rows)
        print_note(f"To undo one{', or bring back a version' if has_versions else ''}, run `meshnode revert ID`.")
    else:
        print("No changes yet.")
    return 0


def _transaction_lines(each: TransactionView) -> Iterator[Row]:
    """Yield one line per listed row, then one for the rest. Only the first names the transaction."""
    head = {"id": each.id, "time": time_text(each.time_ms), "device": each.name or each.site[:_SHORT]}
    for row in each.rows:
        columns = f" ({', '.join(row.columns)})" if row.columns else ""
        yield {**head, "action": row.action, "table": row.table, "row": row.label + columns}
        head = {}
    # `rest` is a text that sums up the rows which are not listed.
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


def _lines(entry: HistoryEntry) -> Iterator[Row]:
    """Yield one line per column. Only the first names the time and the device."""
    head = {
        "time": time_text(entry.time_ms),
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
