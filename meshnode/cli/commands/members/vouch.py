"""Add a device by its public key, or readmit one that lost membership when its inviter was retired.

New devices normally join with an invite.
"""

from __future__ import annotations

import argparse

from meshnode.cli import connect
from meshnode.cli.output import print_result, printable
from meshnode.cli.recovery_option import add_recovery_flag, recovery_from_options


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "site", metavar="SITE", help="the device: name, site id, short id, or public key as 64 hex digits"
    )
    parser.add_argument("--name", default="", help="device name (default: unchanged)")
    add_recovery_flag(parser)


def run(options: argparse.Namespace) -> None:
    view = connect.write(
        options, "vouch", lambda node: node.vouch(options.site, name=options.name, **recovery_from_options(options))
    )
    print_result(
        view,
        options.output,
        f"{printable(view.by)} vouched for {printable(view.name)!r} ({view.short}), which is now a member.",
    )
