"""List the retained events of all devices, in the order of this node's log.

The verdict is `applied`, `held` (the table does not exist here) or `unresolved-key` (kept, but its key no longer fits
the table). `removed` counts the preceding log positions that were deliberately dropped, by reason: compacted, evicted,
forgotten or reverted. Times come from the events' clocks.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.events import EVENTS_PER_PAGE, VERDICTS, EventPage, EventQuery, EventView
from meshnode.cli import connect
from meshnode.cli.output import JsonRows, TableRows, printable
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize, time_text
from meshnode.model.tokens import is_internal, without_internal

if TYPE_CHECKING:
    from meshnode.control.client import ControlClient
    from meshnode.node.read_only import ReadOnlyNode

_COLUMNS = (
    *("position", "id", "site", "time", "logical", "table", "key", "op", "columns", "size", "verdict", "removed"),
    "fault",
)
_SHORT_ID = 16  # hex digits of an event id, as in notices


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--table", metavar="TABLE", help="only events of this table")
    parser.add_argument("--site", metavar="SITE", help="only events by this device: name, site id or short id")
    parser.add_argument("--since", metavar="TIME", help=f"only events from this time: {TIME_FORMS}")
    parser.add_argument("--until", metavar="TIME", help="only events up to this time")
    parser.add_argument("--verdict", choices=VERDICTS, help="only events with this verdict")
    parser.add_argument("--limit", type=int, metavar="N", help="show at most N events (default: all)")
    parser.add_argument("--bytes", action="store_true", help="include the signed bytes in hex (JSON output only)")
    parser.add_argument("--verify", action="store_true", help="check each event's signature, id and canonical form")


def run(options: argparse.Namespace) -> int:
    if options.limit is not None and options.limit < 0:
        raise UsageError("--limit must not be negative")
    if options.bytes and options.output not in ("json", "jsonl"):
        raise UsageError("--bytes requires --output json or jsonl")
    query = EventQuery(
        table=options.table,
        site=options.site,
        since_ms=None if options.since is None else parse_time(options.since),
        until_ms=None if options.until is None else parse_time(options.until),
        verdict=options.verdict,
        bytes=options.bytes,
        verify=options.verify,
    )
    seen, faults = connect.run(_events(options, query))
    if options.verify:
        what = "all valid" if not faults else f"{faults:,} invalid"
        print(f"{pluralize(seen, 'event')} checked: {what}", file=sys.stderr)
    return 1 if faults else 0


async def _events(options: argparse.Namespace, query: EventQuery) -> tuple[int, int]:
    """Print the matching events. Return their number, and how many of them are invalid."""
    seen = faults = 0
    as_table = options.output not in ("json", "jsonl")
    async with connect.open_for_reading(options) as operations:
        rows: JsonRows | TableRows = TableRows(_COLUMNS) if as_table else JsonRows(options.output)
        async for page in _pages(operations, query, options.limit):
            shown: list[Any] = [_line(each) for each in page.events] if as_table else page.events
            rows.add(shown)
            for event in page.events:
                if event.fault:
                    faults += 1
                    print(printable(f"meshnode: event at position {event.position}: {event.fault}"), file=sys.stderr)
            seen += len(page.events)
        rows.close()
    return seen, faults


async def _pages(
    operations: ControlClient | ReadOnlyNode, query: EventQuery, limit: int | None
) -> AsyncIterator[EventPage]:
    """Yield pages up to the limit, keeping only one in memory."""
    after, left = 0, limit
    while left is None or left > 0:
        size = EVENTS_PER_PAGE if left is None else min(left, EVENTS_PER_PAGE)
        page = await operations.events(query, after=after, limit=size)
        yield page
        if not page.more:
            return
        after = page.position
        left = None if left is None else left - len(page.events)


def _line(event: EventView) -> dict[str, Any]:
    """Return an event's table row, without the columns that the protocol adds for its own use."""
    return {
        "position": event.position,
        "id": event.id[:_SHORT_ID],
        "site": event.site[:8],
        "time": time_text(event.hlc[0]),
        "logical": event.hlc[1],
        "table": event.table,
        "key": event.key and without_internal(event.key),
        "op": event.op,
        "columns": ",".join(name for name in event.columns if not is_internal(name)),
        "size": event.size,
        "verdict": event.verdict,
        "removed": ", ".join(f"{count} {why}" for why, count in event.removed.items()),
        "fault": "yes" if event.fault else "",
    }
