"""Stop syncing an adopted database. Removes the node's triggers and tables, and keeps the application's tables.

The node moves its log to its own file and remains a member. Later writes from peers to the released tables are held,
and applied if the tables are adopted again. Stop the node first.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from meshnode.api.views.adoption import ReleasedView
from meshnode.cli import connect
from meshnode.cli.output import print_one


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("database", nargs="?", metavar="FILE", help="the database (default: the adopted one)")


def run(options: argparse.Namespace) -> int:
    """Release the database and print the affected tables."""
    print_one(connect.run(_release(options)), options.output)
    return 0


async def _release(options: argparse.Namespace) -> ReleasedView:
    from meshnode.features.adoption.service import release

    async with connect.lock_stopped_home(options, "release") as home:
        return await release(home, None if options.database is None else Path(options.database))
