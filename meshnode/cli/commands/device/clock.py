"""Show this device's clock, or repair the effects of a clock that was ahead.

Peers reject changes dated more than five minutes in the future. Once the system clock is corrected and a peer confirms
the time, the node reissues such changes by itself. Use --repair if there is no peer, or if another device has accepted
the changes. Check the system clock first.
"""

from __future__ import annotations

import argparse
import sys

from meshnode.api.views.clock import ClockRepair, ClockStatus
from meshnode.cli import connect
from meshnode.cli.output import print_one, printable
from meshnode.cli.prompts import add_yes, require_yes
from meshnode.cli.recovery_option import add_recovery_flag, recovery_from_options
from meshnode.model.formatting import pluralize, time_text


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--repair", action="store_true", help="trust the system clock and reissue future-dated changes")
    add_recovery_flag(parser)
    add_yes(parser)


def run(options: argparse.Namespace) -> None:
    view = connect.run_with(connect.open_for_inspection(options), lambda node: node.clock())
    result: ClockStatus | ClockRepair = view
    if options.repair:
        require_yes(options, f"The system clock shows {time_text(view.wall_ms)}. Is that right?")
        if sys.stderr.isatty():
            print("Reissuing future-dated changes …", file=sys.stderr)
        result = connect.write(options, "clock", lambda node: node.repair_clock(**recovery_from_options(options)))
    if options.output in ("json", "jsonl"):
        print_one(result, options.output)
    elif isinstance(result, ClockRepair):
        print(f"Reissued {pluralize(result.events, 'write')} and {pluralize(result.records, 'membership change')}.")
    else:
        print(f"System clock:  {time_text(view.wall_ms)}\nLogical clock: {time_text(view.hlc[0])}")
        print(f"Warning: {printable(view.warning)}." if view.warning else "No clock problem found.")
