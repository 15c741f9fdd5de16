"""Permanently revoke a device that was lost, stolen or given away.

Its connections are closed. Every node drops its writes dated after the cutoff and reverts any already applied; earlier
writes are kept. It can rejoin only as a new device, with an invite.

A thief can backdate writes, so set `--at` to the time when you lost control of the device. Devices that only it
admitted after the cutoff would lose their membership and all their writes: `vouch` first for those that should stay.
--recovery signs with the recovery key, which outranks every device.
"""

from __future__ import annotations

import argparse

from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.members import only_authority
from meshnode.cli import connect
from meshnode.cli.commands.members.members import print_acknowledgements
from meshnode.cli.output import print_one, print_warnings, printable
from meshnode.cli.prompts import LAST_AUTHORITY_WARNING, add_yes, require_yes
from meshnode.cli.recovery_option import add_recovery_flag, recovery_from_options
from meshnode.errors import MeshError
from meshnode.runtime.site_lookup import find_member_view


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("site", metavar="SITE", help="the device: name, site id or short id")
    parser.add_argument(
        "--at",
        metavar="TIME",
        help=f"the cutoff: {TIME_FORMS} (default: now)",
    )
    parser.add_argument(
        "--and-whom-it-let-in",
        action="store_true",
        help="also remove devices that only it admitted after the cutoff, and their writes",
    )
    add_recovery_flag(parser)
    add_yes(parser)


def run(options: argparse.Namespace) -> int:
    at_ms = None if options.at is None else parse_time(options.at)
    views = connect.read(options, lambda node: node.members())
    member = find_member_view(options.site, views)
    alone = not options.and_whom_it_let_in  # refuse if devices that it admitted would lose their membership
    authority_warning = f" {LAST_AUTHORITY_WARNING}" if only_authority(views) == member else ""
    own_warning = " This is the local device: `meshnode leave` delivers its pending writes first." if member.own else ""
    warnings = connect.run(_warnings(options, member.site, at_ms, alone=alone))
    print_warnings(warnings)
    require_yes(
        options,
        f"Retire {printable(member.name)!r} ({member.short}) as of {options.at or 'now'}? Its later writes will be "
        f"dropped on every device. This cannot be undone.{authority_warning}{own_warning}",
    )
    view = connect.write(
        options,
        "retire",
        lambda node: node.retire(member.site, at_ms=at_ms, alone=alone, **recovery_from_options(options)),
    )
    if options.output in ("json", "jsonl"):
        print_one(view, options.output)
        return 0
    print(f"{printable(view.name)!r} ({view.short}) was retired by {printable(view.by)}.")
    print_acknowledgements(view)
    print_warnings([each for each in view.warnings if each not in warnings])
    if view.lost:
        print(
            "No longer members, because only the retired device had admitted them: "
            f"{printable(', '.join(view.lost))}. Run `meshnode vouch SITE` to readmit one."
        )
    return 0


async def _warnings(options: argparse.Namespace, site: str, at_ms: int | None, *, alone: bool) -> list[str]:
    async with connect.open_for_reading(options) as operations:
        try:
            return (await operations.preview_retirement(site, at_ms=at_ms, alone=alone)).warnings
        except MeshError as error:  # an older running node has no preview; a lost device must still be retired
            return [f"could not check whether this retirement loses data: {error}"]
