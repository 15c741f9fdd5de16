"""Change a member's role. An `authority` can add and retire devices, a `member` can write, and a `reader` cannot.

This device must be a more senior authority. Otherwise use --recovery to sign with the recovery key, which outranks
every device. `meshnode members` lists the devices.
"""

from __future__ import annotations

import argparse

from meshnode.api.views.members import only_authority
from meshnode.cli import connect
from meshnode.cli.output import print_result, printable
from meshnode.cli.prompts import LAST_AUTHORITY_WARNING, add_yes, require_yes
from meshnode.cli.recovery_option import add_recovery_flag, recovery_from_options
from meshnode.runtime.site_lookup import find_member_view


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("site", metavar="SITE", help="the device: name, site id or short id")
    parser.add_argument(
        "role",
        choices=("authority", "member", "reader"),
        metavar="authority|member|reader",
        help="the new role",
    )
    add_recovery_flag(parser)
    add_yes(parser)


def run(options: argparse.Namespace) -> None:
    """Set the role, asking first if that removes the last authority."""
    if options.role != "authority" and _is_last(options):
        require_yes(options, f"Make {printable(options.site)!r} {_ARTICLE[options.role]}? {LAST_AUTHORITY_WARNING}")
    view = connect.write(
        options, "role", lambda node: node.set_role(options.site, options.role, **recovery_from_options(options))
    )
    print_result(
        view,
        options.output,
        f"{printable(view.name)!r} ({view.short}) is now {_ARTICLE[view.role]}, set by {printable(view.by)}.",
    )


_ARTICLE = {"authority": "an authority", "member": "a member", "reader": "a reader"}


def _is_last(options: argparse.Namespace) -> bool:
    """Return whether the device is the mesh's only authority."""
    views = connect.read(options, lambda node: node.members())
    return find_member_view(options.site, views) == only_authority(views)
