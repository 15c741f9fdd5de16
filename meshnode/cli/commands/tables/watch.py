"""Print changes as they happen, one JSON object per line, until interrupted or the node stops.

`seq` is this node's change number, `op` is the operation, and `columns` holds the changed values. If --since is older
than the retained changes, every row is printed instead.
"""

from __future__ import annotations

import argparse

from meshnode.cli import connect
from meshnode.cli.columns import find_table
from meshnode.cli.output import json_line
from meshnode.errors import UsageError


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", nargs="?", help="only changes to this table (default: all tables)")
    parser.add_argument("--since", type=int, metavar="SEQ", help="first replay all changes after this `seq`")


def run(options: argparse.Namespace) -> None:
    if options.since is not None and options.since < 0:
        raise UsageError("--since must not be negative")
    connect.run(_watch(options))


async def _watch(options: argparse.Namespace) -> None:
    async with connect.open_for_reading(options) as operations:
        table = None if options.table is None else (await find_table(operations, options.table)).table
        async for change in operations.changes(since=options.since, table=table):
            print(json_line(change), flush=True)
