"""Checking and repairing this device's database and clock."""

import argparse
import sys
from functools import partial

from meshnode.api.json_values import to_json_builtins
from meshnode.api.times import local_iso
from meshnode.api.views.common import CheckReport
from meshnode.cli import connect
from meshnode.cli.arguments import YES, flag
from meshnode.cli.output import print_note, print_result, print_table, print_with, printable
from meshnode.cli.passphrase import RECOVERY, recovery_from_options
from meshnode.cli.progress import progress
from meshnode.cli.prompts import require_yes
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize


@flag("--repair", "repair the damage, and fetch lost changes from other devices")
@flag("--rejoin", "with --repair: read an invite from standard input to regain membership")
def run_check(options: argparse.Namespace) -> int:
    """Check rows, clocks and sync positions against the change log, verify signatures, and list any differences.

    `--repair` corrects rows, clocks, positions and counters from the log, and restarts damaged streams. It rebuilds a
    corrupt or missing database as the same device, and keeps the damaged file. Lost changes are requested again;
    rows that depend on them are listed until they arrive.
    """
    if options.rejoin and not options.repair:
        raise UsageError("--rejoin needs --repair")
    if options.repair:
        invite = ""
        if options.rejoin:
            from meshnode.cli.commands.join import invite_text

            invite, _ = invite_text(["-"])  # standard input keeps its secret out of the process list
        report = connect.run(_repair(options, invite))
        if options.rejoin and not any(each.what.startswith("rebuilt:") for each in report.mendings):
            print_note("the invite is not used, because the database needs no rebuild")
    else:
        report = connect.read(options, lambda node: node.check())
    print_with(partial(_print, repaired=options.repair), report, options.output)
    return 1 if report.count else 0


def _print(report: CheckReport, *, repaired: bool) -> None:
    """Print the repairs (`mendings`), the remaining differences and a summary. `repaired` means that --repair ran."""
    from meshnode.recovery.integrity.service import NOT_SALVAGED

    for item in report.mendings:
        line = f"{' '.join(filter(None, (item.table, item.where)))}: {item.what}"
        # Data that could not be salvaged is listed among the repairs, but is a loss.
        print_note(printable(line if item.where == NOT_SALVAGED else f"repaired: {line}"))
    if report.mended > len(report.mendings):
        print_note(f"and {report.mended - len(report.mendings)} more")
    if report.differences:
        print_table([to_json_builtins(item) for item in report.differences], ("table", "where", "what"))
    if report.count > len(report.differences):
        print_note(f"and {report.count - len(report.differences)} more")
    verdict = "clean" if not report.count else pluralize(report.count, "difference")
    if report.mended:
        verdict = f"{report.mended} repaired, {verdict}"
    # These could not be checked, because their events are below a horizon or no longer in the log.
    unchecked = f"; clocks, values and sync positions assumed correct: {report.given:,}" if report.given else ""
    events, rows = pluralize(report.events, "change"), pluralize(report.rows, "row")
    print(printable(f"{verdict}: {events}, {rows} of {pluralize(report.tables, 'table')}{unchecked}"))
    if report.mendable and repaired:  # `mendable`: some remaining difference is of a kind that --repair fixes
        print_note("other devices resend lost changes while the node runs; then run `meshnode check` again")
    elif report.mendable:
        print_note("run `meshnode check --repair` to repair from the log and fetch the rest from other devices")


async def _repair(options: argparse.Namespace, invite: str) -> CheckReport:
    """Repair through the running node, or else directly in the home. `invite` is empty without --rejoin."""
    async with connect.open_for_config(options, "check --repair") as (_, running):
        if running is not None:
            return await running.check(repair=True, invite=invite or None)
        from meshnode.node.local import open_local
        from meshnode.recovery.integrity.repair_service import repair_home

        home = connect.loaded_home(options)
        home.site_key()  # any passphrase prompt comes before the progress bar
        with progress("repairing", "changes salvaged") as advance:
            return await repair_home(
                home,
                lambda: open_local(home, writing=True),
                invite=invite,
                progress=lambda events: advance(events, None, events),
            )


@flag("--repair", "trust the system clock and reissue future-dated changes")
@RECOVERY
@YES
def run_clock(options: argparse.Namespace) -> None:
    """Show this device's clock, or repair the effects of a clock that was ahead.

    Devices reject changes dated more than five minutes in the future. Once the system clock is corrected and a device
    confirms the time, such changes are reissued. Use --repair if this is the only device, or if another device
    has accepted the changes. Check the system clock first.
    """
    view = connect.read(options, lambda node: node.clock(), with_engine=True)
    if not options.repair:
        clocks = f"System clock:  {local_iso(view.wall_ms)}\nLogical clock: {local_iso(view.hlc[0])}"
        verdict = f"Warning: {printable(view.warning)}." if view.warning else "No clock problem found."
        print_result(view, options.output, f"{clocks}\n{verdict}")
        return
    require_yes(options, f"The system clock shows {local_iso(view.wall_ms)}. Is that right?")
    if sys.stderr.isatty():
        print_note("Reissuing future-dated changes …")
    done = connect.write(options, "clock", lambda node: node.repair_clock(**recovery_from_options(options)))
    text = f"Reissued {pluralize(done.events, 'write')} and {pluralize(done.records, 'membership change')}."
    print_result(done, options.output, text)
