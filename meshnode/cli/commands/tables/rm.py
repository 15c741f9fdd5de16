"""Delete one row. The deletion syncs to the other devices."""

from __future__ import annotations

import argparse

from meshnode.api.views.common import Receipt
from meshnode.cli import connect
from meshnode.cli.columns import find_key
from meshnode.cli.output import print_confirmation, print_one


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="+", help="all key columns of the row")


def run(options: argparse.Namespace) -> None:
    receipt = connect.run(_remove(options))
    if options.output in ("json", "jsonl"):
        print_one(receipt, options.output)
    else:
        print_confirmation(f"Deleted the row from {options.table}.")


async def _remove(options: argparse.Namespace) -> Receipt:
    async with connect.open_for_writing(options, "rm") as operations:
        table, key = await find_key(operations, options.table, options.fields, "rm")
        return await operations.remove(table, key)
