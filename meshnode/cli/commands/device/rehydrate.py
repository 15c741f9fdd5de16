"""Undo `evict` and request the table's history from peers. The events arrive as peers respond."""

from __future__ import annotations

import argparse

from meshnode.api.views.common import parse_table
from meshnode.cli import connect
from meshnode.cli.output import print_one


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")


def run(options: argparse.Namespace) -> None:
    parse_table(options.table)  # reject an invalid name before opening the node
    print_one(connect.write(options, "rehydrate", lambda node: node.rehydrate(options.table)), options.output)
