"""Show the causal frontier: the number of batches that this node knows of from each site.

The frontier only records ordering. Membership determines trust, and event clocks determine cell values.
"""

from __future__ import annotations

import argparse
import sys

from meshnode.cli import connect
from meshnode.cli.output import print_many

_COLUMNS = ("site", "name", "counter", "local")


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--peer", metavar="SITE|NAME", help="show only this peer, given by name, site id or public key")


def run(options: argparse.Namespace) -> None:
    print_many(connect.read(options, lambda node: node.frontier(options.peer)), options.output, _COLUMNS)
    if options.output not in ("json", "jsonl"):
        print("Ordering evidence only: these counters do not measure trust or sync progress.", file=sys.stderr)
