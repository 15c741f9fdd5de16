"""List this node's notices, newest first, or acknowledge them.

`meshnode notices acknowledge 3 5` or `acknowledge --all` hides notices until they recur; `notices --all` still shows
them. `meshnode notices --follow` prints existing notices, oldest first, then new ones as they occur. While following,
`--output json` prints one object per line.
"""

from __future__ import annotations

import argparse
import sys
from typing import Any

from meshnode.api.views.common import NoticeView
from meshnode.cli import connect
from meshnode.cli.output import TableRows, json_line, print_many, print_one, print_table
from meshnode.errors import UsageError
from meshnode.model.formatting import time_text

_COLUMNS = ("id", "kind", "when", "site", "table", "count", "acknowledged", "sample")


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        metavar="acknowledge",
        nargs="?",
        choices=("acknowledge",),
        help="acknowledge notices instead of listing them",
    )
    parser.add_argument("ids", metavar="ID", nargs="*", type=int, help="ids of the notices to acknowledge")
    parser.add_argument("--follow", action="store_true", help="keep printing new notices until interrupted")
    parser.add_argument("--kind", metavar="KIND", help="only notices of this kind")
    parser.add_argument("--all", action="store_true", help="include acknowledged notices; with acknowledge, select all")


def run(options: argparse.Namespace) -> None:
    if options.action:
        has_one_selection = bool(options.ids) != options.all
        if not has_one_selection or options.follow or options.kind:
            raise UsageError("acknowledge takes either notice ids or --all, and no other options")
        ids = None if options.all else options.ids
        print_one(connect.write(options, "notices", lambda node: node.acknowledge(ids)), options.output)
    elif options.follow:
        connect.run(_follow(options))
    else:
        found = connect.read(options, lambda node: node.notices(kind=options.kind, everything=options.all))
        if options.output in ("json", "jsonl"):
            print_many(found, options.output)
        else:
            print_table([_line(each) for each in found], _COLUMNS)


async def _follow(options: argparse.Namespace) -> None:
    async with connect.open_for_reading(options) as operations:
        rows = TableRows()
        async for notice in operations.follow_notices(kind=options.kind, everything=options.all):
            if options.output in ("json", "jsonl"):
                print(json_line(notice), flush=True)
            else:
                rows.add([_line(notice)])
                sys.stdout.flush()


def _line(notice: NoticeView) -> dict[str, Any]:
    return {
        "id": notice.id,
        "kind": notice.kind,
        "when": time_text(notice.last_ms),
        "site": notice.site[:8],
        "table": notice.table,
        "count": notice.count,
        "acknowledged": "yes" if notice.acknowledged else "",
        "sample": notice.sample,
    }
