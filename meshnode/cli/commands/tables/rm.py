"""Delete one row. The deletion syncs to the other devices."""

from __future__ import annotations

import argparse

from meshnode.api.views.common import Receipt
from meshnode.cli import connect
from meshnode.cli.columns import find_table, parse_fields, split_key
from meshnode.cli.output import print_one
from meshnode.errors import UsageError


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="+", help="all key columns of the row")


def run(options: argparse.Namespace) -> int:
    """Delete the row."""
    receipt = connect.run(_remove(options))
    if options.output in ("json", "jsonl"):
        print_one(receipt, options.output)
    return 0


async def _remove(options: argparse.Namespace) -> Receipt:
    async with connect.open_for_writing(options, "rm") as operations:
        table = await find_table(operations, options.table)
        key, others = split_key(table, parse_fields(options.fields, table))
        if others:
            raise UsageError(f"rm takes key columns only; not part of the key: {', '.join(others)}")
        return await operations.remove(table.table, key)
