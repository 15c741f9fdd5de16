"""Removing history or rows from this device, and getting them back."""

import argparse

from msgspec.structs import asdict

from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.common import RetentionReport
from meshnode.cli import connect
from meshnode.cli.arguments import KEY, TABLE, argument, flag, table_name
from meshnode.cli.columns import find_key
from meshnode.cli.output import print_one, print_progress, print_warnings
from meshnode.model.formatting import quoted


@argument("table", metavar="TABLE", nargs="?", type=table_name, help="the table (default: all tables)")
def run_compact(options: argparse.Namespace) -> None:
    """Drop superseded changes from one table or all, and shrink the database file. No row changes.

    The history of rows is lost. If a device's writes are later reverted (`retire --at`), the values they replaced
    return only if another device has kept them.
    """
    _print_report(connect.write(options, "compact", lambda node: node.compact(options.table)), options.output)


def _print_report(report: RetentionReport, output: str | None) -> None:
    """Print the report, and its warnings on standard error."""
    fields = asdict(report)
    if output not in ("json", "jsonl"):
        # The warnings are printed below, and already name the members that are `lacking` evicted changes.
        del fields["warnings"], fields["lacking"]
    print_one(fields, output)
    print_warnings(report.warnings)


@TABLE
@argument("--before", required=True, metavar="TIME", help=f"the cutoff: {TIME_FORMS}")
@flag("--all", "also drop each row's winning changes", dest="everything")
def run_evict(options: argparse.Namespace) -> None:
    """Drop a table's history before a given time. No row changes.

    Older changes that arrive later count as applied but have no effect. Each row's winning changes are kept, so that
    new devices still receive the current rows. Use `rehydrate` to undo an eviction. A restored or rebuilt device that
    has not caught up only drops overwritten changes, and warns.

    --all drops the winning changes too. The values then exist only in the table, and a row that a constraint keeps out
    for a while returns without them. A warning names the devices that have not confirmed the dropped changes: run
    `wait --all` first. A table of an adopted database refuses --all.
    """
    before_ms = parse_time(options.before)
    report = connect.write(
        options, "evict", lambda node: node.evict(options.table, before_ms=before_ms, everything=options.everything)
    )
    _print_report(report, options.output)


@TABLE
def run_rehydrate(options: argparse.Namespace) -> None:
    """Undo `evict` and request the table's history from other devices. The changes arrive as they respond."""
    print_one(connect.write(options, "rehydrate", lambda node: node.rehydrate(options.table)), options.output)


@TABLE
@KEY
@flag("--undo", "accept the row's changes again")
async def run_forget(options: argparse.Namespace) -> None:
    """Erase a row from this device's database files and discard later changes for it.

    Other devices keep the row. --undo accepts its changes again and requests them from others. Backups, copies made by
    `adopt`, repair, restore or an application, the sync folder and free disk space are not erased. An
    application's full-text indexes are, and the report names the tables that may still hold the row.

    In a table with an origin key, leave out `meshnode_origin` to forget the versions of all origins.
    """
    async with connect.open_for_writing(options, "forget") as operations:
        table, key = await find_key(operations, options.table, options.fields, "forget", any_origin=True)
        report = await operations.forget(table, key, undo=options.undo)
    print_one(report, options.output)
    for copy in report.copies:
        print_progress(f"meshnode: the unencrypted copy {copy} may still hold the row: delete it to erase the row")
    for database, tables in report.remnants.items():
        names = ", ".join(map(quoted, tables))
        print_progress(f"meshnode: {names} in {database} may still hold the row: erase it with the application")
