"""Check rows, clocks and watermarks against the event log, verify signatures, and list any differences.

`--repair` corrects rows, clocks, watermarks and counters from the log, and restarts damaged streams. It rebuilds a
corrupt or missing database as the same device, and keeps the damaged file. Lost events are requested from peers; rows
that depend on them are listed until they arrive.
"""

from __future__ import annotations

import argparse
import sys

from meshnode.api.json_values import to_json_builtins
from meshnode.api.views.common import CheckReport
from meshnode.cli import connect
from meshnode.cli.output import print_note, print_one, print_table, printable
from meshnode.cli.progress import progress
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--repair", action="store_true", help="repair the damage, and fetch lost events from peers")
    parser.add_argument(
        "--rejoin", action="store_true", help="with --repair: read an invite from standard input to regain membership"
    )


def run(options: argparse.Namespace) -> int:
    if options.rejoin and not options.repair:
        raise UsageError("--rejoin needs --repair")
    if options.repair:
        report = connect.run(_repair(options, _invite(options)))
        if options.rejoin and not any(each.what.startswith("rebuilt:") for each in report.mendings):
            print_note("the invite is not used, because the database needs no rebuild")
    else:
        report = connect.read(options, lambda node: node.check())
    if options.output in ("json", "jsonl"):
        print_one(report, options.output)
    else:
        _print(report, repaired=options.repair)
    return 1 if report.count else 0


def _print(report: CheckReport, *, repaired: bool) -> None:
    """Print the repairs (`mendings`), the remaining differences and a summary. `repaired` means that --repair ran."""
    from meshnode.features.integrity.service import NOT_SALVAGED

    for item in report.mendings:
        line = f"{' '.join(filter(None, (item.table, item.where)))}: {item.what}"
        # Data that could not be salvaged is listed among the repairs, but is a loss.
        print(printable(line if item.where == NOT_SALVAGED else f"repaired: {line}"), file=sys.stderr)
    if report.mended > len(report.mendings):
        print(f"and {report.mended - len(report.mendings)} more", file=sys.stderr)
    if report.differences:
        print_table([to_json_builtins(item) for item in report.differences], ("table", "where", "what"))
    if report.count > len(report.differences):
        print(f"and {report.count - len(report.differences)} more", file=sys.stderr)
    verdict = "clean" if not report.count else pluralize(report.count, "difference")
    if report.mended:
        verdict = f"{report.mended} repaired, {verdict}"
    # These could not be checked, because their events are below a horizon or no longer in the log.
    unchecked = f"; clocks, values and watermarks assumed correct: {report.given:,}" if report.given else ""
    events, rows = pluralize(report.events, "event"), pluralize(report.rows, "row")
    print(printable(f"{verdict}: {events}, {rows} of {pluralize(report.tables, 'table')}{unchecked}"))
    if report.mendable and repaired:  # `mendable`: some remaining difference is of a kind that --repair fixes
        print("peers resend lost events while the node runs; then run `meshnode check` again", file=sys.stderr)
    elif report.mendable:
        print("run `meshnode check --repair` to repair from the log and fetch the rest from peers", file=sys.stderr)


def _invite(options: argparse.Namespace) -> str:
    """Read the invite for `--rejoin` from standard input, which keeps its secret out of the process list."""
    if not options.rejoin:
        return ""
    from meshnode.cli.commands.start.join import invite_text

    return invite_text(argparse.Namespace(invite=["-"]))[0]


async def _repair(options: argparse.Namespace, invite: str) -> CheckReport:
    """Repair through the running node, or else directly in the home. `invite` is empty without --rejoin."""
    async with connect.open_for_config(options, "check --repair") as (_, running):
        if running is not None:
            return await running.check(repair=True, invite=invite or None)
        from meshnode.features.integrity.repair_service import repair_home
        from meshnode.node.local import open_local

        home = connect.loaded_home(options)
        home.site_key()  # any passphrase prompt comes before the progress bar
        with progress("repairing", "events salvaged") as advance:
            return await repair_home(
                home,
                lambda: open_local(home, writing=True),
                invite=invite,
                progress=lambda events: advance(events, None, events),
            )
