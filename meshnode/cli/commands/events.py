"""Listing what the node has recorded: events and notices."""

import argparse
import sys
from collections.abc import AsyncIterator
from typing import Any

from meshnode.api.interface import Operations
from meshnode.api.times import TIME_FORMS, local_iso, parse_time
from meshnode.api.views.common import NoticeView
from meshnode.api.views.events import EVENTS_PER_PAGE, VERDICTS, EventPage, EventQuery, EventView
from meshnode.cli import connect
from meshnode.cli.arguments import argument, flag, number
from meshnode.cli.output import JsonRows, TableRows, message, print_many, print_note, print_one, print_progress
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize
from meshnode.model.tokens import is_internal, without_internal

_EVENT_COLUMNS = (
    *("position", "id", "device", "time", "logical", "table", "key", "op", "columns", "size", "verdict", "removed"),
    "fault",
)
_SHORT_ID = 16  # hex digits of an event id, as in notices
_NOTICE_COLUMNS = ("id", "kind", "when", "device", "table", "count", "acknowledged", "sample")


@argument("--table", metavar="TABLE", help="only events of this table")
@argument("--site", metavar="DEVICE", help="only events by this device: name or id")
@argument("--since", metavar="TIME", help=f"only events from this time: {TIME_FORMS}")
@argument("--until", metavar="TIME", help="only events up to this time")
@argument("--verdict", choices=VERDICTS, help="only events with this verdict")
@number("--limit", int, 0, metavar="N", help="show at most N events (default: all)")
@flag("--bytes", "include the signed bytes in hex (JSON output only)")
@flag("--verify", "check each event's signature, id and canonical form")
async def run_events(options: argparse.Namespace) -> int:
    """List the retained events of all devices, in the order of this node's log.

    The verdict is `applied`, `held` (the table does not exist here) or `unresolved-key` (kept, but its key no longer
    fits the table). `removed` counts the preceding log positions that were deliberately dropped, by reason: compacted,
    evicted, forgotten or reverted. Times come from the events' clocks.
    """
    if options.bytes and not options.as_json:
        raise UsageError("--bytes requires --output json or jsonl")
    query = EventQuery(
        table=options.table,
        site=options.site,
        since_ms=None if options.since is None else parse_time(options.since),
        until_ms=None if options.until is None else parse_time(options.until, may_be_future=True),
        verdict=options.verdict,
        bytes=options.bytes,
        verify=options.verify,
    )
    seen = faults = 0
    async with connect.open_for_reading(options) as operations:
        rows = JsonRows(options.output) if options.as_json else TableRows(_EVENT_COLUMNS)
        async for page in _pages(operations, query, options.limit):
            shown: list[Any] = page.events if options.as_json else [_event_row(each) for each in page.events]
            rows.add(shown)
            for event in page.events:
                if event.fault:
                    faults += 1
                    print_progress(f"meshnode: event at position {event.position}: {event.fault}")
            seen += len(page.events)
        rows.close()
    if options.verify:
        print_note(f"{pluralize(seen, 'event')} checked: {f'{faults:,} invalid' if faults else 'all valid'}")
    return 1 if faults else 0


async def _pages(operations: Operations, query: EventQuery, limit: int | None) -> AsyncIterator[EventPage]:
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


def _event_row(event: EventView) -> dict[str, Any]:
    """Return an event's table row, without the columns that the protocol adds for its own use."""
    return {
        "position": event.position,
        "id": event.id[:_SHORT_ID],
        "device": event.site[:8],
        "time": local_iso(event.hlc[0]),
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


@argument(
    "action",
    metavar="acknowledge",
    nargs="?",
    choices=("acknowledge",),
    help="acknowledge notices instead of listing them",
)
@argument("ids", metavar="ID", nargs="*", type=int, help="ids of the notices to acknowledge")
@flag("--follow", "keep printing new notices until interrupted")
@argument("--kind", metavar="KIND", help="only notices of this kind")
@flag("--all", "include acknowledged notices; with acknowledge, select all")
async def run_notices(options: argparse.Namespace) -> None:
    """List this device's notices, newest first, or acknowledge them.

    `meshnode notices acknowledge 3 5` or `acknowledge --all` hides notices until they recur; `notices --all` still
    shows them. `meshnode notices --follow` prints existing notices, oldest first, then new ones as they occur. While
    following, `--output json` prints one object per line.
    """
    if options.action:
        has_one_selection = bool(options.ids) != options.all
        if not has_one_selection or options.follow or options.kind:
            raise UsageError("acknowledge takes either notice ids or --all, and no other options")
        async with connect.open_for_writing(options, "notices") as writer:
            acknowledged = await writer.acknowledge(None if options.all else options.ids)
        print_one(acknowledged, options.output)
        return
    async with connect.open_for_reading(options) as operations:
        if not options.follow:
            found = await operations.notices(kind=options.kind, everything=options.all)
            print_many(
                found if options.as_json else [_notice_row(each) for each in found], options.output, _NOTICE_COLUMNS
            )
            return
        rows = JsonRows("jsonl") if options.as_json else TableRows()
        async for notice in operations.follow_notices(kind=options.kind, everything=options.all):
            shown: Any = notice if options.as_json else _notice_row(notice)
            rows.add([shown])
            sys.stdout.flush()


def _notice_row(notice: NoticeView) -> dict[str, Any]:
    return {
        "id": notice.id,
        "kind": notice.kind,
        "when": local_iso(notice.last_ms),
        "device": notice.site[:8],
        "table": notice.table,
        "count": notice.count,
        "acknowledged": "yes" if notice.acknowledged else "",
        "sample": message(notice.sample),
    }
