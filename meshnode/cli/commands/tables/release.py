"""Stop syncing an adopted database, and restore its original schema. Its rows stay as they are.

The node remains a member. Later writes from peers to the released tables are held, and applied if the tables are
adopted again.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from meshnode.cli import connect
from meshnode.cli.output import cell, print_one, printable


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("database", nargs="?", metavar="FILE", help="the database (default: the only adopted one)")


def run(options: argparse.Namespace) -> None:
    path = None if options.database is None else Path(options.database).absolute()
    view = connect.write(options, "release", lambda node: node.release_file(path))
    if options.output in ("json", "jsonl"):
        print_one(view, options.output)
    elif view.tables:
        names = ", ".join(map(cell, view.tables))
        print(f"Released {printable(view.database)}. Its rows are kept, and these tables no longer sync: {names}")
    else:
        print(f"{printable(view.database)} is not adopted any more.")
