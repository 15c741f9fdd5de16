"""Request missing events from one or all members, and start a sync cycle now.

The request survives restarts, and offline peers answer when they connect. Peers send only the events needed for each
row's current state; use `rehydrate` for a table's full history.
"""

from __future__ import annotations

import argparse

from meshnode.api.views.common import parse_table
from meshnode.cli import connect
from meshnode.cli.output import print_many, print_one

_COLUMNS = ("short", "name", "table", "linked", "id")


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("peer", nargs="?", metavar="PEER", help="site id or name (default: every member)")
    parser.add_argument("--table", metavar="NAME", help="only this table (default: all tables)")


def run(options: argparse.Namespace) -> None:
    if options.table is not None:
        parse_table(options.table)  # reject an invalid name before opening the node
    receipt = connect.write(options, "request-sync", lambda node: node.request_sync(options.peer, table=options.table))
    if options.output == "json":
        print_one(receipt, options.output)
    else:
        print_many(receipt.asked, options.output, _COLUMNS)
