"""Show table digests. Nodes with the same rows print the same digest."""

from __future__ import annotations

import argparse

from meshnode.api.views.common import TableDigest
from meshnode.cli import connect
from meshnode.cli.columns import find_table
from meshnode.cli.output import print_many


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", nargs="?", help="only this table (default: all tables)")


def run(options: argparse.Namespace) -> None:
    print_many(connect.run(_digest(options)), options.output, ("table", "digest", "rows"))


async def _digest(options: argparse.Namespace) -> list[TableDigest]:
    async with connect.open_for_reading(options) as operations:
        table = None if options.table is None else (await find_table(operations, options.table)).table
        return await operations.digest(table)
