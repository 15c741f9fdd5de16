"""Wait until all members, and the adopted files of this device, are up to date.

Connected members must also show the same rows. A difference is repaired, or reported with exit code 2.
On timeout, list the members that are behind. If the node is not running yet, wait for it to start.
Differences between the devices' table definitions are listed too, but do not change the exit code.
"""

from __future__ import annotations

import argparse
import asyncio
import math
import sys

from meshnode.api.views.common import WaitResult
from meshnode.cli import connect, status_report
from meshnode.cli.output import print_confirmation, print_note, print_one, print_warnings, printable
from meshnode.errors import UsageError

BEHIND = 2  # exit code
_DEFAULT_TIMEOUT_S = 60.0  # seconds
_POLL_S = 0.2  # polling interval while the node starts


def configure(parser: argparse.ArgumentParser) -> None:
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--all", action="store_true", help="wait for every member that is not retired (the default)")
    group.add_argument("--live", action="store_true", help="wait only for connected members; at least one must connect")
    parser.add_argument(
        "--timeout", type=float, default=_DEFAULT_TIMEOUT_S, metavar="S", help="timeout in seconds (default: 60)"
    )


def run(options: argparse.Namespace) -> int:
    if not math.isfinite(options.timeout) or options.timeout < 0:
        raise UsageError("--timeout takes a number of seconds")
    result = connect.run(_wait(options))
    if options.output in ("json", "jsonl"):
        print_one(result, options.output)
    else:
        for line in status_report.mismatch_lines(result.mismatches, result.mismatches_more):
            print_note(line)
        print_warnings([*result.versions, *result.warnings])
        if result.complete:
            print_confirmation(f"Up to date with all {'connected ' if options.live else ''}devices.")
    if result.complete:
        return 0
    print(f"meshnode: {_behind_text(result)}", file=sys.stderr)
    return BEHIND


async def _wait(options: argparse.Namespace) -> WaitResult:
    """Ask the node to wait. Retry while none is running, because `meshnode up &` takes a moment."""
    from meshnode.node.read_only import ReadOnlyNode

    clock = asyncio.get_running_loop().time
    end, announced = clock() + options.timeout, False
    while True:
        async with connect.open_for_reading(options) as operations:
            result = await operations.wait(timeout_s=max(0.0, end - clock()), live_only=options.live)
            running = not isinstance(operations, ReadOnlyNode)
        if result.complete or running or clock() >= end:
            return result
        connect.check_reachable(options)  # raises if an application runs the node without a control socket
        if not announced:
            print("meshnode: waiting for a node to start; run `meshnode up` if needed", file=sys.stderr)
            announced = True
        await asyncio.sleep(min(_POLL_S, max(0.0, end - clock())))


def _behind_text(result: WaitResult) -> str:
    """Explain why the wait is incomplete: this node's own reason, then each member that is behind."""
    parts = [result.reason] if result.reason else []
    for each in result.behind:
        who = f"{printable(each.name)!r} ({each.short}, {'connected' if each.linked else 'not connected'})"
        parts.append(f"{who} is behind" + (f": {each.reason}" if each.reason else ""))
    return printable("; ".join(parts) or "not complete")
