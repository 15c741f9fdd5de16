"""Show or change what this node replicates, and on which networks it announces itself.

Changes are saved to config.toml and apply immediately, even to a running node. To change the class of one table, use
`meshnode table class`.
"""

from __future__ import annotations

import argparse
from typing import Any

from meshnode.cli import connect
from meshnode.cli.output import print_one
from meshnode.errors import UsageError
from meshnode.home.config import Config
from meshnode.home.config_toml import BOOLEAN_WORDS


def configure(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", metavar="show|set", required=True)
    actions.add_parser("show", description="Show the current policy and the table classes.")
    change = actions.add_parser(
        "set",
        description="Change one setting: scope PATTERN… (none means all tables), replicate_raw_ingress true|false, "
        "replay_budget_days 1 to 90 (0: no limit), announce_on_untrusted_wifi true|false, trusted_ssids NAME…, "
        "announce_on_unknown_networks true|false, announce_on_wired_networks true|false.",
    )
    change.add_argument("setting", metavar="KEY", help="the setting")
    change.add_argument("values", nargs="*", metavar="VALUE", help="the new value, or any number of values for a list")


def run(options: argparse.Namespace) -> None:
    if options.action == "show":
        policy = connect.read(options, lambda node: node.policy())
    else:
        value = parsed(options.setting, options.values)
        policy = connect.write(options, "policy set", lambda node: node.set_policy(options.setting, value))
    print_one(policy, options.output)


def parsed(setting: str, values: list[str]) -> Any:
    """Parse command-line values for a setting. Raises UsageError if they do not fit its type."""
    default = getattr(Config(), setting, None)
    if isinstance(default, list):
        return values
    if len(values) != 1:
        raise UsageError(f"{setting} takes one value")
    if isinstance(default, bool):
        if values[0].lower() not in BOOLEAN_WORDS:
            raise UsageError(f"{setting} must be true or false, not {values[0]!r}")
        return BOOLEAN_WORDS[values[0].lower()]
    is_number = values[0].isascii() and values[0].isdigit() and len(values[0]) < 10
    return int(values[0]) if is_number else values[0]  # the setting's own validation reports anything else
