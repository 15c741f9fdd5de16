"""Show or change what this node replicates, and on which networks it announces itself.

Changes are saved to config.toml and apply immediately, even to a running node. To change the class of one table, use
`meshnode table class`.
"""

from __future__ import annotations

import argparse
from typing import Any, cast

from meshnode.api.policy_settings import PolicyName
from meshnode.api.views.common import PolicyView
from meshnode.cli import connect
from meshnode.cli.global_options import add_global_options
from meshnode.cli.output import print_one
from meshnode.errors import UsageError
from meshnode.home.config import Config

_SWITCH = {"true": True, "on": True, "yes": True, "false": False, "off": False, "no": False}


def configure(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", metavar="show|set", required=True)
    show = actions.add_parser("show", description="Show the current policy and the table classes.")
    change = actions.add_parser(
        "set",
        description="Change one setting: scope PATTERN… (none means all tables), replicate_raw_ingress true|false, "
        "replay_budget_days 1 to 90 (0: no limit), announce_on_untrusted_wifi true|false, trusted_ssids NAME…, "
        "announce_on_unknown_networks true|false, announce_on_wired_networks true|false.",
    )
    change.add_argument("setting", metavar="KEY", help="the setting")
    change.add_argument("values", nargs="*", metavar="VALUE", help="the new value, or any number of values for a list")
    for each in (show, change):
        add_global_options(each)


def run(options: argparse.Namespace) -> int:
    """Show or change the policy."""
    work = _show(options) if options.action == "show" else _set(options, parsed(options.setting, options.values))
    print_one(connect.run(work), options.output)
    return 0


def parsed(setting: str, values: list[str]) -> Any:
    """Parse command-line values for a setting. Raises UsageError if they do not fit its type."""
    default = getattr(Config(), setting, None)
    if isinstance(default, list):
        return values
    if len(values) != 1:
        raise UsageError(f"{setting} takes one value")
    if isinstance(default, bool):
        if values[0].lower() not in _SWITCH:
            raise UsageError(f"{setting} must be true or false, not {values[0]!r}")
        return _SWITCH[values[0].lower()]
    return int(values[0]) if values[0].isascii() and values[0].isdigit() and len(values[0]) < 10 else values[0]


async def _show(options: argparse.Namespace) -> PolicyView:
    async with connect.open_for_reading(options) as operations:
        return await operations.policy()


async def _set(options: argparse.Namespace, value: Any) -> PolicyView:
    async with connect.open_for_writing(options, "policy set") as operations:
        return await operations.set_policy(cast(PolicyName, options.setting), value)
