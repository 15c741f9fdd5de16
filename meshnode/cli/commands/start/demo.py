"""Run three local nodes that pair, load a table, survive a partition and a crash, and converge.

The nodes use a temporary folder and communicate only over loopback.
"""

from __future__ import annotations

import argparse


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--keep", metavar="DIR", help="keep the three homes in this folder, for use with other commands"
    )
    parser.add_argument("--json", action="store_true", help="print only one line of JSON")


def run(options: argparse.Namespace) -> int:
    """Run the demo. Return 0 only if all nodes have the same rows."""
    from meshnode.cli.demo import demonstrate

    return int(demonstrate(keep=options.keep, as_json=options.json or options.output in ("json", "jsonl")))
