"""Removing history or rows from this device, and getting them back."""

import argparse
import asyncio
from pathlib import Path

from msgspec.structs import asdict

from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.common import RetentionReport
from meshnode.cli import connect
from meshnode.cli.arguments import TABLE, argument, flag, table_name
from meshnode.cli.columns import find_key
from meshnode.cli.output import print_one, print_progress, print_warnings
from meshnode.errors import UsageError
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


@argument("table", metavar="TABLE|FILE", help="the row's table, or a file that syncs whole")
@argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="*", help="all key columns of the row")
@flag("--undo", "accept the row's changes again")
async def run_forget(options: argparse.Namespace) -> None:
    """Erase a row from this device and discard later changes for it, or erase the older versions of a whole file.

    Other devices keep the row. --undo accepts its changes again and requests them from others. The row also leaves
    full-text indexes and the copies that `adopt` and `restore` have kept, and a damaged database that a repair has kept
    is deleted. The report names what may still hold the row. Backups, the sync folder and free disk space are not
    erased. In a table with an origin key, leave out `meshnode_origin` to forget the versions of all origins.

    A whole file keeps its current version and the sides of an open conflict. Its other versions and its copies in
    `before-adopt` are erased, which cannot be undone. Other devices keep their own history.
    """
    if options.undo and not options.fields:
        raise UsageError("--undo needs the table and the key of a row")
    async with connect.open_for_writing(options, "forget") as operations:
        if options.fields:
            name = table_name(options.table)
            table, key = await find_key(operations, name, options.fields, "forget", any_origin=True)
            report = await operations.forget(table, key, undo=options.undo)
        else:
            report = await operations.forget_versions(await asyncio.to_thread(Path(options.table).absolute))
    print_one(report, options.output)
    for copy in report.copies:
        print_progress(f"meshnode: {copy} may still hold what was forgotten: delete it if you no longer need it")
    for database, tables in report.remnants.items():
        names = ", ".join(map(quoted, tables))
        print_progress(f"meshnode: {names} in {database} may still hold the row: erase it with the application")
