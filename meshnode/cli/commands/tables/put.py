"""Insert or update one row. Columns that you omit are unchanged.

COLUMN=TEXT converts the text to the column's type (hex for a BLOB). COLUMN:=JSON takes a JSON value, such as `done:=0`
or `title:=null`. Give key columns the same way. The row is signed and on disk when the command returns.
"""

from __future__ import annotations

import argparse

from meshnode.api.column_values import split_key
from meshnode.api.views.common import Receipt
from meshnode.cli import connect
from meshnode.cli.columns import find_table, parse_fields
from meshnode.cli.output import print_confirmation, print_one, print_warnings


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument(
        "fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="+", help="key and column values; `:=null` clears a column"
    )


def run(options: argparse.Namespace) -> None:
    receipt = connect.run(_put(options))
    print_warnings(receipt.warnings)
    if options.output in ("json", "jsonl"):
        print_one(receipt, options.output)
    else:
        print_confirmation(f"Saved the row in {options.table}.")


async def _put(options: argparse.Namespace) -> Receipt:
    async with connect.open_for_writing(options, "put") as operations:
        table = await find_table(operations, options.table)
        key, columns = split_key(table, parse_fields(options.fields, table))
        return await operations.put(table.table, key, columns)
