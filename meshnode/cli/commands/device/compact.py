"""Drop superseded events from one table or all, and shrink the database file. No row changes.

The history of rows is lost. If a device's writes are later reverted (`retire --at`), the values they replaced return
only if another member has kept them.
"""

from __future__ import annotations

import argparse

from msgspec.structs import asdict

from meshnode.api.views.common import RetentionReport, parse_table
from meshnode.cli import connect
from meshnode.cli.output import print_one, print_warnings


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", nargs="?", help="the table (default: all tables)")


def run(options: argparse.Namespace) -> None:
    if options.table is not None:
        parse_table(options.table)  # reject an invalid name before opening the node
    print_report(connect.write(options, "compact", lambda node: node.compact(options.table)), options.output)


def print_report(report: RetentionReport, output: str | None) -> None:
    """Print the report, and its warnings on standard error."""
    fields = asdict(report)
    if output not in ("json", "jsonl"):
        # The warnings are printed below, and already name the members that are `lacking` evicted events.
        del fields["warnings"], fields["lacking"]
    print_one(fields, output)
    print_warnings(report.warnings)
