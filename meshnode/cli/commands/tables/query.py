"""Run one SQL SELECT on this device's tables. Any statement that would write is refused.

A table outside the schema `main` is named in quotes, as in "crm.people". The JSON output is a list of row objects. A
result has at most 100,000 rows and 64 MiB.
"""

from __future__ import annotations

import argparse

from meshnode.api.interface import QUERY_S
from meshnode.cli import connect
from meshnode.cli.output import print_many


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("sql", metavar="SQL", help="the SELECT statement")
    add_timeout(parser, "stop the query")


def add_timeout(parser: argparse.ArgumentParser, action: str) -> None:
    parser.add_argument(
        "--timeout",
        type=float,
        default=QUERY_S,
        metavar="SECONDS",
        help=f"{action} after this long (default: {QUERY_S:g})",
    )


def run(options: argparse.Namespace) -> None:
    result = connect.read(options, lambda node: node.run_query(options.sql, timeout_s=options.timeout))
    print_many(result.rows, options.output, result.columns)
