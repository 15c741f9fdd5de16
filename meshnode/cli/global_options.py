"""The options that every command accepts."""

from __future__ import annotations

import argparse
from typing import Final

GLOBAL_OPTIONS_TITLE: Final = "global options"


def add_global_options(parser: argparse.ArgumentParser, *, defaults: bool = False) -> None:
    """Declare the global options. Without `defaults`, values given before the command name are preserved."""
    absent = None if defaults else argparse.SUPPRESS
    group = parser.add_argument_group(GLOBAL_OPTIONS_TITLE)
    group.add_argument(
        "--home",
        metavar="DIR",
        default=absent,
        help="the node's folder (default: $MESHNODE_HOME or the user data folder)",
    )
    group.add_argument("--app", metavar="NAME", default=absent, help="use this application's node instead of --home")
    group.add_argument(
        "--output", choices=("table", "json", "jsonl"), default=absent, help="output format (default: table)"
    )
    group.add_argument(
        "--passphrase-fd",
        type=int,
        metavar="N",
        default=absent,
        help="read the passphrase of the keys from this file descriptor (default: prompt)",
    )
