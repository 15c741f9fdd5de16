"""Drop a table's history before a given time. No row changes.

Older events that arrive later count as applied but have no effect. Each row's winning events are kept, so that new
devices still receive the current rows. Use `rehydrate` to undo an eviction.

--all drops the winning events too. The values then exist only in the table, and a row that is temporarily withheld by a
constraint returns without them. A warning names the members that have not confirmed the dropped events: run `wait
--all` first.
"""

from __future__ import annotations

import argparse
from datetime import UTC, datetime

from meshnode.api.views.common import parse_table
from meshnode.cli import connect
from meshnode.cli.commands.device.compact import print_report
from meshnode.errors import UsageError


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument(
        "--before",
        required=True,
        metavar="TIME",
        help="the cutoff: 2026-11-30, 2026-11-30T17:00 (UTC unless an offset is given), or milliseconds since 1970",
    )
    parser.add_argument("--all", action="store_true", dest="everything", help="also drop each row's winning events")


def run(options: argparse.Namespace) -> int:
    """Evict the events and print the report."""
    parse_table(options.table)
    before_ms = time_ms(options.before)
    report = connect.write(
        options, "evict", lambda node: node.evict(options.table, before_ms=before_ms, everything=options.everything)
    )
    print_report(report, options.output)
    return 0


def time_ms(text: str) -> int:
    """Parse a time into milliseconds since 1970. Raises UsageError if it is invalid."""
    if text.isascii() and text.isdigit() and len(text) > 8:  # shorter ones are dates
        return _bounded(int(text), text)
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        raise UsageError(f"invalid time {text!r}: use 2026-11-30, 2026-11-30T17:00+01:00 or milliseconds") from None
    return _bounded(int((time if time.tzinfo else time.replace(tzinfo=UTC)).timestamp() * 1000), text)


def _bounded(value: int, text: str) -> int:
    if not 0 <= value < 2**63:
        raise UsageError(f"time {text!r} is out of range: it must be from 1970 onward and below 2^63 ms")
    return value
