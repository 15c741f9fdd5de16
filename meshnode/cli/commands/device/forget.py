"""Erase a row from this device's database files and discard later events for it.

Other devices keep the row. --undo accepts its events again and requests them from peers. Backups, copies made by
applications and free disk space are not erased.

In a table with an origin key, leave out `meshnode_origin` to forget the versions of all origins.
"""

from __future__ import annotations

import argparse

from meshnode.api.views.common import ForgetReport
from meshnode.cli import connect
from meshnode.cli.columns import find_key
from meshnode.cli.output import print_one, print_progress


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="+", help="all key columns of the row")
    parser.add_argument("--undo", action="store_true", help="accept the row's events again")


def run(options: argparse.Namespace) -> None:
    report = connect.run(_forget(options))
    print_one(report, options.output)
    for copy in report.copies:
        print_progress(f"meshnode: the unencrypted copy {copy} may still hold the row: delete it to erase the row")


async def _forget(options: argparse.Namespace) -> ForgetReport:
    async with connect.open_for_writing(options, "forget") as operations:
        table, key = await find_key(operations, options.table, options.fields, "forget", any_origin=True)
        return await operations.forget(table, key, undo=options.undo)
