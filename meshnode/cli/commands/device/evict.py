"""Drop a table's history before a given time. No row changes.

Older events that arrive later count as applied but have no effect. Each row's winning events are kept, so that new
devices still receive the current rows. Use `rehydrate` to undo an eviction. A restored or rebuilt device that has not
caught up only drops overwritten events, and warns.

--all drops the winning events too. The values then exist only in the table, and a row that is temporarily withheld by a
constraint returns without them. A warning names the members that have not confirmed the dropped events: run `wait
--all` first.
"""

from __future__ import annotations

import argparse

from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.common import parse_table
from meshnode.cli import connect
from meshnode.cli.commands.device.compact import print_report


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument(
        "--before",
        required=True,
        metavar="TIME",
        help=f"the cutoff: {TIME_FORMS}",
    )
    parser.add_argument("--all", action="store_true", dest="everything", help="also drop each row's winning events")


def run(options: argparse.Namespace) -> None:
    parse_table(options.table)  # reject an invalid name before opening the node
    before_ms = parse_time(options.before)
    report = connect.write(
        options, "evict", lambda node: node.evict(options.table, before_ms=before_ms, everything=options.everything)
    )
    print_report(report, options.output)
